package txn

import (
	"cmp"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// frameBytes is the size at which a frame is closed, as for a producer's batches.
const frameBytes = 256 << 10

// Builder packs messages into shares. The zero value is ready.
type Builder struct {
	Flow bool // the limit is MaxFlowBytes

	shares []Share
	open   []protocol.Batch // of each share
	places map[Target]int
	size   int
}

// Add copies a message into the share for the partition to. Consecutive messages with the same prelude go into one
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
		i, b.places[to] = len(b.shares), len(b.shares)
		b.shares, b.open = append(b.shares, Share{Target: to}), append(b.open, protocol.Batch{})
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

// seal closes the frame that is being filled for share i, if it has messages, and appends it to the share.
func (b *Builder) seal(i int) {
	if batch := &b.open[i]; batch.Len() > 0 {
		b.shares[i].Frames = append(b.shares[i].Frames, batch.Seal()...)
		batch.Reset()
	}
}

// Shares returns the shares in the order of their first messages.
func (b *Builder) Shares() []Share {
	for i := range b.shares {
		b.seal(i)
	}
	return b.shares
}

// NamesMessage reports whether a refusal is for one message of a transaction, as those by a schema and by require_match are.
// Actual is then the index of its share, and From its number in that.
func NamesMessage(e *protocol.Error) bool {
	return e.Code == protocol.SchemaViolation || e.Code == protocol.NoDestination && e.From < e.To
}

// Violator finds the message that a transaction was refused for. The refusal names it by its share and its position in
// that share. Violator translates that back to the order in which the n messages were added to a Builder, given the
// target of each.
func Violator(err error, n int, target func(i int) Target) (i int, ok bool) {
	e, ok := errors.AsType[*protocol.Error](err)
	if !ok || !NamesMessage(e) {
		return 0, false
	}
	// shares numbers the targets in the order in which they first appear. before counts down the earlier messages of the
	// refused share.
	shares, before := make(map[Target]uint64), e.From
	for i := range n {
		to := target(i)
		if _, known := shares[to]; !known {
			shares[to] = uint64(len(shares))
		}
		if shares[to] != e.Actual {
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
