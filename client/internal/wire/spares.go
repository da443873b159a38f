package wire

import "sync"

// Spares is a Stack that is safe for concurrent use.
type Spares[T any] struct {
	mu    sync.Mutex
	stack Stack[T] // guarded by mu
}

// Take removes the newest; the zero value when there is none.
func (s *Spares[T]) Take() T {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stack.Pop()
}

// Keep adds v; false when there are most of them already.
func (s *Spares[T]) Keep(v T, most int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stack.Len() >= most {
		return false
	}
	s.stack.Push(v)
	return true
}
