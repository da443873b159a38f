package wire

import "sync"

// Spares is a Stack that is safe for concurrent use.
type Spares[T any] struct {
	mu    sync.Mutex
	stack Stack[T] // guarded by mu
}

// Take removes and returns the newest item, or the zero value if there is none.
func (s *Spares[T]) Take() T {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stack.Pop()
}

// Keep adds v unless the stack already has limit items, and reports whether it did.
func (s *Spares[T]) Keep(v T, limit int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stack.Len() >= limit {
		return false
	}
	s.stack.Push(v)
	return true
}
