package partition

import (
	"context"

	"github.com/millrace-mq/millrace/internal/broker/seam"
	"github.com/millrace-mq/millrace/storage"
)

// purgeStep bounds the offsets that a purge settles while it holds state.mu.
const purgeStep = 1 << 18

// Purged is the progress of a purge.
type Purged struct {
	Messages uint64
	Index    uint64 // of its last record, which may not be committed yet; 0 = nothing was appended
}

// Purge settles the messages of a subscription that are visible and unsettled when it is called. After an error, done
// covers the steps that were appended. It is not a method, because the methods of Partition are public API.
func Purge(ctx context.Context, p *Partition, name string) (done Purged, err error) {
	log, err := p.ready()
	if err != nil {
		return done, err
	}
	if p.Replicated() && p.Barrier(ctx) != nil { // a former leader would find nothing to purge, and a new one too little
		return done, seam.ErrNotLeader
	}
	end := log.Visible().Offset
	for more := true; more && err == nil; {
		if err = ctx.Err(); err == nil {
			more, err = p.purgeOnce(log, name, end, &done)
		}
	}
	return done, err
}

// purgeOnce appends one step of a purge, and reports whether messages below end are left.
func (p *Partition) purgeOnce(log *storage.Log, name string, end uint64, done *Purged) (more bool, err error) {
	st, err := p.openStateForChange(log)
	if err != nil {
		return false, err
	}
	var q *queueState
	for _, candidate := range st.queues {
		if candidate.spec.Name == name {
			q = candidate
		}
	}
	if q == nil {
		p.unlockState()
		return false, NoSubscription(p.topic.Name(), name)
	}
	q.machine.Extend(end)
	n := q.machine.Purge(min(end, q.machine.Floor()+purgeStep), st.now, &st.record)
	more = q.machine.Floor() < end
	index, ready, err := p.appendSettled(log, q)
	p.unlockState(q)
	if err != nil {
		return false, err
	}
	done.Messages, done.Index = done.Messages+n, max(done.Index, index)
	p.rt.Counts.Purged.Add(n)
	q.refresh(ready) // in-flight slots and keys are free
	return more, nil
}
