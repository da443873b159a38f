package producer

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

// The broker refuses a whole run, and names the first records that violate the topic's schema. The pipeline fails
// those and retries the others. More bad messages are likely to follow, and each costs a round trip, so runs are then
// short and only one is in flight. Their limit doubles with each acknowledgement.
const (
	probeRecords = 16      // unchecked records that the run after a refusal adds to those known to be valid
	validRecords = 64      // with this many records known to be valid, no unchecked ones are added
	wideRecords  = 1 << 14 // the limit is lifted when it reaches this value
)

// handleSchemaViolation handles a refusal that names the offending records, as those by a schema and by require_match
// do, and reports whether this was one. It fails those records and queues the rest of the run again. If an earlier
// attempt may have stored some of the run, its numbers must not change, so the batches are first retried as they are.
// The caller holds mu.
func (l *pipeline) handleSchemaViolation(r *produceRun, e *protocol.Error, cause error) bool {
	if _, _, named := schemawire.RefusedRecords(e); !named || e.To > uint64(r.Records) {
		return false
	}
	// Pause until nothing is in flight.
	l.paused = true
	if numbered := r.batches[0].numbered; numbered && len(l.failed) > 0 {
		// The run before this one may be in the log, so the numbers must not change. Retry the run as it is.
		l.retryRun(r)
		return true
	} else if first := r.batches[0]; numbered && first.maybeStored && e.From >= uint64(first.records) {
		for _, b := range r.batches { // the batches before the bad one may be stored, so each is retried under its number
			b.isolated = true
		}
		l.retryRun(r)
		return true
	} else if numbered {
		l.num.gap, l.num.renumberAll = true, true // removing records changes the numbers of all later batches
	}
	// The next run has the records known to be valid, and some more if those are few.
	if l.maxRunRecords = int(e.From); l.maxRunRecords < validRecords {
		l.maxRunRecords += probeRecords
	}
	start, kept := 0, r.batches[:0]
	// e.From and e.To count records from the start of the run. from and to are the same range within b.
	for _, b := range r.batches {
		from, to := max(int(e.From)-start, 0), min(int(e.To)-start, b.records)
		start += b.records
		if from >= to {
			kept = append(kept, b)
			continue
		}
		l.num.lastUnknown = l.num.lastUnknown || b.numbered && b.maybeStored
		err := fmt.Errorf("client: produce to %s/%d: %w", l.topic.name, l.partition, cause)
		if b.userBuilt {
			err = fmt.Errorf("client: produce to %s/%d: record %d of the batch: %w", l.topic.name, l.partition, from, cause)
		}
		if !b.numbered && !b.attr.ids { // the broker cannot tell whether an earlier attempt stored b
			err = l.refusalError(b, err)
		}
		// Fail only the bad records; a batch that the application built fails whole.
		if !b.userBuilt && !b.abandoned && to-from < b.records {
			kept, b = append(kept, b), l.split(b, from, to)
		}
		l.resolve(b, wire.Part{}, err)
	}
	clear(r.batches[len(kept):])
	r.batches = kept
	l.retryRun(r)
	return true
}

// split moves the records [from, to) of b, with their callbacks, into a new batch without a sequence number. After a
// schema violation, that separates the bad messages from the good ones, or shortens the next run. The range must not be
// all of b. The caller holds mu.
func (l *pipeline) split(b *batch, from, to int) *batch {
	part := &batch{attr: b.attr, hasCallback: b.hasCallback, emitted: b.emitted, records: to - from, largest: b.largest, created: b.created, flushEpoch: b.flushEpoch, maybeStored: b.maybeStored, checksumRetried: b.checksumRetried, topicRetried: b.topicRetried}
	if from < len(b.entries) {
		part.entries = slices.Clone(b.entries[from:min(to, len(b.entries))])
	}
	part.frame, part.bytes = b.remove(from, to)
	l.p.addPending(b.flushEpoch)
	return part
}

// limitRun keeps runs short after a schema violation. It splits the next batch so that r stays within maxRunRecords,
// and reports whether the batch may be added to r. A batch that is numbered, or that the application filled, is not
// split. The caller holds mu; the pipeline must not be empty.
func (l *pipeline) limitRun(r *produceRun) bool {
	if l.maxRunRecords == 0 {
		return true
	}
	if l.queue.Len() == 0 {
		l.closeBatch()
	}
	b, room := l.queue.All()[0], l.maxRunRecords-r.Records
	switch {
	case b.numbered || b.records <= room:
		// The batch is added whole.
	case room <= 0 || b.userBuilt || b.abandoned:
		// The batch cannot be split to fit, so it may only begin a run.
		return len(r.batches) == 0
	default:
		l.queue.Prepend([]*batch{l.split(b, 0, room)})
	}
	return true
}

// widenRuns relaxes the limit on records per run that a schema violation has set. Each acknowledgement doubles the
// limit, until it is lifted. Without a limit, it has no effect. The caller holds mu.
func (l *pipeline) widenRuns() {
	if l.maxRunRecords *= 2; l.maxRunRecords >= wideRecords {
		l.maxRunRecords = 0
	}
}
