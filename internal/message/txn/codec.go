package txn

import (
	"encoding/binary"
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
)

// AppendU32 appends a big-endian number.
func AppendU32(dst []byte, v uint32) []byte { return binary.BigEndian.AppendUint32(dst, v) }

// AppendU64 appends big-endian numbers.
func AppendU64(dst []byte, values ...uint64) []byte {
	for _, v := range values {
		dst = binary.BigEndian.AppendUint64(dst, v)
	}
	return dst
}

func appendBytes(dst, b []byte) []byte { return append(AppendU32(dst, uint32(len(b))), b...) }

// Reader decodes fields in order. After the first read past the end, every read gives zero.
type Reader struct {
	b   []byte
	bad bool
}

// NewReader returns a Reader of b.
func NewReader(b []byte) Reader { return Reader{b: b} }

func (r *Reader) take(n uint64) []byte {
	if r.bad = r.bad || n > uint64(len(r.b)); r.bad {
		return nil
	}
	b := r.b[:n:n]
	r.b = r.b[n:]
	return b
}

func (r *Reader) number(size uint64) (v uint64) {
	for _, c := range r.take(size) {
		v = v<<8 | uint64(c)
	}
	return v
}

// U32 reads four bytes.
func (r *Reader) U32() uint32 { return uint32(r.number(4)) }

// U64 reads eight bytes.
func (r *Reader) U64() uint64   { return r.number(8) }
func (r *Reader) str() string   { return string(r.take(r.number(2))) }
func (r *Reader) bytes() []byte { return r.take(r.number(4)) }

// Count reads how many items of at least size bytes follow.
func (r *Reader) Count(size uint64) uint64 {
	n := r.number(4)
	if r.bad = r.bad || n*size > uint64(len(r.b)); r.bad {
		return 0
	}
	return n
}

// Done refuses input that was too short or too long.
func (r *Reader) Done(what string) error {
	if r.bad || len(r.b) > 0 {
		return badRequest("%s: its length does not match its fields", what)
	}
	return nil
}

func badRequest(format string, args ...any) error {
	return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf(format, args...)}
}

func tooLarge(what string, actual, limit int, setting string) error {
	return &protocol.Error{Code: protocol.TooLarge, Detail: what, Actual: uint64(actual), Limit: uint64(limit), Setting: setting,
		Hint: "split it into several transactions"}
}

// CutFrame splits verified frames after the first one.
func CutFrame(b []byte) (first protocol.Frame, rest []byte) {
	n := protocol.HeaderOf(b).FrameSize()
	return protocol.Frame(b[:n]), b[n:]
}
