package jobs

import (
	"context"

	"github.com/millrace-mq/millrace/broker/partition/log/logindex"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/protocol"
)

// pastRuns is what a lookup knows about a job that a rewind may have replayed.
type pastRuns struct {
	possible bool
	settled  bool // its present run has ended
	kept     bool // the queue remembers its batch, so it is not replayed, whatever a later filter says of it
	dying    bool // it waits for its letter, so no filter has ended it
}

// pastRunsOf notes, while the queue is locked, what the lookup needs to choose among several runs of the job. After a
// rewind, the log can have the records of an earlier run as well as the present one. j.State must have been read from q
// already.
func (j *jobSearch) pastRunsOf(q Queue) pastRuns {
	historyEnd, _ := q.Machine.History()
	ended := j.State == protocol.StateSettled || j.State == protocol.StateDead
	return pastRuns{possible: q.Rewound != 0 && j.Offset < historyEnd, settled: ended, kept: q.Batches.Remembers(j.Offset),
		dying: j.State == protocol.StateDead}
}

// findLastRun returns the log index from which the records describe the job's latest run, for a job that rewinds may
// have delivered several times. It scans for the records that ended a run. If the job has ended, its run begins after
// the second to last of those, and otherwise after the last.
func (j *jobSearch) findLastRun(ctx context.Context, ranges []logindex.Range, within logindex.Range) (first uint64, err error) {
	var record protocol.SettleRecord
	var lastEnd, endBefore uint64
	var wasDying bool
	_, err = j.scan(ctx, ranges, within, func(f protocol.Frame) (bool, error) {
		end, ends := j.endOfRun(f, &record)
		if !ends {
			return false, nil
		}
		// A dying job can be replayed before it has its letter, so either record may be the last of its run.
		confirmsLetter := wasDying && end.Verb == protocol.SettledDead && end.Lease == 0
		if !confirmsLetter {
			endBefore = lastEnd
		}
		lastEnd, wasDying = f.Index(), end.Verb == protocol.SettledDying
		return false, nil
	})
	if j.past.settled {
		return endBefore + 1, err
	}
	return lastEnd + 1, err
}

// endOfRun reports whether the record f ends a run of the job, by filtering or settling it, and returns the item that
// settles it. Unlike endsJob it changes nothing, because a later run may follow. record is scratch space.
func (j *jobSearch) endOfRun(f protocol.Frame, record *protocol.SettleRecord) (end protocol.Settled, ends bool) {
	if r, isFilter := logread.FilterRecord(f); isFilter {
		return end, r.Generation == j.generation && r.Filtered(j.Offset) && !j.past.kept && !j.past.dying
	}
	if !logread.Settlement(f, record) || record.Generation != j.generation {
		return end, false
	}
	for _, it := range record.Items {
		state := StateAfter(it.Verb)
		settles := state != protocol.StateAny && state != protocol.StateRetrying
		if settles && it.Base <= j.Offset && j.Offset < it.End() {
			return it, true
		}
	}
	return end, false
}
