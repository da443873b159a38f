package model

import (
	"slices"
	"time"
)

// timerResolution is how late a timer of a broker may be.
const timerResolution = 50 * time.Millisecond

// checkPublishes compares what producers were told with what the topic holds.
func (t *JobTopic) checkPublishes(v *Verdict) {
	type stream struct {
		producer, priority int
		partition          uint32
	}
	newest := map[stream]int{}
	partitionOfKey := map[string]uint32{}
	nextOffset := map[uint32]uint64{}
	copies := make([]int, len(t.Publishes))
	for _, m := range t.Stored {
		v.Require(m.Offset == nextOffset[m.Partition], "log/offsets", "%v follows offset %d", m.Address, nextOffset[m.Partition]-1)
		nextOffset[m.Partition] = m.Offset + 1
		v.Require(m.Intact, "log/intact", "%v is not what was published", m.Address)
		if !m.Intact || m.Redriven {
			continue
		}
		p := t.Publishes[m.Number]
		copies[m.Number]++
		if first, seen := partitionOfKey[p.Key]; seen && p.Key != "" {
			v.Require(first == m.Partition, "publish/key", "key %s is in partitions %d and %d", p.Key, first, m.Partition)
		}
		partitionOfKey[p.Key] = m.Partition
		if p.Due != 0 {
			t.checkDue(v, p, m)
			continue
		}
		v.Require(p.Outcome != Done || p.Address == m.Address, "publish/position", "job %d was confirmed at %v, and is at %v", p.Number, p.Address, m.Address)
		if p.HasID && p.Outcome != Done { // it has no sequence number, so it can arrive after its producer has given up
			continue
		}
		s := stream{p.Producer, p.Priority, m.Partition}
		v.Require(p.Number >= newest[s], "publish/order", "job %d at %v follows job %d of its producer", p.Number, m.Address, newest[s])
		newest[s] = p.Number
	}
	for _, p := range t.Publishes {
		t.checkCopies(v, p, copies[p.Number])
		for _, r := range p.Repeats {
			recognized := r.Duplicate && !r.OtherValue || r.Conflict && (r.OtherValue || r.Cancelled)
			v.Require(r.Outcome != Done || recognized, "publish/id", "the repeat of job %d got %+v", p.Number, r)
			t.checkRepeatOfCancelled(v, p, r)
		}
	}
}

// checkRepeatOfCancelled requires that the answer to a repeat says whether the job was cancelled, in any queue.
func (t *JobTopic) checkRepeatOfCancelled(v *Verdict, p *Publish, r Repeat) {
	if r.Outcome != Done {
		return
	}
	var cancels []Call
	if p.Change != nil && p.Change.Due == Never {
		cancels = append(cancels, p.Change.Call)
	}
	for _, q := range t.Queues {
		for _, a := range q.Actions {
			if a.Kind == Cancel && a.Number == p.Number {
				cancels = append(cancels, a.Call)
			}
		}
	}
	// A job that cannot be read is cancelled all the same, but its ID stays unknown.
	must := slices.ContainsFunc(cancels, func(c Call) bool { return c.DoneBefore(r.Start) && t.Calm(c.End) })
	may := slices.ContainsFunc(cancels, func(c Call) bool { return c.PossibleBy(r.End) })
	v.Require(r.Cancelled && may || !r.Cancelled && !must, "publish/id-cancelled", "the repeat of job %d got %+v after the cancels %+v", p.Number, r, cancels)
}

func (t *JobTopic) checkCopies(v *Verdict, p *Publish, copies int) {
	cancelled := p.Change != nil && p.Change.Due == Never && p.Change.Outcome == Done
	switch {
	case cancelled:
		v.Require(copies == 0, "delay/cancel", "job %d was released although it was cancelled", p.Number)
	case copies == 0 && p.Change != nil && p.Change.Due == Never && p.Change.Outcome != Refused:
	case copies == 0 && p.Due != 0 && t.mayBeCancelledInAQueue(p):
		v.Require(len(t.Queues) == 1 || p.Outcome != Done, "isolation/cancel", "delayed job %d was cancelled in one queue, and is gone for all", p.Number)
	default:
		v.Require(p.AllowsCount(copies), "publish/once", "job %d is stored %d times; its publish was %v", p.Number, copies, p.Outcome)
	}
}

// checkDue checks the time at which a delayed job was released.
func (t *JobTopic) checkDue(v *Verdict, p *Publish, m *Message) {
	earliest, latest := p.Due, max(p.Due, p.End)
	if c := p.Change; c != nil && c.Due != Never {
		switch c.Outcome {
		case Done:
			earliest, latest = c.Due, max(c.Due, c.End)
		case Unknown:
			earliest, latest = min(earliest, c.Due), Never
		}
	}
	v.Require(m.At+t.Slack-t.Stalls >= earliest, "delay/early", "job %d was due at %v, and released at %v", p.Number, earliest, m.At)
	late := t.Calm(latest) && m.At > latest+t.Slack+timerResolution
	v.Require(!late, "delay/late", "job %d was due at %v, and released at %v", p.Number, latest, m.At)
}
