package scan

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/millrace-mq/millrace/protocol"
)

// The code in window*.go reads the frames of a file sequentially through a buffer.

// WindowStep is how many bytes are read at a time.
const WindowStep = 1 << 20

// Window is a forward-moving buffer over a file.
//
// Ownership: one goroutine. What its methods return is valid until the next call. Bounds: WindowStep, or the largest
// frame.
type Window struct {
	Size int64 // of the file

	file io.ReaderAt
	at   int64 // file position of buf[0]
	buf  []byte
}

// bufferPool holds the buffers of released windows, each a *[]byte of at most WindowStep bytes. Startup reads many
// files in sequence.
var bufferPool sync.Pool

// Release makes the window's memory available to other windows. Calling it is optional, and the window can be used
// again.
func (w *Window) Release() {
	if buf := w.buf[:0]; cap(buf) > 0 && cap(buf) <= WindowStep {
		bufferPool.Put(&buf)
	}
	w.buf = nil
}

// getBuffer returns a buffer with a capacity of at least size bytes. It is not zeroed.
func getBuffer(size int) []byte {
	if buf, ok := bufferPool.Get().(*[]byte); ok && cap(*buf) >= size {
		return *buf
	}
	return make([]byte, 0, size)
}

// NewWindow returns the window of a file of size bytes.
func NewWindow(file io.ReaderAt, size int64) *Window { return &Window{file: file, Size: size} }

// Reset makes it the window of another file of size bytes, and keeps its memory.
func (w *Window) Reset(file io.ReaderAt, size int64) {
	*w = Window{file: file, Size: size, buf: w.buf[:0]}
}

// Bytes returns n bytes from pos, fewer at the end of the file.
func (w *Window) Bytes(pos int64, n int) ([]byte, error) {
	n = int(min(int64(n), w.Size-pos))
	if n <= 0 {
		return nil, nil
	}
	if pos >= w.at && pos+int64(n) <= w.at+int64(len(w.buf)) {
		return w.buf[pos-w.at:][:n], nil
	}
	want := int(min(int64(max(n, WindowStep)), w.Size-pos))
	if cap(w.buf) < want {
		w.buf = getBuffer(want)
	}
	w.buf = w.buf[:want]
	w.at = pos
	m, err := w.file.ReadAt(w.buf, pos)
	// The end of the file is an error only if it comes before the n bytes that were asked for.
	if err != nil && !(errors.Is(err, io.EOF) && m >= n) {
		w.buf = w.buf[:0]
		return nil, err
	}
	w.buf = w.buf[:m]
	return w.buf[:n], nil
}

// Rest returns what the window holds from pos on, reading if that is nothing.
func (w *Window) Rest(pos int64) ([]byte, error) {
	if pos >= w.at && pos < w.at+int64(len(w.buf)) {
		return w.buf[pos-w.at:], nil
	}
	return w.Bytes(pos, WindowStep)
}

// FrameAt returns the frame at pos if it is complete and its checksum is valid, and otherwise the reason.
func (w *Window) FrameAt(pos int64) (f protocol.Frame, why, err error) {
	b, err := w.Bytes(pos, protocol.HeaderSize)
	if err != nil {
		return nil, nil, err
	}
	n, why := protocol.SizeStored(b, protocol.MaxDataFrame)
	if why == nil && (n == 0 || int64(n) > w.Size-pos) {
		why = fmt.Errorf("frame of %d bytes, the file has %d more", n, w.Size-pos)
	}
	if why != nil {
		return nil, why, nil
	}
	if b, err = w.Bytes(pos, n); err != nil {
		return nil, nil, err
	}
	if _, why = protocol.CheckStored(b, protocol.MaxDataFrame); why != nil {
		return nil, why, nil
	}
	return protocol.Frame(b), nil, nil
}

// zeros is how much TrimZeros compares at a time.
var zeros [256]byte

// TrimZeros returns b without its trailing zeros. It compares in blocks, because preallocated space has megabytes of
// them.
func TrimZeros(b []byte) []byte {
	for bytes.HasSuffix(b, zeros[:]) {
		b = b[:len(b)-len(zeros)]
	}
	return bytes.TrimRight(b, "\x00")
}

// Zeros reports whether the file holds only zeros from pos to its end.
func (w *Window) Zeros(pos int64) (bool, error) {
	for pos < w.Size {
		b, err := w.Rest(pos)
		if err != nil {
			return false, err
		}
		if len(TrimZeros(b)) > 0 {
			return false, nil
		}
		pos += int64(len(b))
	}
	return true, nil
}
