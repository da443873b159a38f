package flow

import (
	"math"

	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
)

// NoBatch stands in place of the parent of a batch.
const NoBatch = math.MaxUint64

// IsStep reports whether a message has the headers of a step.
func IsStep(headers protocol.Headers) bool {
	_, has := headers.Get(HeaderParent)
	return has
}

// Death describes a step whose dead letter is about to be stored.
type Death struct {
	Offset      uint64
	Fingerprint uint64 // of its key, value and headers, which its redriven copy shares
	CallbackOf  uint64 // the parent of the batch whose callback it is, or NoBatch
}

// DeadSteps is the body of a DEAD_STEPS record.
//
//	generation u32 | forget u32 | count u32 | count × ( offset u64 | fingerprint u64 | callbackOf u64 )
type DeadSteps struct {
	Generation uint32
	Forget     uint32 // how many of its oldest dead steps the queue forgets
	Deaths     []Death
}

// AppendTo appends the body to dst.
func (m *DeadSteps) AppendTo(dst []byte) []byte {
	dst = txn.AppendU32(dst, m.Generation)
	dst = txn.AppendU32(dst, m.Forget)
	dst = txn.AppendU32(dst, uint32(len(m.Deaths)))
	for _, d := range m.Deaths {
		dst = txn.AppendU64(dst, d.Offset, d.Fingerprint, d.CallbackOf)
	}
	return dst
}

// Decode reads the body from src.
func (m *DeadSteps) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = DeadSteps{Generation: f.U32(), Forget: f.U32()}
	for range f.Count(math.MaxInt32, 24) {
		m.Deaths = append(m.Deaths, Death{Offset: f.U64(), Fingerprint: f.U64(), CallbackOf: f.U64()})
	}
	return f.Done("DEAD_STEPS record")
}
