package wire

// Slot is inline storage for a slice of one element, inside the struct that owns the slice. It saves a cache miss: a
// connection that sends rarely has no data in the CPU caches, and pays for each object that it touches.
//
// Ownership: a Slot backs one slice, which must be cloned before it is passed to another owner. The enclosing struct
// must not be copied after first use.
type Slot[T any] [1]T

// Append is like append, but stores the list in s until it has two elements.
func (s *Slot[T]) Append(list []T, v T) []T {
	switch {
	case list == nil:
		list = s[:0]
	case len(list) == 1 && &list[0] == &s[0]:
		list = []T{s[0], v}
		clear(s[:]) // otherwise the slot would keep the element alive
		return list
	}
	return append(list, v)
}
