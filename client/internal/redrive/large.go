package redrive

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// A letter that does not fit a transaction is acked after its copy is stored, so a redrive can end between the two. A
// queue's workers expect repeats, but a group that stores its offsets with its results would count the record twice. So
// a group's copy names its letter, and the next redrive looks for that copy before it sends another.

// headerCopyOf names the letter of which a message is the copy.
const headerCopyOf = "x-redrive-of"

// nodeClockSkew widens the search for a copy, which another node may have stamped.
const nodeClockSkew = time.Minute

// letterName identifies a letter. The time tells it from one in an earlier topic of the same name.
func letterName(letter *wire.Record) string {
	return fmt.Sprintf("%d@%d/%d", letter.Partition, letter.Offset, letter.Timestamp)
}

// nameLetter adds headerCopyOf to m, the copy of a group's letter, if that does not fit a transaction and has room for
// the header.
func (r *redrive) nameLetter(m *producer.Message, letter *wire.Record, target destination) {
	// An earlier redrive of the same record may have left the header.
	m.Headers = slices.DeleteFunc(m.Headers, func(h producer.Header) bool { return h.Name == headerCopyOf })
	const roomForCounter = 64
	size := uint64(m.Size() + roomForCounter)
	fitsTransaction := size <= min(maxAtomicLetter, target.maxMessage)
	if fitsTransaction || GroupOf(letter.Headers) == "" || r.o.Into != "" {
		return
	}
	target.addIfRoom(m, producer.Header{Name: headerCopyOf, Value: []byte(letterName(letter))}, true)
}

// findEarlierCopy returns the address of the copy m if an earlier redrive has already stored it, and otherwise "".
func (r *redrive) findEarlierCopy(ctx context.Context, m *producer.Message, letter *wire.Record) (string, error) {
	partition, chosen := m.Partition.Number()
	named := slices.ContainsFunc(m.Headers, func(h producer.Header) bool { return h.Name == headerCopyOf })
	if !named || !chosen {
		return "", nil
	}
	// No copy is older than the letter's first lease. The last lease is the present one.
	var leases []time.Time
	for e, err := range r.c.Trace(ctx, letter.Topic, protocol.Trace{Partition: letter.Partition, Offset: letter.Offset}) {
		if err != nil {
			return "", err
		}
		if e.Kind == protocol.TraceDelivered && e.Subscription == Subscription {
			leases = append(leases, time.Unix(0, int64(e.At)))
		}
	}
	if len(leases) < 2 {
		return "", nil
	}
	search := protocol.Trace{Partition: partition, Kind: protocol.TraceHeader, Name: headerCopyOf, Value: letterName(letter),
		From: protocol.Since(leases[0].Add(-nodeClockSkew))}
	for e, err := range r.c.Trace(ctx, m.Topic, search) {
		if err != nil {
			return "", err
		}
		return protocol.Address{Topic: m.Topic, Partition: partition, Offset: e.Offset}.String(), nil
	}
	return "", nil
}
