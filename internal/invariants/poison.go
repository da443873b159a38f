package invariants

import "context"

// This file lets a test find code that uses a buffer after giving it back. Such code usually works by luck, until
// the buffer is reused. A client that is opened with a marked context overwrites each buffer at once instead.

// PoisonByte is what a released buffer is filled with.
const PoisonByte = 0xDB

// Poison says whether released buffers are overwritten.
type Poison bool

type key struct{}

// WithPoison marks a context, so that PoisonFrom returns true.
func WithPoison(ctx context.Context) context.Context {
	return context.WithValue(ctx, key{}, Poison(true))
}

// PoisonFrom returns the mode of a context.
func PoisonFrom(ctx context.Context) Poison {
	mode, _ := ctx.Value(key{}).(Poison)
	return mode
}

// Release overwrites b if the mode is on.
func (m Poison) Release(b []byte) {
	if !m {
		return
	}
	for i := range b {
		b[i] = PoisonByte
	}
}
