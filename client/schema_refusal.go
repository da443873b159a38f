package client

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// The broker refuses a run whole, and names the first records that violate the topic's schema. The pipeline fails those
// and sends the others again. More bad messages are likely to follow, and each costs a round trip, so runs are then
// short and in flight alone. They double with each acknowledgement.
const (
	probeRecords = 16      // that follow the records known to be valid, in the run after a refusal
	validRecords = 64      // known to be valid, from which they are sent without others
	wideRecords  = 1 << 14 // of a run, from which its records are no longer limited
)

// refusedValues handles a SCHEMA_VIOLATION, and reports whether it did. With mu.
func (l *pipeline) refusedValues(r *run, e *protocol.Error, cause error) bool {
	if e.Code != protocol.SchemaViolation || e.From >= e.To || e.To > uint64(r.Records) {
		return false
	}
	l.held = true // until nothing is in flight
	if numbered := r.batches[0].numbered; numbered && len(l.failed) > 0 {
		l.sendAgain(r) // the run before it may be in the log, so the numbers must stay
		return true
	} else if first := r.batches[0]; numbered && first.unknown && e.From >= uint64(first.records) {
		for _, b := range r.batches { // the batches before the bad one may be in the log, and are settled under their numbers
			b.alone = true
		}
		l.sendAgain(r)
		return true
	} else if numbered {
		l.num.gap, l.num.void = true, true
	}
	if l.runRecords = int(e.From); l.runRecords < validRecords {
		l.runRecords += probeRecords
	}
	start, kept := 0, r.batches[:0]
	for _, b := range r.batches {
		from, to := max(int(e.From)-start, 0), min(int(e.To)-start, b.records)
		if start += b.records; from >= to {
			kept = append(kept, b)
			continue
		}
		l.num.doubt = l.num.doubt || b.numbered && b.unknown
		err := fmt.Errorf("client: produce to %s/%d: %w", l.topic.name, l.partition, cause)
		if b.given {
			err = fmt.Errorf("client: produce to %s/%d: record %d of the batch: %w", l.topic.name, l.partition, from, cause)
		}
		if !b.numbered && !b.attr.ids { // the broker cannot tell whether an earlier attempt stored it
			err = l.final(b, err)
		}
		if !b.given && !b.gone && to-from < b.records {
			kept, b = append(kept, b), l.split(b, from, to)
		}
		l.resolve(b, wire.Part{}, err)
	}
	clear(r.batches[len(kept):])
	r.batches = kept
	l.sendAgain(r)
	return true
}

// split moves the records [from, to) of b, which are not all of them, into a new batch without a number. With mu.
func (l *pipeline) split(b *batch, from, to int) *batch {
	part := &batch{attr: b.attr, asks: b.asks, records: to - from, born: b.born, epoch: b.epoch, unknown: b.unknown, bad: b.bad, moved: b.moved}
	if from < len(b.entries) {
		part.entries = slices.Clone(b.entries[from:min(to, len(b.entries))])
	}
	part.frame, part.bytes = b.remove(from, to)
	l.p.enter(b.epoch)
	return part
}

// limitRun cuts the next batch down to what r may still take after a refusal, and reports whether r may take it. A batch
// that has a number, or that the application filled, stays whole. With mu, when the pipeline is not empty.
func (l *pipeline) limitRun(r *run) bool {
	if l.runRecords == 0 {
		return true
	}
	if l.queue.Len() == 0 {
		l.complete()
	}
	b, room := l.queue.All()[0], l.runRecords-r.Records
	switch {
	case b.numbered || b.records <= room:
	case room <= 0 || b.given || b.gone:
		return len(r.batches) == 0
	default:
		l.queue.Prepend([]*batch{l.split(b, 0, room)})
	}
	return true
}

// widenRuns follows an acknowledgement. With mu.
func (l *pipeline) widenRuns() {
	if l.runRecords *= 2; l.runRecords >= wideRecords {
		l.runRecords = 0
	}
}
