package model

import (
	"slices"
	"time"
)

// This file states what users expect of a filter. A filtered message is left out of replay.partitions, so the other
// rules require that it holds no key, replaces no job and takes no turn.

// filteredWithin is how long a partition may wait for a match before it records the messages that it has filtered.
const filteredWithin = time.Second

// ownTrace returns a queue's trace without the verdicts of its filter on jobs that were redriven to another queue, or
// cancelled while they were delayed. It skips those in any case, and does not count them as filtered.
func (t *JobTopic) ownTrace(q *Queue) []Event {
	foreign := map[Address]bool{}
	for _, m := range t.Stored {
		foreign[m.Address] = m.OnlyFor != "" && m.OnlyFor != q.Name || slices.Contains(m.CancelledIn, q.Name)
	}
	return slices.DeleteFunc(q.Trace, func(e Event) bool { return e.Kind == Filtered && foreign[e.Address] })
}

// filteredInTrace returns the messages that a queue has filtered.
func filteredInTrace(trace []Event) map[Address]bool {
	filtered := map[Address]bool{}
	for _, e := range trace {
		if e.Kind == Filtered {
			filtered[e.Address] = true
		}
	}
	return filtered
}

// checkVerdict judges the first event of a message, which shows whether the queue has taken it.
func (r *replay) checkVerdict(j *job, e Event) {
	if r.checkRedriveVerdict(j, e) {
		return
	}
	examined := Period{From: j.publish.Start, Until: e.At}
	if r.topic.Calm(j.At) { // a delayed or redriven job arrives long after its publish
		examined.From = max(examined.From, j.At-r.topic.Slack)
	}
	mayTake, mayFilter := r.Filters.verdicts(j.publish.Events, examined, r.topic.Conditions)
	if e.Kind == Filtered {
		r.require(mayFilter, "filter/match", j, "it was filtered, although %q matches", j.publish.Events)
	} else {
		r.require(mayTake, "filter/other", j, "it entered the queue, although %q does not match", j.publish.Events)
	}
}

// checkFiltered requires that a filtered message has used no lease, and therefore no rate and no attempt.
func (r *replay) checkFiltered() {
	for _, j := range r.filtered {
		r.require(len(j.events) == 1, "filter/unused", j, "it was a job before it was filtered")
		for _, d := range r.deliveries[j.Address] {
			// A failure can lose a verdict together with its lease, and the filter may have changed since.
			mayTake, _ := r.Filters.verdicts(j.publish.Events, Period{j.publish.Start, d.At}, r.topic.Conditions)
			r.require(mayTake && !r.topic.Calm(d.At), "filter/other", j, "%s got it at %v", d.Worker, d.At)
		}
	}
}

// checkBacklog requires that the backlog of a filtered queue has all of its unfinished matches, and nothing else.
func (r *replay) checkBacklog(d Diagnosis) {
	margin := r.topic.Slack + timerResolution
	least, most := 0, 0
	for _, j := range slices.Concat(r.partitions...) {
		if j.At <= d.End+margin && j.endedAt+margin >= d.Start {
			most++
		}
		if r.entry(j).End+margin+visibleWithin < d.Start && j.endedAt > d.End+margin {
			least++
		}
	}
	backlog := d.Account.Unsettled
	r.verdict.Require(least <= backlog && backlog <= most, "filter/backlog",
		"queue %s has a backlog of %d at %v, but %d to %d matches were unfinished", r.Name, backlog, d.End, least, most)
}

// entry returns when a job entered the queue. One that did not match at first enters if the filter changes soon enough.
func (r *replay) entry(j *job) Call {
	entry := happened(j.At)
	if !r.Filters.Ever() {
		return entry
	}
	stored := Period{j.At - r.topic.Slack, j.At}
	if _, mayFilter := r.Filters.verdicts(j.publish.Events, stored, r.topic.Conditions); mayFilter {
		entry.End += filteredWithin
	}
	return entry
}
