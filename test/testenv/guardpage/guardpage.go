//go:build unix

// Package guardpage tests code that has no bounds checks, such as assembly. It puts the code's slices next to pages that
// may be neither read nor written, so that an access outside them crashes the test.
package guardpage

import (
	"bytes"
	"errors"
	"os"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

// Func converts src into dst, and returns the size of the result.
type Func func(src, dst []byte) (int, error)

// maxBytes is the longest slice.
const maxBytes = 8 << 20

var (
	mu                   sync.Mutex
	srcRegion, dstRegion []byte // mapped by the first Call; their capacity includes the guard page after them
)

// Call calls f with a copy of src and a dst of room bytes, and returns its result. It does so twice: with both slices
// right after a guard page, and right before one, into which their capacity extends. The calls find different bytes in
// dst, and must have the same result.
func Call(t testing.TB, f Func, src []byte, room int) ([]byte, error) {
	mu.Lock()
	defer mu.Unlock()
	if srcRegion == nil {
		srcRegion, dstRegion = mapRegion(t), mapRegion(t)
	}
	call := func(in, out []byte, filler byte) ([]byte, error) {
		copy(in, src)
		copy(out, bytes.Repeat([]byte{filler}, room))
		n, err := f(in, out)
		if !bytes.Equal(in, src) {
			t.Fatal("the call changed its input")
		}
		return bytes.Clone(out[:n]), err
	}
	first, firstErr := call(srcRegion[:len(src)], dstRegion[:room], 0x00)
	second, err := call(srcRegion[maxBytes-len(src):], dstRegion[maxBytes-room:], 0xEE)
	if !bytes.Equal(first, second) || !errors.Is(err, firstErr) {
		t.Fatal("the result depends on memory other than the input")
	}
	return second, err
}

// mapRegion returns maxBytes between two guards. Each is 64 KiB or a page, so that no 16-bit offset gets past it.
func mapRegion(t testing.TB) []byte {
	guard := max(os.Getpagesize(), 64<<10)
	all, err := unix.Mmap(-1, 0, guard+maxBytes+guard, unix.PROT_NONE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		t.Fatal(err)
	}
	region := all[guard : guard+maxBytes]
	if err := unix.Mprotect(region, unix.PROT_READ|unix.PROT_WRITE); err != nil {
		t.Fatal(err)
	}
	return region
}
