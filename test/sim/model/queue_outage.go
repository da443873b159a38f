package model

import (
	"slices"
	"time"
)

// This file has the rule "queue/outage": an outage takes no job from a worker that keeps extending its lease, unless
// another worker has taken the job.

// reconnectGrace is how long a lease outlasts the connection of its worker.
const reconnectGrace = time.Second

// mayReclaim reports whether a worker lost the job's lease, and no other has failed, snoozed or still holds the job.
func (j *job) mayReclaim(worker string) bool {
	return j.claim != nil && j.claim.Worker == worker && j.state != StateLeased
}

// reclaim gives a job back to the worker that lost its lease. That is no new delivery: it uses no attempt, and waits
// for no backoff, rate, pause or turn. The limits on jobs in flight and on keys apply.
func (r *replay) reclaim(j *job, e Event) {
	r.require(j.mayReclaim(e.Worker), "queue/outage", j, "it was leased without an attempt to a worker that had no claim")
	r.checkInFlight(j, e)
	if j.publish.Key != "" {
		r.checkKeyLimit(j, e)
	}
	r.reclaims[e] = true
	j.state, j.lostLease = StateLeased, false
	j.lease, j.deadline = e, e.Until
}

// checkDowntime requires that the time in which no node ran does not count against a lease.
func (r *replay) checkDowntime(j *job, e Event) {
	if r.topic.Had("clock_drift", "clock_jump") { // an event may seem to follow a restart that it preceded
		return
	}
	slack, previous := r.topic.Slack, j.events[len(j.events)-2]
	for _, restart := range r.topic.Restarts {
		spansRestart := previous.At+slack < restart && restart <= e.At
		earliest := restart + min(r.Visibility, reconnectGrace)
		r.require(!spansRestart || e.At+slack >= earliest, "queue/outage", j, "its worker had no time to return after the restart at %v", restart)
	}
}

// checkOutages requires that a worker does not run a job twice at once, and loses it only for a reason.
func (r *replay) checkOutages() {
	for _, d := range r.Deliveries {
		j := r.jobs[d.Address]
		if j == nil || !d.Kept || d.Settlement == nil {
			continue
		}
		for _, again := range r.deliveries[d.Address] {
			meanwhile := again.Worker == d.Worker && again.Attempt > d.Attempt && d.At < again.At && again.At < d.Settlement.Start
			r.require(!meanwhile || d.Cancelled, "queue/outage", j, "%s started it again at %v while it was running there", d.Worker, again.At)
		}
		if d.Lost {
			r.require(r.explainsLoss(j, d), "queue/outage", j, "%s lost attempt %d, although no other worker had taken it", d.Worker, d.Attempt)
		}
	}
}

// explainsLoss reports whether the manual allows that the worker of d was refused its job.
func (r *replay) explainsLoss(j *job, d *Delivery) bool {
	const defaultInFlight = 1000
	end := d.Settlement.End + r.topic.Slack
	mayBeForgotten := r.topic.OutageBefore(end)
	placeMayBeTaken := r.KeyInFlight > 0 || min(r.MaxInFlight, r.ConsumerInFlight) < defaultInFlight
	if mayBeForgotten || placeMayBeTaken || d.Settlement.Atomic || r.applied[d.Settlement] || r.arrivedTooLate(j, d) {
		return true
	}
	return slices.ContainsFunc(j.events, func(e Event) bool {
		taken := e.Kind == Delivered && e.Worker != d.Worker && e.Attempt > d.Attempt
		ended := e.Kind == Dying || e.Kind == Dead || e.Kind == Expired || e.Kind == Cancelled
		return (taken || ended) && e.At <= end
	})
}

// arrivedTooLate reports whether the lease of d ran out before its worker could doubt it. A worker counts from the arrival,
// and doubts a lease after three quarters of the visibility timeout.
func (r *replay) arrivedTooLate(j *job, d *Delivery) bool {
	var held, tooLate bool
	var deadline time.Duration
	for _, e := range j.events {
		switch {
		case e.Kind == Delivered && e.Worker == d.Worker && e.Attempt == d.Attempt: // also a reclaim
			held, tooLate = true, false
			deadline = e.Until
		case e.Kind == Extended && held:
			deadline = e.Until
		case e.Kind == LeaseLost && held:
			held = false
			tooLate = deadline <= e.At && e.At < d.At+r.Visibility*3/4
		}
	}
	return tooLate
}
