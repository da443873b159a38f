package tlsio

import "sync"

// BatchBytes is about how much one system call transfers.
const BatchBytes = 256 << 10

// Buffer holds BatchBytes, the record that exceeds them, and the few bytes that TLS and HTTP add.
type Buffer [BatchBytes + 2*MaxRecord]byte

// Budget limits the memory of the buffers that are in use. A nil Budget has no limit.
type Budget interface {
	// Reserve counts more bytes if there is room for them. It does not wait.
	Reserve(bytes int) bool
	// Release undoes Reserve.
	Release(bytes int)
}

var buffers = sync.Pool{New: func() any { return new(Buffer) }}

// Borrow returns a buffer, or nil if the budget has no room.
func Borrow(budget Budget) *Buffer {
	if budget != nil && !budget.Reserve(len(Buffer{})) {
		return nil
	}
	return buffers.Get().(*Buffer)
}

// Return ends the use of a buffer that was borrowed from budget.
func (b *Buffer) Return(budget Budget) {
	buffers.Put(b)
	if budget != nil {
		budget.Release(len(b))
	}
}
