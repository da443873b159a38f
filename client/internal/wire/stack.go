package wire

// Stack keeps what is spare: what was used last, and may still be in a cache, is used next.
//
// Ownership: not to be copied once it was used.
type Stack[T any] struct {
	items []T
	first Slot[T]
}

// Len is how many there are.
func (s *Stack[T]) Len() int { return len(s.items) }

// Push puts v on top.
func (s *Stack[T]) Push(v T) { s.items = s.first.Append(s.items, v) }

// Top is the newest; the stack must not be empty.
func (s *Stack[T]) Top() T { return s.items[len(s.items)-1] }

// Pop removes the newest; the zero value when there is none.
func (s *Stack[T]) Pop() (v T) {
	if n := len(s.items) - 1; n >= 0 {
		v, s.items[n] = s.items[n], v
		s.items = s.items[:n]
	}
	return v
}
