package buffer

import "sync"

// Spares keeps used objects for reuse. The zero value is empty.
//
// Ownership: safe for concurrent use.
type Spares[T any] struct {
	mu   sync.Mutex
	list []T // guarded by mu
}

// Take returns an object, or false if there is none.
func (s *Spares[T]) Take() (v T, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	last := len(s.list) - 1
	if last < 0 {
		return v, false
	}
	v = s.list[last]
	s.list = s.list[:last]
	return v, true
}

// Keep stores an object, unless the limit is reached.
func (s *Spares[T]) Keep(v T, most int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.list) < most {
		s.list = append(s.list, v)
	}
}
