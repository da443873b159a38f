package wire

// Stack is a last-in, first-out free list, so the item most likely to be in the CPU cache is reused first. It must not
// be copied after first use.
type Stack[T any] struct {
	items []T
	first Slot[T]
}

// Len returns the number of items.
func (s *Stack[T]) Len() int { return len(s.items) }

// Push puts v on top.
func (s *Stack[T]) Push(v T) { s.items = s.first.Append(s.items, v) }

// Pop removes and returns the newest item, or the zero value if there is none.
func (s *Stack[T]) Pop() (v T) {
	if n := len(s.items) - 1; n >= 0 {
		v, s.items[n] = s.items[n], v
		s.items = s.items[:n]
	}
	return v
}
