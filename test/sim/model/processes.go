package model

import (
	"slices"
	"time"
)

// This file has the rules for clusters of real processes, whose histories have neither exact times nor a trace.

// RealFaults are the conditions of such a run: faults from the start, and no bound on the times that brokers record.
func RealFaults() Conditions { return Conditions{Slack: Never} }

// MaxPause is how long a busy partition may go without an acknowledgement, a delivery or a transaction while a healthy
// majority exists.
const MaxPause = 8 * time.Second

// MaskedFault is one fault that leaves a healthy majority. Its period includes the recovery.
type MaskedFault struct {
	Period
	Name string
}

// CheckPauses requires that an activity never paused for longer than MaxPause during the fault. It gets the sorted times
// at which the activity completed an operation.
func (f MaskedFault) CheckPauses(completed []time.Duration) (v Verdict) {
	first, _ := slices.BinarySearch(completed, f.From)
	end, _ := slices.BinarySearch(completed, f.Until)
	last := f.From
	for _, t := range append(slices.Clone(completed[first:end]), f.Until) {
		v.Require(t-last <= MaxPause, "availability/pause", "nothing for %v from %v on, after %s at %v", t-last, last, f.Name, f.From)
		last = t
	}
	return v
}

// CheckSameValues compares what two replicas or readers have of a partition, by offset.
func CheckSameValues(got, want []string) (v Verdict) {
	for offset := range min(len(got), len(want)) {
		v.Require(got[offset] == want[offset], "replicas/messages", "offset %d has %q instead of %q", offset, got[offset], want[offset])
	}
	v.Require(len(got) == len(want), "replicas/messages", "it ends at %d instead of %d", len(got), len(want))
	return v
}

// CheckDrained is Check for a group that has read the whole topic.
func (g *Group) CheckDrained() Verdict {
	v := g.Check()
	processed := map[uint32]uint64{}
	for _, b := range g.Batches {
		processed[b.Partition] = max(processed[b.Partition], b.end())
	}
	for _, partition := range g.Log.partitions() {
		end := uint64(len(g.Log[partition]))
		v.Require(processed[partition] >= end, "group/progress", "the group stopped at offset %d of partition %d, which ends at %d", processed[partition], partition, end)
	}
	return v
}

// DrainedQueue is what the clients saw of a queue that is now empty. Only workers ended its jobs, and attempts had no
// limit.
type DrainedQueue struct {
	// Without LeaseCommitted, a deposed leader may deliver an acked job, but cannot accept a settlement for it.
	LeaseCommitted bool
	Deliveries     []*Delivery // each has a Settlement
	Counts         Counts

	Log     Log
	Letters Log // the entries have the numbers of their jobs
	Outputs Log // likewise; the ack of a job has stored one in each partition that is listed
}

// Check returns the rules that the history breaks.
func (q *DrainedQueue) Check() (v Verdict) {
	deliveries := map[Address][]*Delivery{}
	for _, d := range q.Deliveries {
		deliveries[d.Address] = append(deliveries[d.Address], d)
		stored := q.Log.has(Entry{Address: d.Address, Number: d.Number, Intact: d.Intact})
		v.Require(stored, "queue/message", "a worker got a message at %v that the topic does not have", d.Address)
	}
	var dead, acked []int
	for _, partition := range q.Log.partitions() {
		for _, e := range q.Log[partition] {
			if q.checkJob(&v, e.Address, deliveries[e.Address]) {
				dead = append(dead, e.Number)
			} else {
				acked = append(acked, e.Number)
			}
		}
	}
	var letters []Entry
	for _, partition := range q.Letters.partitions() {
		letters = append(letters, q.Letters[partition]...)
	}
	requireEachOnce(&v, "queue/dead-letter", letters, dead)
	for _, partition := range q.Outputs.partitions() {
		requireEachOnce(&v, "transaction/once", q.Outputs[partition], acked)
	}
	want := Counts{Accepted: len(acked) + len(dead), Acked: len(acked), Dead: len(dead)}
	v.Require(q.Counts == want, "queue/counts", "the queue counts %+v instead of %+v", q.Counts, want)
	return v
}

// checkJob requires that workers tried to end a job, and that at most one succeeded. It reports whether they rejected it.
func (q *DrainedQueue) checkJob(v *Verdict, job Address, deliveries []*Delivery) (dead bool) {
	var final *Delivery
	tried := map[EventKind]bool{}
	for _, d := range deliveries {
		tried[d.Settlement.Kind] = true
		if d.Settlement.Outcome == Done && d.Settlement.Kind != Nacked {
			v.Require(final == nil, "queue/ended", "attempt %d ended %v for the second time", d.Attempt, job)
			final = d
		}
	}
	for _, d := range deliveries {
		afterItsEnd := final != nil && d.Attempt > final.Attempt
		v.Require(!afterItsEnd || !q.LeaseCommitted, "queue/lease", "attempt %d of %v came after the one that ended it", d.Attempt, job)
	}
	v.Require(tried[Acked] || tried[Dying], "queue/progress", "no worker ended %v in %d deliveries", job, len(deliveries))
	return tried[Dying]
}

// requireEachOnce requires that the entries are one copy of each of the jobs, and nothing else.
func requireEachOnce(v *Verdict, rule Rule, entries []Entry, jobs []int) {
	missing := map[int]bool{}
	for _, number := range jobs {
		missing[number] = true
	}
	for _, e := range entries {
		v.Require(e.Intact && missing[e.Number], rule, "the copy of job %d at %v should not exist", e.Number, e.Address)
		delete(missing, e.Number)
	}
	for _, number := range jobs {
		v.Require(!missing[number], rule, "job %d has no copy", number)
	}
}
