package peer

import (
	"encoding/binary"
	"fmt"
	"io"

	"github.com/millrace-mq/millrace/internal/memlimit"
	"github.com/millrace-mq/millrace/protocol"
)

// Op is an opcode between nodes, from package nodeop.
type Op = protocol.Opcode

// MaxMessage is the largest message, request or reply, in bytes.
const MaxMessage = 256 << 20

// maxHandshake is the largest frame that an unauthenticated connection may send, in bytes.
const maxHandshake = 4 << 10

// frame is a received frame. Its slices are valid until the next read.
type frame struct {
	*protocol.Header
	key, payload []byte
}

// err returns the error that a RESPONSE carries, or nil.
func (f frame) err() error {
	if f.Status() == protocol.OK {
		return nil
	}
	refusal := new(protocol.Error)
	if err := refusal.Decode(f.Status(), f.payload); err != nil {
		return err
	}
	return refusal
}

// messageHeader returns the frame header of a one-way message with the given opcode, whose head and body have the given
// sizes in bytes.
func messageHeader(op Op, head int, body int64) (h protocol.Header) {
	h[0] = byte(protocol.MagicPeer)
	binary.BigEndian.PutUint16(h[1:], uint16(op))
	h.SetSizes(uint32(head), uint32(body))
	return h
}

// responseHeader returns the header and payload that answer a request with reply or err.
func responseHeader(op Op, id uint64, reply []byte, err error) (h protocol.Header, payload []byte) {
	status := protocol.OK
	if err == nil && len(reply) > MaxMessage {
		err = tooLarge(len(reply))
	}
	if err != nil {
		refusal := protocol.AsError(err)
		status, reply = refusal.Code, refusal.AppendTo(nil)
	}
	h.PutResponse(op, status, 0, id, 0, len(reply))
	return h, reply
}

func tooLarge(size int) error {
	return &protocol.Error{Code: protocol.TooLarge, Detail: "message between nodes", Actual: uint64(size), Limit: MaxMessage, Setting: "bytes"}
}

// Buffer sizes of a reader, in bytes.
const (
	readBuffer = 64 << 10
	keptBuffer = 4 << 20 // a larger one is released after its frame
)

// OwnedBody is the size above which the body of a received message is never overwritten, so its handler may keep it.
const OwnedBody = keptBuffer

// reader cuts a connection into frames.
type reader struct {
	from       io.Reader
	limit      uint64 // of key and payload
	exact      bool   // never read past the frame: the connection may be handed over
	buf        []byte
	start, end int
}

// next returns the next frame, which is valid until the following call. Between frames it frees a buffer that a large
// frame has left behind.
func (r *reader) next() (frame, error) {
	if r.start == r.end {
		r.start, r.end = 0, 0
		if len(r.buf) > keptBuffer {
			r.buf = nil
		}
	}
	if err := r.fill(protocol.HeaderSize); err != nil {
		return frame{}, err
	}
	size := protocol.HeaderOf(r.buf[r.start:]).FrameSize()
	if size-protocol.HeaderSize > r.limit {
		return frame{}, fmt.Errorf("frame of %d bytes exceeds the limit of %d", size, r.limit)
	}
	if err := r.fill(int(size)); err != nil {
		return frame{}, err
	}
	b := r.buf[r.start : r.start+int(size)]
	r.start += int(size)
	h := protocol.HeaderOf(b)
	key := protocol.HeaderSize + int(h.KeySize())
	return frame{h, b[protocol.HeaderSize:key:key], b[key:len(b):len(b)]}, nil
}

// fill reads until n bytes are buffered. A frame above OwnedBody always gets a buffer of its own, because its handler
// may keep the body.
func (r *reader) fill(n int) error {
	have := r.end - r.start
	if have >= n {
		return nil
	}
	// If the n bytes do not fit behind r.start, move what is buffered to the front of this buffer or of a new one.
	if r.start+n > len(r.buf) || n > OwnedBody {
		buf := r.buf
		switch {
		case r.exact, n > OwnedBody:
			buf = memlimit.Allocate(n)
		case n > len(buf):
			buf = make([]byte, n+n/4+readBuffer)
		}
		copy(buf, r.buf[r.start:r.end])
		r.buf, r.start, r.end = buf, 0, have
	}
	// Reading at most readBuffer past the frame bounds what has to be moved for the next one.
	stop := min(len(r.buf), r.start+n+readBuffer)
	if r.exact {
		stop = r.start + n
	}
	got, err := io.ReadAtLeast(r.from, r.buf[r.end:stop], n-have)
	r.end += got
	return err
}
