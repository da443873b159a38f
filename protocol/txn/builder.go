package txn

import (
	"cmp"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// frameBytes is the size at which a frame is closed, as for a producer's batches.
const frameBytes = 256 << 10

// Builder packs messages into outputs. The zero value is ready.
type Builder struct {
	Flow bool // the limit is MaxFlowBytes

	outputs []Output
	open    []protocol.Batch // of each output
	places  map[Target]int
	size    int
}

// Add copies a message into the output for the partition to. Consecutive messages with the same prelude go into one
// frame, up to frameBytes. A delayed message gets a frame of its own, and so its own ticket.
//
// Errors: TooLarge, and those of protocol.Batch.Add.
func (b *Builder) Add(to Target, prelude protocol.Prelude, key, value []byte, headers protocol.Headers) error {
	size := protocol.RecordSize(key, value, headers)
	b.size += size
	if err := checkSizeOf(b.Flow, b.size); err != nil {
		return err
	}
	i, ok := b.places[to]
	if !ok {
		if b.places == nil {
			b.places = make(map[Target]int)
		}
		i, b.places[to] = len(b.outputs), len(b.outputs)
		b.outputs, b.open = append(b.outputs, Output{Target: to}), append(b.open, protocol.Batch{})
	}
	// The frames of a transaction must have producer fields, which are all zero in the request.
	prelude.Flags |= protocol.FlagProducer
	batch := &b.open[i]
	if batch.Prelude != prelude || prelude.DeliverAt != 0 || batch.Size()+size > frameBytes {
		b.seal(i)
		batch.Prelude = prelude
	}
	return batch.Add(key, value, headers)
}

// seal closes the frame that is being filled for output i, if it has messages, and appends it to the output.
func (b *Builder) seal(i int) {
	if batch := &b.open[i]; batch.Len() > 0 {
		b.outputs[i].Frames = append(b.outputs[i].Frames, batch.Seal()...)
		batch.Reset()
	}
}

// Outputs returns the outputs in the order of their first messages.
func (b *Builder) Outputs() []Output {
	for i := range b.outputs {
		b.seal(i)
	}
	return b.outputs
}

// NamesMessage reports whether a refusal is for one message of a transaction, as those by a schema and by require_match are.
// Actual is then the index of its output, and From its number in that.
func NamesMessage(e *protocol.Error) bool {
	return e.Code == protocol.SchemaViolation || e.Code == protocol.NoDestination && e.From < e.To
}

// Violator finds the message that a transaction was refused for. The refusal names it by its output and its position in
// that output. Violator translates that back to the order in which the n messages were added to a Builder, given the
// target of each.
func Violator(err error, n int, target func(i int) Target) (i int, ok bool) {
	e, ok := errors.AsType[*protocol.Error](err)
	if !ok || !NamesMessage(e) {
		return 0, false
	}
	// outputs numbers the targets in the order in which they first appear. before counts down the earlier messages of the
	// refused output.
	outputs, before := make(map[Target]uint64), e.From
	for i := range n {
		to := target(i)
		if _, known := outputs[to]; !known {
			outputs[to] = uint64(len(outputs))
		}
		if outputs[to] != e.Actual {
			continue
		}
		if before == 0 {
			return i, true
		}
		before--
	}
	return 0, false
}

// JoinAcks sorts acks by offset, and merges those that are adjacent and have the same lease, so that a transaction
// needs fewer ranges. It reuses the slice.
func JoinAcks(acks []protocol.SettleItem) []protocol.SettleItem {
	slices.SortFunc(acks, func(a, b protocol.SettleItem) int { return cmp.Compare(a.Base, b.Base) })
	joined := acks[:0]
	for _, a := range acks {
		if n := len(joined) - 1; n >= 0 && joined[n].Lease == a.Lease && joined[n].Base+uint64(joined[n].Records) == a.Base {
			joined[n].Records += a.Records
		} else {
			joined = append(joined, a)
		}
	}
	return joined
}
