package wire

// Slot is room for a slice of one element inside the struct that owns the slice. A connection that sends a message
// now and then finds nothing of its own in the caches, and pays for each object that it touches (decision 0033).
//
// Ownership: it serves one slice, which is never handed to another owner (clone it), and its struct is not copied
// to another place once it was used.
type Slot[T any] [1]T

// Append is append for a list that lies in s until it has two elements.
func (s *Slot[T]) Append(list []T, v T) []T {
	switch {
	case list == nil:
		list = s[:0]
	case len(list) == 1 && &list[0] == &s[0]:
		list = []T{s[0], v}
		clear(s[:]) // or it would be kept alive
		return list
	}
	return append(list, v)
}
