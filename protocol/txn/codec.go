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

func readBytes(r *protocol.Fields) []byte { return r.Take(int(r.U32())) }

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

// flowTag starts the optional trailer of a Request and a Record, which package flow defines.
//
//	'F' | size u32 | ending
const flowTag = 'F'

func appendFlow(dst, flow []byte) []byte {
	if flow == nil {
		return dst
	}
	return appendBytes(append(dst, flowTag), flow)
}

// readFlow returns the trailer, or nil if there is none.
func readFlow(r *protocol.Fields) []byte {
	if !takeTag(r, flowTag) {
		return nil
	}
	return readBytes(r)
}

// emittedTag is the whole trailer of a Request with Emitted.
const emittedTag = 'E'

// takeTag reads the next byte if it is tag.
func takeTag(r *protocol.Fields, tag byte) bool {
	if ahead := *r; !r.More() || ahead.U8() != tag {
		return false
	}
	r.U8()
	return true
}

// CheckFlowSize refuses a Request of more than MaxFlowBytes.
func CheckFlowSize(size int) error {
	if size > MaxFlowBytes {
		return &protocol.Error{Code: protocol.TooLarge, Detail: "bytes of the successors or parts of one job", Actual: uint64(size), Limit: MaxFlowBytes,
			Setting: "flow_bytes", Hint: "pass references to large arguments, or let each part return a batch of its own"}
	}
	return nil
}

func checkSizeOf(flow bool, size int) error {
	if flow {
		return CheckFlowSize(size)
	}
	return CheckSize(size)
}
