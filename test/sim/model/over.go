package model

import "slices"

// This file states that nothing starts which is known to be over.

// checkNotLate requires that a worker starts no attempt after its lease has run out and the job has been leased again.
// An outage can end a lease earlier than its worker was told.
func (r *replay) checkNotLate(j *job, d *Delivery) {
	slack := r.topic.Slack
	var own, later *Event
	for i := range j.events {
		switch e := &j.events[i]; {
		case e.Kind != Delivered || e.At > d.At+slack:
		case e.Worker == d.Worker && e.Attempt == d.Attempt:
			own, later = e, nil
		case later == nil && e.Attempt > d.Attempt:
			later = e
		}
	}
	late := own != nil && later != nil && max(own.Until, later.At)+slack < d.At
	r.require(!late || r.topic.OutageBefore(d.At), "queue/late", j, "%s started attempt %d at %v, after its lease had ended", d.Worker, d.Attempt, d.At)
}

// cancelsDeadJob reports whether a is a cancellation that may have found its job dead. That leaves no event in the trace.
func (r *replay) cancelsDeadJob(a *Action) bool {
	return a.Kind == Cancel && slices.ContainsFunc(slices.Concat(r.partitions...), func(j *job) bool {
		return j.Number == a.Number && j.state == StateDead
	})
}

// mayBeCancelledDead reports whether j is dead, and a cancellation of it began before a status was returned.
func (r *replay) mayBeCancelledDead(j *job, s Status) bool {
	return j.state == StateDead && slices.ContainsFunc(r.Actions, func(a *Action) bool {
		return a.Kind == Cancel && a.Number == j.Number && a.Start <= s.End
	})
}

// stops returns the cancellations after which no job of this branch may start or complete. The broker does not recognize
// the copy of a first job, so a redrive that is under way can still store one.
func (c flowCheck) stops() []Call {
	if c.unreachable {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(c.flow.Stopped), func(stop Call) bool {
		underWay := func(redrive Call) bool { return redrive.Start <= stop.End && !redrive.DoneBefore(stop.Start) }
		return len(c.flow.First.Redriven) > 0 && slices.ContainsFunc(c.Redrives, underWay)
	})
}

// checkAlso judges the additional successor of a job by the rules of any other. A cancellation finds its steps through
// their parents, so it can miss them once those are removed.
func (c flowCheck) checkAlso(j *FlowJob, cancels []Call) {
	if j.Also == nil {
		return
	}
	c.unreachable = c.Forgets
	c.checkCreation(j, j.Also, cancels)
	c.checkJob(j.Also, cancels)
}

// branches reports whether the flow has additional successors, which can replace its other jobs under latest.
func (f *Flow) branches() bool {
	return f.First.leadsTo(func(j *FlowJob) bool { return j.Also != nil })
}
