package flow

import (
	"math"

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
//wire:message unlisted,label=DEAD_STEPS record
type DeadSteps struct {
	Generation uint32
	Forget     uint32  // how many of its oldest dead steps the queue forgets
	Deaths     []Death `wire:"max=protocol.MaxDataFrame"`
}
