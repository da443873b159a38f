package partition

import (
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/partition/filters"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/flow"
)

// This file applies a queue's filter to the jobs that entered before it was set; see filters.Backlog. The filter may be
// a mistake, so the jobs that do not match become dead letters. If the queue keeps no dead letters, they stay in the
// queue.
//
// Only a user's confirmation discards them. That takes the same FILTER records as for new messages, about ranges that the
// queue already has, so statuses and traces need nothing else.

// reasonUnmatched is the error in the dead letter of such a job.
const reasonUnmatched = "does not match the queue's new filter"

// maxDyingUnmatched is the number of dying jobs at which the scanner waits for their letters, because each takes memory.
const maxDyingUnmatched = 1 << 14

// backlogIsDue reports whether the queue may have waiting jobs that its filter does not take.
func (q *queueState) backlogIsDue() bool {
	base, end := q.backlog.Due(q.machine.End())
	return base < end
}

// backlogWaits reports whether the scanner must leave the backlog alone for now. A paused queue delivers nothing, and its
// operator may still correct the filter or discard the jobs.
func (q *queueState) backlogWaits() bool {
	return q.spec.Settings.Paused() || q.machine.DyingCount() >= maxDyingUnmatched
}

// NextInBacklog returns the offsets of the queue's backlog that the scanner should examine next, if any are due. It
// skips the settled messages at the start, so that they are not read at all.
func (st *state) NextInBacklog(generation uint32) (from, end uint64, due bool) {
	q := st.queues[generation]
	q.extend(st.part.tracker.Stable().Offset)
	base, end := q.backlog.Due(q.machine.End())
	if base >= end || q.backlogWaits() {
		return 0, 0, false
	}
	from = end
	if q.discardsUnmatched() || q.keepsLetters() {
		from = q.firstUnsettled(base, end)
	}
	q.backlog.Examined(base, from)
	return from, end, true
}

// discardsUnmatched reports whether a user has confirmed that the present filter removes the jobs that do not match.
func (q *queueState) discardsUnmatched() bool {
	return q.part.topic.DiscardsBacklog(q.generation, q.spec.Match)
}

func (q *queueState) keepsLetters() bool { return q.spec.DeadLetter != protocol.NoDeadLetter }

// firstUnsettled returns the first unsettled offset in [from, end), or end.
func (q *queueState) firstUnsettled(from, end uint64) uint64 {
	unsettled, _ := q.machine.Peek(protocol.StateAny, from, 1, nil)
	if len(unsettled) == 0 {
		return end
	}
	return min(unsettled[0].Offset, end)
}

func (st *state) LogBacklog(generation uint32, step *filters.BacklogStep) (more bool) {
	q := st.queues[generation]
	switch {
	case !q.canApply(step):
	case q.discardsUnmatched():
		q.discardUnmatched(step, q.examine(step))
	case q.keepsLetters():
		q.deadLetterUnmatched(step, q.examine(step))
	}
	return q.backlogIsDue()
}

// canApply reports whether a step, which was read without the lock, is still valid: the queue was not rewound, and has
// the same pattern.
func (q *queueState) canApply(step *filters.BacklogStep) bool {
	_, to := step.Range()
	return to <= q.machine.End() && step.UsesPatternOf(&q.filter)
}

// examine notes that a step is done, and returns its waiting jobs that do not match. Running jobs may finish.
func (q *queueState) examine(step *filters.BacklogStep) (unmatched []uint64) {
	waiting, running := q.jobsIn(step.Range())
	decisions := step.Decisions()
	for _, offset := range running {
		if decisions.Filtered(offset) {
			q.backlog.Watch(offset)
		}
	}
	q.backlog.Examined(step.Range())
	return slices.DeleteFunc(waiting, func(offset uint64) bool { return !decisions.Filtered(offset) })
}

// deadLetterUnmatched turns the unmatched jobs of a step into dead letters, and encodes those decisions for the log. A
// job that a rewind repeats has finished once, so it needs no letter.
func (q *queueState) deadLetterUnmatched(step *filters.BacklogStep, unmatched []uint64) {
	st := q.state
	var repeats []uint64
	var unfinished flow.Ranges
	for _, offset := range unmatched {
		if q.machine.IsRepeat(offset) {
			repeats = append(repeats, offset)
		} else {
			unfinished = unfinished.Add(flow.Range{Base: offset, End: offset + 1})
		}
	}
	q.discardUnmatched(step, repeats)
	q.machine.Mark = q.deadLetterMark()
	for _, r := range unfinished {
		st.decideRange(r.Base, r.End, func(from uint64) uint64 { return q.machine.RejectRange(from, r.End, reasonUnmatched, &st.record) })
	}
	st.encodeDecisions()
}

// discardUnmatched ends the unmatched jobs of a step as filtered, encodes the FILTER record, and returns their number.
func (q *queueState) discardUnmatched(step *filters.BacklogStep, unmatched []uint64) uint64 {
	record, filtered := step.Record(unmatched)
	if filtered == 0 {
		return 0
	}
	// ended leaves out jobs that are dying again. The others had entered the queue, so its account needs an end for them.
	_, ended := q.applyFilter(&record, q.part.partLog.Visible().Index)
	q.meter.Add(activity.JobPurged, ended)
	q.state.encodeFilter(&record, ended)
	return filtered
}

// dyingUnmatched returns the jobs of a step that a filter has rejected, and that still do not match. Their dead letters
// are not written yet, and on a full disk that can take long.
func (q *queueState) dyingUnmatched(step *filters.BacklogStep) (offsets []uint64) {
	decisions := step.Decisions()
	for base, end := range q.machine.DyingFor(queue.ReasonRejected+reasonUnmatched, decisions.Base, decisions.End()) {
		for offset := base; offset < end; offset++ {
			if decisions.Filtered(offset) {
				offsets = append(offsets, offset)
			}
		}
	}
	return offsets
}

// jobsIn returns the jobs in [from, to) that are ready or in a backoff, and those that are leased. Jobs that wait for
// their dead letters are in neither list.
func (q *queueState) jobsIn(from, to uint64) (waiting, running []uint64) {
	items, _ := q.machine.Peek(protocol.StateAny, from, int(to-from), nil)
	for _, it := range items {
		isDying := it.State == protocol.StateRetrying && it.At == 0
		switch {
		case it.Offset >= to || isDying:
		case it.State == protocol.StateLeased:
			running = append(running, it.Offset)
		default:
			waiting = append(waiting, it.Offset)
		}
	}
	return waiting, running
}

// noteReturnedJobs has the scanner examine the jobs that were running when the filter narrowed, if the decisions return
// them to the queue. It also lets the scanner go on after it has waited for dead letters.
func (q *queueState) noteReturnedJobs(decisions []protocol.Settled) {
	returned := q.backlog.NoteDecisions(decisions, q.machine.Floor())
	if returned || q.backlogIsDue() && !q.backlogWaits() {
		q.startScanner()
	}
}

// saveBacklogs appends the checkpoint section.
//
//	any number of ( generation u32 | part )
func (st *state) saveBacklogs(dst []byte) []byte {
	for _, generation := range slices.Sorted(maps.Keys(st.queues)) {
		if b := &st.queues[generation].backlog; b.Used() {
			dst = checkpoint.AppendPart(binary.BigEndian.AppendUint32(dst, generation), b.AppendSnapshot)
		}
	}
	return dst
}

func (st *state) restoreBacklogs(b []byte) (err error) {
	for c := (checkpoint.Reader{Rest: b}); err == nil && len(c.Rest) > 0; {
		q := st.queues[c.U32()]
		if q == nil {
			return checkpoint.ErrFormat
		}
		err = q.backlog.Restore(c.Part())
	}
	return err
}

// backlogFilter is one call of FilterBacklog.
type backlogFilter struct {
	opened    openedQueue
	preview   bool
	next, end uint64 // the offsets that are left
	done      Purged
}

// FilterBacklog discards a queue's waiting jobs that do not match its filter, including those that the filter has
// already rejected and whose dead letters are not written yet. It stops at the end that ctx carries; see package
// binding. With preview it only counts them. After an error, the result covers the steps that were appended.
func (p *Core) FilterBacklog(ctx context.Context, name string, preview bool) (Purged, error) {
	log, err := p.partLog.Ready()
	if err != nil {
		return Purged{}, err
	}
	if p.partLog.Replicated() && p.partLog.Barrier(ctx) != nil { // a deposed leader may have an outdated filter
		return Purged{}, clusterapi.ErrNotLeader
	}
	limit, err := binding.From(ctx).End(p.number)
	if err != nil {
		return Purged{}, err
	}
	b := backlogFilter{opened: p.openQueue(ctx, named(name), toChange(p.unfinishedEnd(name))), preview: preview}
	b.end = min(p.tracker.Stable().Offset, limit.Offset)
	for more := true; more && err == nil; {
		if err = ctx.Err(); err == nil {
			more, err = b.step(ctx)
		}
	}
	if b.done.Index != 0 { // the caller waits for the commit, whatever the topic's durability
		log.RequestSync()
	}
	return b.done, err
}

// unfinishedEnd returns the offset up to which a queue's replay lets jobs in without comparing them with its filter.
func (p *Core) unfinishedEnd(name string) uint64 {
	st := p.lockState()
	defer st.Unlock()
	if q := p.openQueue(context.Background(), named(name), asItIs).in(st); q != nil {
		return q.rewinds.unfinishedEnd()
	}
	return 0
}

// step compares the next part of the queue's waiting jobs with its filter, and ends those that do not match, or only
// counts them for a preview. It reads the messages without the state's lock, so it discards the result if the queue was
// rewound or its pattern has changed meanwhile. more is false when no job is left.
func (b *backlogFilter) step(ctx context.Context) (more bool, err error) {
	part := b.opened.part
	step, err := b.plan(ctx)
	if step == nil {
		return false, err
	}
	to, err := step.Read(part.filters, b.end)
	if err != nil {
		return false, err
	}
	q, err := b.opened.lockBound(ctx)
	if err != nil {
		return false, err
	}
	st := q.state
	if !q.canApply(step) { // the next step plans again
		st.Unlock()
		return true, nil
	}
	b.next = to
	waiting, _ := q.jobsIn(step.Range())
	dying := q.dyingUnmatched(step)
	_, filtered := step.Record(waiting)
	filtered += uint64(len(dying))
	if b.preview || filtered == 0 {
		st.Unlock()
		b.done.Messages += filtered
		return true, nil
	}
	q.discardUnmatched(step, q.examine(step))
	for _, offset := range dying {
		q.machine.PurgeDying(offset, &st.record)
	}
	index, ready, err := st.appendSettled(q)
	st.unlock(q)
	if err != nil {
		return false, err
	}
	b.done = Purged{Messages: b.done.Messages + filtered, Index: index}
	// The ended jobs have freed their keys, so other jobs may be ready.
	q.refresh(ready)
	return true, nil
}

// plan checks that the queue has an up-to-date filter, and prepares the next read of FilterBacklog. The read begins at
// the first unsettled job that is left, so that settled ranges are not read at all. It returns nil if there is no such
// job.
func (b *backlogFilter) plan(ctx context.Context) (*filters.BacklogStep, error) {
	q, err := b.opened.lockBound(ctx)
	if err != nil {
		return nil, err
	}
	defer q.state.Unlock()
	topic := q.part.topic.Name()
	switch {
	case q.state.FilterOutdated(q.generation):
		return nil, &protocol.Error{Code: protocol.Throttled, Hint: "try again",
			Detail: fmt.Sprintf("a change of the filter of queue %s of %s has not reached this partition yet", q.spec.Name, topic)}
	case !q.filter.Active():
		return nil, &protocol.Error{Code: protocol.BadRequest, Setting: "match", Hint: "give it one first",
			Detail: fmt.Sprintf("queue %s of %s has no filter", q.spec.Name, topic)}
	}
	q.extend(b.end)
	if rewoundMeanwhile := q.machine.End() < min(b.end, q.rewinds.unfinishedEnd()); rewoundMeanwhile {
		return nil, &protocol.Error{Code: protocol.Throttled, Hint: "try again",
			Detail: fmt.Sprintf("the replay of queue %s of %s is behind its waiting jobs", q.spec.Name, topic)}
	}
	b.end = min(b.end, q.machine.End()) // the scanner examines the later ones
	if b.next = q.firstUnsettled(b.next, b.end); b.next >= b.end {
		return nil, nil
	}
	return filters.NewBacklogStep(q.forScanner(), b.next), nil
}
