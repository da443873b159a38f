// Package poison lets a test find code that uses a buffer after giving it back. Such code usually works by luck, until
// the buffer is reused. A client that is opened with a marked context overwrites each buffer at once instead.
package poison

import "context"

// Byte is what a released buffer is filled with.
const Byte = 0xDB

// Mode says whether released buffers are overwritten.
type Mode bool

type key struct{}

// With marks a context, so that From returns true.
func With(ctx context.Context) context.Context { return context.WithValue(ctx, key{}, Mode(true)) }

// From returns the mode of a context.
func From(ctx context.Context) Mode {
	mode, _ := ctx.Value(key{}).(Mode)
	return mode
}

// Release overwrites b if the mode is on.
func (m Mode) Release(b []byte) {
	if !m {
		return
	}
	for i := range b {
		b[i] = Byte
	}
}
