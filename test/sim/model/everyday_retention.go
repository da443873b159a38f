package model

import (
	"slices"
	"time"
)

// Retention keeps what is needed, and tells readers what it removed.

// EverydayReader is a consumer group, or a program that reads from its saved offsets.
type EverydayReader struct {
	Topic, Name string
	IsGroup     bool
	Began       time.Duration     // when it first read; Never if it has not
	Got         []*EverydayJob    // in the order of their handling
	Gaps        []OffsetRange     // of which it was told
	Passed      map[uint32]uint64 // by partition, the offset at which it continues
}

// OffsetRange is the offsets of a partition from From to before To.
type OffsetRange struct {
	Partition uint32
	From, To  uint64
}

func (r OffsetRange) contains(a Address) bool {
	return a.Partition == r.Partition && r.From <= a.Offset && a.Offset < r.To
}

// checkGaps states retention/told: a reader passes a message only if it has got it, or was told that it is gone.
func (h *Everyday) checkGaps(v *Verdict, r *EverydayReader) {
	got := map[*EverydayJob]bool{}
	for _, j := range r.Got {
		got[j] = true
	}
	for _, j := range h.Jobs {
		isMeant := j.Topic == r.Topic && j.Address != nil && j.Publish.Start > r.Began
		if !isMeant || got[j] || j.Address.Offset >= r.Passed[j.Address.Partition] {
			continue
		}
		told := slices.ContainsFunc(r.Gaps, func(gap OffsetRange) bool { return gap.contains(*j.Address) })
		v.Require(told, "retention/told", "%s has passed %v at %s/%v without getting it, and without notice", r.Name, j, j.Topic, j.Address)
	}
}

// The bound on what outlasts the retention: a multiple of the needed messages, and some bytes in each partition.
const (
	retainedMultiple = 4
	retainedSpare    = 16 << 10
)

// Leftover is a topic after a time without publishers that was several times its retention.
type Leftover struct {
	Topic      string
	Since      time.Duration // when that time began
	Unfinished int           // jobs of all its queues then
	JobBytes   int           // what one job takes in the log, with its history
	Partitions int
	Bytes      int
}

// CheckLeftover states retention/bounded: past its retention, a topic keeps the messages that something needs, and not
// many more, whatever queues, groups and flows it has.
func (h *Everyday) CheckLeftover(l Leftover) (v Verdict) {
	needed := l.Unfinished + h.countMembersOfOpenFlows(l.Topic, l.Since)
	v.Require(l.Bytes <= retainedMultiple*needed*l.JobBytes+l.Partitions*retainedSpare, "retention/bounded",
		"%s keeps the space of %d messages past its retention, although at most %d are needed", l.Topic, l.Bytes/l.JobBytes, needed)
	return v
}

// countMembersOfOpenFlows counts the jobs of a topic whose flow may have been unfinished at t. A single job counts as a flow.
func (h *Everyday) countMembersOfOpenFlows(topic string, t time.Duration) (n int) {
	open := map[*EverydayJob]bool{}
	for _, q := range h.Queues {
		finished := q.firstSuccesses()
		for _, run := range q.Runs {
			if _, done := finished[run.Job]; !done || run.Until >= t {
				open[run.Job.root()] = true
			}
		}
		for _, j := range h.Jobs {
			if _, done := finished[j]; !done && j.Parent != nil && h.reaches(j, q) {
				open[j.root()] = true
			}
		}
	}
	for _, j := range h.Jobs {
		if j.Topic == topic && (open[j.root()] || j.Delayed || j.Publish.End >= t) {
			n++
		}
	}
	return n
}

// ReliefTime is how soon a full disk accepts messages after the old jobs that fill it are finished. That is the rule
// retention/relief.
const ReliefTime = time.Minute
