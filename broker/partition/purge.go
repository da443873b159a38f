package partition

import (
	"context"
	"slices"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/partition/delays/delaystate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// purgeStep bounds the offsets that a purge settles while it holds the state's lock.
const purgeStep = 1 << 18

// cancelStep bounds the delayed batches that a purge cancels while it holds that lock.
const cancelStep = 1024

// Purged is the progress of a purge.
type Purged struct {
	Messages uint64
	Index    uint64 // of its last record, which may not be committed yet; 0 = nothing was appended
}

// Purge empties a queue: it settles every message that is readable and unsettled when the request was issued (see
// package binding), so later publishes are safe. With delayed it first cancels the delayed messages. It works in steps,
// so that other requests get the lock in between. After an error, done covers the steps that were appended.
func (p *Core) Purge(ctx context.Context, name string, delayed bool) (done Purged, err error) {
	log, err := p.partLog.Ready()
	if err != nil {
		return done, err
	}
	opened := p.openQueue(ctx, named(name), toChange(0)) // wait for a backfill now, so that a timeout cancels nothing
	if opened.err != nil {
		return done, opened.err
	}
	if p.partLog.Replicated() && p.partLog.Barrier(ctx) != nil { // a former leader would find nothing to purge, and a new one too little
		return done, clusterapi.ErrNotLeader
	}
	limit, err := binding.From(ctx).End(p.number)
	if err != nil {
		return done, err
	}
	issued := min(log.Written().Index, limit.Index)
	if delayed {
		if err := p.cancelDelayed(ctx, opened, issued, &done); err != nil {
			return done, err
		}
	}
	end := min(p.tracker.Stable().Offset, limit.Offset)
	opened = p.openQueue(ctx, named(name), toChange(end))
	err = opened.err
	for more := true; more && err == nil; {
		if err = ctx.Err(); err == nil {
			more, err = p.purgeOnce(ctx, opened, issued, end, &done)
		}
	}
	if done.Index != 0 { // the caller waits for the commit, whatever the topic's durability
		log.RequestSync()
	}
	return done, err
}

// QueueContent previews Purge and the deletion of a queue. Like Purge, it lets the queue take the readable messages,
// and every unsettled one is then a job that Purge settles. It does not wait for a backfill or a filter, because a
// deletion must be possible while those fail. Instead it reports how many messages they have not reached yet.
func (p *Core) QueueContent(ctx context.Context, name string, batches bool) (c settingrules.QueueContent, err error) {
	if err := p.partLog.Unavailable(); err != nil {
		return c, err
	}
	held := p.tracker.Held() // first, so that a job whose transaction ends meanwhile is not missed
	q, err := p.openQueue(ctx, named(name), toCount).lock(p.openState)
	if err != nil {
		return c, err
	}
	defer q.state.unlock(q)
	end := p.tracker.Stable().Offset
	q.extend(end)
	counts := q.counts()
	c = settingrules.QueueContent{
		Ready: counts.Ready, Leased: counts.Leased, Retrying: counts.Retrying, Unreached: q.unreachedJobs(),
		Held: held.Messages, HeldMillis: uint64(held.Age.Milliseconds()),
	}
	if q.filter.Active() { // otherwise the ready jobs include what a backfill has left
		taken := max(q.machine.End(), p.partLog.Start())
		c.Unexamined = end - min(end, taken)
	}
	if batches {
		c.Batches, c.PurgedBatches = q.flows.Batches.Callbacks(), q.flows.CountBeforePurge(end)
	}
	return c, nil
}

// lockForPurge is lockBound that also refuses if a replay began after the index at which the purge was issued. Replayed
// messages keep their offsets, so the end of the purge does not protect them.
func (o openedQueue) lockForPurge(ctx context.Context, issued uint64) (*queueState, error) {
	q, err := o.lockBound(ctx)
	if err != nil || q.rewinds.began <= issued {
		return q, err
	}
	defer q.state.Unlock()
	return nil, q.rewoundSinceIssue()
}

// purgeOnce settles up to purgeStep of the queue's oldest messages for a purge, adds them to done, and reports whether
// messages before the offset end are left. issued is the index at which the log ended when the purge was requested; see
// lockForPurge.
func (p *Core) purgeOnce(ctx context.Context, opened openedQueue, issued, end uint64, done *Purged) (more bool, err error) {
	q, err := opened.lockForPurge(ctx, issued)
	if err != nil {
		return false, err
	}
	st := q.state
	q.extend(end)
	stepEnd := q.flows.CancelBeforePurge(min(end, q.machine.Floor()+purgeStep))
	n := q.machine.Purge(stepEnd, st.now, &st.record)
	more = q.machine.Floor() < end
	index, ready, err := st.appendSettled(q)
	st.unlock(q)
	if err != nil {
		return false, err
	}
	done.Messages, done.Index = done.Messages+n, max(done.Index, index)
	p.rt.Counts.Purged.Add(n)
	q.refresh(ready) // in-flight slots and keys are free
	return more, nil
}

// cancelDelayed cancels, for a purge, the delayed batches up to the ticket last. Some may become due and be published
// meanwhile, so it then waits until the log is committed. That makes them visible to the rest of the purge, which
// settles them.
func (p *Core) cancelDelayed(ctx context.Context, opened openedQueue, last uint64, done *Purged) (err error) {
	for after := uint64(0); after < last && err == nil; {
		if err = ctx.Err(); err == nil {
			after, err = p.cancelOnce(ctx, opened, after, last, done)
		}
	}
	if err != nil {
		return err
	}
	p.log.RequestSync()
	return p.partLog.WaitDurable(ctx, p.log.Written().Index)
}

// cancelOnce cancels up to cancelStep of the delayed batches with tickets in (after, last], so that a large purge does
// not hold the lock for long. It returns the last ticket that it has dealt with, or last if none was left.
func (p *Core) cancelOnce(ctx context.Context, opened openedQueue, after, last uint64, done *Purged) (uint64, error) {
	p.timer.Pause() // a ticket that is firing cannot be cancelled
	defer p.timer.Resume()
	q, err := opened.lockForPurge(ctx, last)
	if err != nil {
		return 0, err
	}
	st := q.state
	defer st.Unlock()
	tickets := slices.DeleteFunc(st.delays.List(after, 0, cancelStep, nil), func(t delaystate.Ticket) bool { return t.Index > last })
	if len(tickets) == 0 {
		return last, nil
	}
	records := make([]protocol.CancelRecord, len(tickets))
	for i, t := range tickets {
		records[i].Index = t.Index
		st.delays.ApplyCancel(&records[i])
	}
	index, err := st.AppendCancels(nil, records...)
	if err != nil {
		return 0, err
	}
	// Cancel the IDs only now. A failed append restores the delays, but not the IDs.
	for _, t := range tickets {
		st.ids.Table.Cancel(t.Index, false) // false = the IDs may not be published again
	}
	done.Index = index
	return tickets[len(tickets)-1].Index, nil
}
