package socket

import (
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// ErrFileRead is wrapped by the errors of SendTo for which the disk is to blame.
var ErrFileRead = errors.New("cannot read a segment")

// copyBuffers carry the bytes of a file where sendfile cannot be used.
var copyBuffers = sync.Pool{New: func() any { return new([64 << 10]byte) }}

// FileRange is a part of a file, for a connection that has no Socket. The zero value is empty.
type FileRange struct {
	File      vfs.File
	Pos, Size int64

	Sendfile, Copied *atomic.Uint64 // count the bytes that were sent in each way
}

// Cut returns the first n bytes of r, or all if it has fewer, and the rest.
func (r FileRange) Cut(n int64) (first, rest FileRange) {
	first, rest = r, r
	first.Size = min(n, r.Size)
	rest.Pos += first.Size
	rest.Size -= first.Size
	return first, rest
}

// SendTo writes the range to nc. It uses sendfile as far as the system, the file and nc allow, and copies the rest.
//
// Errors: those of nc; ErrFileRead. A part of the range may have been sent.
func (r FileRange) SendTo(nc net.Conn) error {
	sent := r.sendfile(nc)
	r.Sendfile.Add(uint64(sent))
	if sent == r.Size {
		return nil
	}
	// If sendfile has failed, the plain calls show whether the disk or the connection is to blame.
	buf := copyBuffers.Get().(*[64 << 10]byte)
	defer copyBuffers.Put(buf)
	for sent < r.Size {
		chunk := buf[:min(int64(len(buf)), r.Size-sent)]
		if n, err := r.File.ReadAt(chunk, r.Pos+sent); n < len(chunk) {
			if err == io.EOF { // which callers take for the peer's close
				err = io.ErrUnexpectedEOF
			}
			return fmt.Errorf("%w at %d: %w", ErrFileRead, r.Pos+sent, err)
		}
		if _, err := nc.Write(chunk); err != nil {
			return err
		}
		r.Copied.Add(uint64(len(chunk)))
		sent += int64(len(chunk))
	}
	return nil
}
