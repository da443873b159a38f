package model

import (
	"slices"
	"time"
)

// This file states what users expect of flows, whatever the manual says. No rule knows the number of partitions or of
// queues, so what succeeds with one must succeed with any.

// checkAborted requires that nobody gets a job whose transaction was aborted, or whose publish was refused.
func (c flowCheck) checkAborted() {
	first := c.flow.First
	delivered := first.Read || len(first.Runs) > 0 || first.Letter != ""
	c.Require(c.flow.Publish.Outcome != Refused || !delivered, "flow/aborted", "job %s was delivered, although it was aborted or refused", first.Name)
}

// checkRuns requires that a job which the broker has accepted runs, unless a newer value of its key has replaced it.
func (c flowCheck) checkRuns(j *FlowJob, cancels []Call) {
	if len(j.Runs) > 0 || c.mayHaveEndedUnrun(j, slices.Concat(cancels, j.Cancels), Never) {
		return
	}
	if c.Latest && j.Key != "" {
		c.Require(c.mayBeReplaced(j), "flow/newest", "job %s never ran, although it has the newest value of %s", j.Name, j.Key)
		return
	}
	c.Require(false, "flow/never", "job %s was accepted, and never ran", j.Name)
}

// checkExpectations requires that a job with a working handler succeeds, and one with a bug after the fix and a redrive.
func (c flowCheck) checkExpectations(j *FlowJob, cancels []Call) {
	c.Require(j.Refusal == "" || c.Compacted, "flow/refused", "job %s could not end: %s", j.Name, j.Refusal)
	c.Require(!j.LeftItsQueue || c.Compacted, "flow/queue", "another queue has got the step %s", j.Name)
	c.Require(!j.ReadAsEvent, "isolation/reader", "a reader has got job %s, which is meant for one queue", j.Name)

	handlerWorks := j.Ending != Rejects && j.Ending != Fails && j.Refusal == ""
	mayDie := !handlerWorks || c.mayLoseAllLeases(j, Never) || c.DeadExpired && c.mayExpire(j, Never)
	c.Require(j.Letter == "" || mayDie, "flow/dead", "job %s has a working handler, and was dead-lettered: %s", j.Name, j.Letter)

	c.Require(!j.MayBeOutdated || c.mayBeUndecidable(j), "flow/redrive", "the redrive of job %s was rejected, although the broker can tell whether it is outdated", j.Name)

	hitBug := slices.ContainsFunc(j.Runs, func(r *FlowRun) bool { return r.HitBug })
	completed := slices.ContainsFunc(j.Runs, func(r *FlowRun) bool { return r.Ending != nil })
	mayLackParts := c.Forgets && !c.Retain
	excused := c.mayHaveEndedUnrun(j, cancels, Never) || c.mayBeReplaced(j) || mayLackParts || j.MayBeOutdated
	c.Require(!hitBug || completed || excused, "flow/redrive", "job %s did not complete after the fix and a redrive", j.Name)
}

// mayBeUndecidable reports whether a queue with latest may be unable to tell if a redriven job is outdated, because
// its original was removed or its key has moved. The queues of flows are never removed, which would be a third cause.
func (c flowCheck) mayBeUndecidable(j *FlowJob) bool {
	isChecked := c.AnyLatest && j.Key != "" && len(j.Redriven) > 0
	return isChecked && (c.Forgets || j.KeyMoved)
}

// checkStart requires that no job starts which was stored after its flow was cancelled. An earlier one may have been prefetched.
func (c flowCheck) checkStart(j *FlowJob, r *FlowRun) {
	for _, stop := range c.stops() {
		late := stop.DoneBefore(r.Stored-c.Conditions.Slack) && !c.Conditions.Had("clock_jump")
		c.Require(!late, "flow/cancel", "run %d started job %s after its flow was cancelled", r.Number, j.Name)
	}
}

// checkHandle judges an answer about the first job. With retain, the handle lasts as long as the flow.
func (c flowCheck) checkHandle(s FlowStatus) {
	first := c.flow.First
	c.Require(!s.Filtered, "filter/match", "at %v, a job of flow %s was filtered", s.End, first.Name)
	if !c.Forgets || !s.mayBeRemoved() {
		c.checkStatus(first, nil, s, "flow/status")
		return
	}
	c.Require(!c.Retain || c.mayHaveEnded(first, nil, s.End), "flow/handle", "at %v, the unfinished flow %s is %s", s.End, first.Name, s.State)
}

// mayBeRemoved reports whether the removal of a job can explain the answer.
func (s FlowStatus) mayBeRemoved() bool {
	return s.ResultLost || slices.Contains([]State{StateUnknown, StateExpired, StateSettled}, s.State)
}

// mayBeReplaced reports whether latest may have replaced a job, because a flow that is no older has its key.
func (c flowCheck) mayBeReplaced(j *FlowJob) bool {
	if !c.Latest || j.Key == "" {
		return false
	}
	if c.flow.branches() {
		return true
	}
	hasKey := func(other *FlowJob) bool { return other.Key == j.Key }
	return !j.Member && slices.ContainsFunc(c.Flows.Flows, func(other *Flow) bool {
		return other != c.flow && other.Publish.Outcome != Refused && !c.isOlder(other) && other.First.leadsTo(hasKey)
	})
}

// isOlder reports whether another flow was certainly published before this one. Partitions compare by their clocks.
func (c flowCheck) isOlder(other *Flow) bool {
	if c.flow.Publish.Outcome == Done && other.Partition == c.flow.Partition {
		return other.Publish.DoneBefore(c.flow.Publish.Start)
	}
	return other.Publish.DoneBefore(c.flow.Publish.Start-c.Conditions.Slack) && !c.Conditions.Had("clock_jump")
}

// mayHaveEndedUnrun reports whether a job can have ended by t without the help of its handler.
func (c flowCheck) mayHaveEndedUnrun(j *FlowJob, cancels []Call, t time.Duration) bool {
	return c.mayLoseAllLeases(j, t) || c.mayExpire(j, t) || anyPossible(t, cancels)
}

func (c flowCheck) mayLoseAllLeases(j *FlowJob, t time.Duration) bool {
	hadFault := c.Conditions.FirstFault != Never && !c.Conditions.Calm(t)
	return hadFault && slices.Max(c.attemptLimits(j)) > 0
}

func (c flowCheck) mayExpire(j *FlowJob, t time.Duration) bool {
	return j.MayExpire || c.TTL || c.RemovesJobs || anyPossible(t, c.Purges)
}

// attemptLimits returns the limits that may have applied to a job; 0 = none.
func (c flowCheck) attemptLimits(j *FlowJob) []int {
	if j.MaxAttempts == 0 {
		return c.MaxAttempts
	}
	limits := []int{j.MaxAttempts}
	if c.NoGaps {
		limits = append(limits, 0)
	}
	for _, ofQueue := range c.MaxAttempts {
		if ofQueue != 0 && ofQueue < j.MaxAttempts { // a job does not raise it, and none asks for more than the default
			limits = append(limits, ofQueue)
		}
	}
	return limits
}

// mayHaveDied reports whether a bug or a refusal can have made the job a dead letter by t.
func (j *FlowJob) mayHaveDied(t time.Duration) bool {
	return j.Refusal != "" || slices.ContainsFunc(j.Runs, func(r *FlowRun) bool { return r.HitBug && r.Start <= t })
}

// mayBeRedrivenTwice reports whether a redrive of one letter was interrupted and repeated, which may run its job twice.
func (j *FlowJob) mayBeRedrivenTwice() bool {
	letters := slices.Sorted(slices.Values(j.Redriven))
	return len(slices.Compact(letters)) < len(j.Redriven)
}

func (f *Flow) wasRedriven() bool {
	return f.First.leadsTo(func(j *FlowJob) bool { return len(j.Redriven) > 0 })
}

// leadsTo reports whether the job, or any that follows from it, has a property.
func (j *FlowJob) leadsTo(has func(*FlowJob) bool) bool {
	if has(j) || j.Next != nil && j.Next.leadsTo(has) || j.Also != nil && j.Also.leadsTo(has) {
		return true
	}
	return slices.ContainsFunc(j.Parts, func(part *FlowJob) bool { return part.leadsTo(has) })
}
