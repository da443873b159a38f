package bench

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// endKey marks the end of a partition for a following consumer. Ordinary payloads have no key.
const endKey = "bench-end"

// runStart separates the messages of a run from those that its topic already had.
type runStart struct {
	Ends []uint64 `json:"ends,omitempty"` // by partition, before the run
	From uint64   `json:"from,omitempty"` // an offset that every partition has, and that is after no end; 0 = none
}

// follows reports whether the run started after rec was stored.
func (s *runStart) follows(rec *client.Record) bool {
	return int(rec.Partition) < len(s.Ends) && rec.Offset < s.Ends[rec.Partition]
}

// markStart notes where the partitions end, if the user named the topic.
func (s *stage) markStart(ctx context.Context) error {
	if s.shape.Topic == "" {
		return nil
	}
	list, err := s.admin.Offsets(ctx, s.topic, protocol.End)
	if err != nil {
		return err
	}
	var retained uint64
	for _, p := range list {
		if p.Status != protocol.OK {
			return fmt.Errorf("end of %s/%d: %w", s.topic, p.Partition, p.Status)
		}
		s.start.Ends = append(s.start.Ends, p.Offset)
		retained = max(retained, p.Start)
	}
	if lowest := slices.Min(s.start.Ends); lowest >= retained {
		s.start.From = lowest
	}
	return nil
}

// reader is one consuming client: it decodes every record and passes it to see.
type reader struct {
	// immutable
	topic string
	see   func(partition int, offset uint64, value []byte)
	add   func(uint64) // progress
	ends  int          // partitions whose end mark is waited for; 0 = the read ends by itself
	since runStart     // the zero value reads the whole topic
	key   []byte       // if not nil, records with another key are skipped
	limit uint64       // records to pass to see; 0 = all

	// owned by the goroutine of read
	records uint64
	bytes   uint64 // of values
	first   time.Time
	last    time.Time // of the last record
}

// read reads the topic through its own connection until its end.
//
// Errors: those of client.Read; the loss of the connection.
func (r *reader) read(ctx context.Context, b *Bench, name string, opts ...client.ReadOption) (err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	c, err := b.open(ctx, name, func(err error) { cancel(err) })
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	from := protocol.Start
	if r.since.From > 0 {
		from = protocol.At(r.since.From)
	}
	opts = append(opts, client.From(from), client.CreditBytes(readCredit), client.ReuseBuffers())
	left := r.ends
	for rec, err := range c.Read(ctx, r.topic, opts...) {
		if err != nil {
			return errors.Join(context.Cause(ctx), fmt.Errorf("after %s: %w", display.Count(r.records, "record"), err))
		}
		if r.since.follows(rec) || r.key != nil && !bytes.Equal(rec.Key, r.key) {
			continue
		}
		if rec.Key != nil && string(rec.Key) == endKey {
			if left--; left == 0 {
				break
			}
			continue
		}
		if r.records == 0 {
			r.first = time.Now()
		}
		r.see(int(rec.Partition), rec.Offset, rec.Value)
		r.bytes += uint64(len(rec.Value))
		if r.records++; r.records%progressEvery == 0 {
			r.add(progressEvery)
		}
		if r.records == r.limit {
			break
		}
	}
	r.add(r.records % progressEvery)
	r.last = time.Now()
	return nil
}

// readCredit is how many bytes a broker may be ahead of a consumer.
const readCredit = 4 << 20

// arrivals verifies a topic that another run filled, by its self-checking payloads, consecutive offsets and producers'
// sequence numbers. The acknowledgements are unknown, so only gaps count as lost.
//
// Ownership: one goroutine.
//
// Bounds: as Accounting, for the producers and messages that turn up.
type arrivals struct {
	// immutable
	payloads *Payloads
	limit    uint64 // maximum number of messages

	// owned by the calling goroutine
	offsets []uint64 // by partition: the next one; 0 = none seen yet
	seen    []bitmap // by producer
	next    [][]uint64
	found   Verify
}

// observe checks one record.
func (a *arrivals) observe(partition int, offset uint64, value []byte) {
	for partition >= len(a.offsets) {
		a.offsets, a.next = append(a.offsets, 0), append(a.next, nil)
	}
	if want := a.offsets[partition]; want != 0 && offset > want {
		a.found.Lost += offset - want
	}
	a.offsets[partition] = offset + 1
	producer, seq, ok := a.payloads.Check(value)
	if !ok {
		a.found.Altered++
		return
	}
	if producer >= maxProducers || seq >= a.limit {
		a.found.Foreign++
		return
	}
	for int(producer) >= len(a.seen) {
		a.seen = append(a.seen, bitmap{})
	}
	next := a.next[partition]
	for int(producer) >= len(next) {
		next = append(next, 0)
	}
	a.next[partition] = next
	switch again := a.seen[producer].set(seq, a.limit); {
	case again:
		a.found.Duplicated++
	case seq < next[producer]:
		a.found.Reordered++
	}
	next[producer] = max(next[producer], seq+1)
}
