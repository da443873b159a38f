package jobs

import (
	"context"

	"github.com/millrace-mq/millrace/internal/broker/logindex"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/protocol"
)

// pastRuns is what a lookup knows about a job that a rewind may have replayed.
type pastRuns struct {
	possible bool
	settled  bool // its present run has ended
	kept     bool // the queue remembers its batch, so it is not replayed, whatever a later filter says of it
}

// pastRunsOf is called when the job's state has been read from q.
func (j *jobSearch) pastRunsOf(q Queue) pastRuns {
	historyEnd, _ := q.Machine.History()
	return pastRuns{possible: q.Rewound != 0 && j.Offset < historyEnd, settled: j.State == protocol.StateSettled, kept: q.Batches.Remembers(j.Offset)}
}

// findLastRun returns the index from which the records of the job describe its last run. Each replay adds another run.
func (j *jobSearch) findLastRun(ctx context.Context, ranges []logindex.Range, within logindex.Range) (first uint64, err error) {
	var record protocol.SettleRecord
	var lastEnd, endBefore uint64
	_, err = j.scan(ctx, ranges, within, func(f protocol.Frame) (bool, error) {
		if j.endsRun(f, &record) {
			lastEnd, endBefore = f.Index(), lastEnd
		}
		return false, nil
	})
	if j.past.settled {
		return endBefore + 1, err
	}
	return lastEnd + 1, err
}

// endsRun reports whether f settles the job. record is scratch space.
func (j *jobSearch) endsRun(f protocol.Frame, record *protocol.SettleRecord) bool {
	if r, isFilter := logread.FilterRecord(f); isFilter {
		return r.Generation == j.generation && r.Filtered(j.Offset) && !j.past.kept
	}
	if !logread.Settlement(f, record) || record.Generation != j.generation {
		return false
	}
	for i := range record.Items {
		it := &record.Items[i]
		settles := it.Verb == protocol.SettledAcked || it.Verb == protocol.SettledDead || it.Verb == protocol.SettledExpired
		if settles && it.Base <= j.Offset && j.Offset < it.End() {
			return true
		}
	}
	return false
}
