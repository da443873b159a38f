package model

import "time"

// OtherEvent is a message between the jobs of flows, which the filter of their queue may not want.
type OtherEvent struct {
	Job       *FlowJob
	Events    []string      // the values of the filter's header
	Published time.Duration // before the request
	Waited    *FlowStatus   // the answer of a wait; nil = none
}

// checkOtherEvent requires that an unwanted message never runs, and that a wait for it says why.
func (h *Flows) checkOtherEvent(v *Verdict, e *OtherEvent) {
	name := e.Job.Name
	for _, r := range e.Job.Runs {
		mayTake, _ := h.Filters.verdicts(e.Events, Period{e.Published, r.Start}, h.Conditions)
		v.Require(mayTake, "filter/other", "job %s ran, although %q does not match", name, e.Events)
	}
	s := e.Waited
	if s == nil || h.mayHaveLostData() { // another job may have taken the offset
		return
	}
	mayTake, mayFilter := h.Filters.verdicts(e.Events, Period{e.Published, s.End}, h.Conditions)
	if s.Filtered {
		v.Require(mayFilter, "filter/match", "job %s was filtered, although %q matches", name, e.Events)
		v.Require(s.State == StateSettled && s.Attempts == 0, "filter/status", "the filtered job %s is %s after %d attempts", name, s.State, s.Attempts)
		return
	}
	mayBeGone := h.Forgets && s.mayBeRemoved()
	v.Require(mayTake || mayBeGone, "filter/status", "job %s does not match with %q, but is %s and not filtered", name, e.Events, s.State)
}
