package partition

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/partition/filters"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/storage"
)

// countPatience is how long a rewind reads messages to count those that it replays.
const countPatience = time.Second

// RewindCountDeadline returns the steady time at which a rewind that arrives now stops counting, in all of its partitions.
func (rt *Runtime) RewindCountDeadline() int64 { return rt.Clock.Steady() + int64(countPatience) }

// countLeftOut corrects the number of messages that a rewind reports. It reads the log from an offset on, and counts
// the settled offsets that a replay would leave out. It stops at the deadline or at an error, and returns 0 if the
// filter changes meanwhile. The rewind's number is then too high.
func (o openedQueue) countLeftOut(ctx context.Context, from uint64, deadline int64) (leftOut uint64) {
	p := o.part
	var step *countStep
	// Each round counts what the last step has read, under the lock, and then reads the next step without it.
	for {
		q, err := o.lock(p.openState)
		if err != nil {
			return leftOut
		}
		if step != nil && step.filter != nil && !step.filter.UsesPatternOf(&q.filter) {
			q.state.Unlock()
			return 0
		}
		if step != nil {
			leftOut += q.settledAmong(step)
			from = step.to
		}
		q.extend(p.partLog.Visible().Offset)
		from = max(from, q.firstReplayable())
		end := q.machine.End()
		hasTime := ctx.Err() == nil && p.rt.Clock.Steady() < deadline
		if from >= end || !hasTime {
			q.state.Unlock()
			return leftOut
		}
		step = &countStep{generation: q.generation, name: q.spec.Name, from: from, to: from}
		if q.filter.Active() {
			step.filter = filters.NewBacklogStep(q.forScanner(), from)
		}
		q.state.Unlock()
		if err := step.read(p, end); err != nil {
			return leftOut
		}
	}
}

// countStep finds the offsets that a replay leaves out, in one part of the log.
type countStep struct {
	generation uint32
	name       string
	filter     *filters.BacklogStep // nil = the queue has none
	from, to   uint64               // the offsets that it has read
	leftOut    []flow.Range         // in any order; they may overlap, and reach beyond [from, to)
}

func (s *countStep) leaveOut(base, end uint64) {
	s.leftOut = append(s.leftOut, flow.Range{Base: base, End: end})
}

// read reads a limited part of the log, no further than the offset end. The partition must not be locked.
func (s *countStep) read(p *Core, end uint64) (err error) {
	if s.filter != nil {
		if end, err = s.filter.Read(p.filters, end); err != nil {
			return err
		}
		for base, next := range filters.FilteredRanges(new(s.filter.Decisions())) {
			s.leaveOut(base, next)
		}
	}
	frames := p.log.FrameReader()
	defer frames.Close()
	for bytes := int64(0); s.to < end && bytes < p.rt.Scaled(backfillStepBytes); {
		if aborted := p.tracker.NextAborted(s.to); aborted.Base <= s.to {
			s.leaveOut(s.to, aborted.End)
			s.to = aborted.End
			continue
		}
		f, err := frames.Offset(s.to)
		if gap, compacted := errors.AsType[*storage.GapError](err); compacted {
			s.leaveOut(s.to, gap.Next)
			s.to = gap.Next
			continue
		}
		if err != nil {
			return err
		}
		s.examine(p, f)
		_, s.to = f.Span()
		bytes += int64(len(f))
	}
	s.to = min(s.to, end)
	return nil
}

// examine adds to s.leftOut the messages of a frame that a backfill would skip, and those that compaction has removed
// from the frame.
func (s *countStep) examine(p *Core, f protocol.Frame) {
	for _, m := range p.appendMarks(nil, s.generation, s.name, f) {
		if m.skip || m.steps {
			s.leaveOut(m.base, m.end)
		}
	}
	if f.Live() == f.Header().RecordCount() {
		return
	}
	base, end := f.Span()
	records := protocol.Records(f)
	for records.Next() {
		s.leaveOut(base, records.Record.Offset)
		base = records.Record.Offset + 1
	}
	if records.Err() == nil {
		s.leaveOut(base, end)
	}
}

// settledAmong counts the settled offsets in the range of s that a replay would leave out: those in s.leftOut, and the
// redriven copies of dead steps of flows.
func (q *queueState) settledAmong(s *countStep) (settled uint64) {
	for copies := range q.state.copiesOfSteps() {
		if copies.Base < s.to && copies.End > s.from {
			s.leaveOut(copies.Base, copies.End)
		}
	}
	slices.SortFunc(s.leftOut, func(a, b flow.Range) int { return cmp.Compare(a.Base, b.Base) })
	counted := s.from
	for _, r := range s.leftOut {
		base, end := max(r.Base, counted), min(r.End, s.to)
		if base < end {
			unsettled, _ := q.machine.Unsettled(base, end)
			settled += end - base - unsettled
			counted = end
		}
	}
	return settled
}
