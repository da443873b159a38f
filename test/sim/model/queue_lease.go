package model

import (
	"slices"
	"time"
)

// maxQuietPeriods is how many quiet periods a key waits at most.
const maxQuietPeriods = 10

// pauseDelay is how long after an election a partition may apply a pause that it has missed.
const pauseDelay = 10 * time.Second

// checkLease decides whether the queue may lease j now. It is called before the lease changes the job.
func (r *replay) checkLease(j *job, e Event) {
	slack := r.topic.Slack
	r.require(j.state != StateLeased, "queue/lease", j, "it was leased already")
	r.require(!r.exhausted(j), "queue/attempts", j, "it had no attempt left")
	r.require(e.Attempt == j.attempts+1, "queue/attempts", j, "this is attempt %d", j.attempts+1)
	r.require(j.state != StateRetrying || e.At+slack >= j.readyAt, "queue/backoff", j, "it had to wait until %v", j.readyAt)
	// A node that cannot confirm its clock lets nothing expire.
	r.require(e.At <= j.latestExpiry()+slack || !r.topic.Healthy(e.At), "queue/ttl", j, "it had expired at %v", j.latestExpiry())
	// The trace has the time at which the lease's record was appended, which can wait for a follower during an outage.
	excess := e.Until - e.At - r.Visibility
	recordWaited := excess < 0 && !r.topic.Healthy(e.At)
	r.require(excess.Abs() <= slack || recordWaited, "queue/visibility", j, "its lease lasts %v instead of %v", e.Until-e.At, r.Visibility)
	for _, p := range r.Pauses {
		paused := p.From+slack < e.At && e.At+slack < p.Until
		mayNotKnow := !r.topic.Healthy(p.From) && r.topic.outagesBetween(e.At-recoveryTime-pauseDelay, e.At+slack) > 0
		r.require(!paused || mayNotKnow, "queue/pause", j, "the queue was paused from %v to %v", p.From, p.Until)
	}
	r.checkInFlight(j, e)
	r.checkLastAttempt(j, e)
	r.checkPriority(j, e)
	r.checkFreedKeys(j, e)
	if j.publish.Key == "" {
		return
	}
	r.checkKeyLimit(j, e)
	if r.Latest {
		r.checkNotReplaced(j, e)
		r.checkQuiet(j, e)
	}
}

func (r *replay) checkInFlight(j *job, e Event) {
	all, ofWorker := 1, 1
	for _, other := range r.partitions[j.Partition] {
		if other.state != StateLeased {
			continue
		}
		all++
		if other.lease.Worker == e.Worker {
			ofWorker++
		}
	}
	r.require(all <= r.MaxInFlight, "queue/in-flight", j, "%d jobs of its partition are leased", all)
	// A worker that reconnects can count as a new consumer.
	r.require(ofWorker <= r.ConsumerInFlight || !r.topic.Calm(e.At), "queue/in-flight", j, "its worker holds %d jobs of the partition", ofWorker)
}

// checkLastAttempt requires that a retry on its last attempt comes alone, and that it shares no worker with another job
// if both may have killed their last one.
func (r *replay) checkLastAttempt(j *job, e Event) {
	for _, other := range r.partitions[j.Partition] {
		if other.state != StateLeased || other.lease.Worker != e.Worker {
			continue
		}
		eitherIsLast := r.MaxAttempts > 1 && max(e.Attempt, other.attempts) == r.MaxAttempts
		r.require(!eitherIsLast || other.lease.Sequence != e.Sequence, "queue/last-attempt", j, "it was leased together with %v", other)
		// A new leader may not know how the earlier attempts ended.
		bothSuspect := j.lostLease && other.lostLease && !r.topic.OutageBefore(e.At)
		r.require(!eitherIsLast || !bothSuspect, "queue/last-attempt", j, "its worker holds %v, which also lost its last lease", other)
	}
}

// visibleBefore reports whether the queue certainly had the job before t.
func (r *replay) visibleBefore(j *job, t time.Duration) bool {
	if entry := r.entry(j); entry.End > entry.Start && entry.End+r.topic.Slack >= t {
		return false
	}
	if j.Redriven || j.publish.Due != 0 { // no client was told when
		return r.topic.Calm(t) && j.At+r.topic.Slack+timerResolution < t
	}
	return j.publish.DoneBefore(t - r.topic.Slack)
}

// awaitsFirstLease reports whether a job is certainly waiting for its first delivery at t.
func (r *replay) awaitsFirstLease(j *job, t time.Duration) bool {
	return !j.started && j.state == StateReady && t+r.topic.Slack < j.earliestExpiry() && r.visibleBefore(j, t)
}

// askedAt returns the earliest time at which a worker may have chosen the priority of a lease. A request that the network
// holds up still gets the priority that it asked for.
func (r *replay) askedAt(e Event) time.Duration {
	asked := e.At
	for _, held := range r.HeldRequests {
		if held.Worker == e.Worker && (e.At-held.Until).Abs() <= r.topic.Slack {
			asked = min(asked, held.From)
		}
	}
	return asked
}

// checkPriority requires that no job of the partition had to go first.
func (r *replay) checkPriority(j *job, e Event) {
	if r.suspended(e.At, e.At, SuspendedPriorities) {
		return
	}
	keysCanWait := r.keysCanWait()
	// A job of a higher priority may be unread behind jobs that wait for their keys.
	strict := r.StrictPriorities && !r.suspended(e.At, e.At, SuspendedIndependentKeys, SuspendedLatest)
	asked := r.askedAt(e)
	for _, other := range r.partitions[j.Partition] {
		sameKey := other.publish.Key == j.publish.Key
		if other == j || !r.awaitsFirstLease(other, e.At) || keysCanWait && other.publish.Key != "" && !sameKey {
			continue
		}
		earlier := other.publish.Priority == j.publish.Priority && other.Offset < j.Offset
		r.require(!earlier || r.Fair && !sameKey, "queue/order", j, "it overtook %v", other)
		higher := other.publish.Priority < j.publish.Priority
		// A worker chooses a priority before it asks, and so can miss a job whose key has just become free.
		if higher && strict && r.visibleBefore(other, asked) {
			justFreed := keysCanWait && r.keyChangedSince(other, j, asked-r.topic.Slack)
			mayBeAtRate := r.KeyRatePerSecond > 0 && other.publish.Key != "" // its wait ends without an event
			r.require(justFreed || mayBeAtRate, "queue/priority", j, "it overtook %v", other)
		}
	}
}

// checkFreedKeys requires that j overtakes no job whose key has only jobs in backoff, if those free their keys.
func (r *replay) checkFreedKeys(j *job, e Event) {
	inOffsetOrder := !r.Fair && r.KeyRatePerSecond == 0
	if !r.BackoffFreesKey || !inOffsetOrder || r.suspended(e.At, e.At, SuspendedPriorities, SuspendedIndependentKeys) {
		return
	}
	holdsKey := func(other *job) bool { return other.state == StateLeased || other.state == StateDying }
	for _, other := range r.partitions[j.Partition] {
		earlier := other.publish.Priority == j.publish.Priority && other.Offset < j.Offset
		if earlier && other.publish.Key != "" && r.awaitsFirstLease(other, e.At) && r.topic.Calm(e.At) {
			// A job that is kept from a worker that it may kill holds its key meanwhile.
			mayBePostponed := slices.ContainsFunc(r.sameKey(other), func(o *job) bool { return o.lostLease || o.attempts+1 == r.MaxAttempts && o.started })
			r.require(mayBePostponed || slices.ContainsFunc(r.sameKey(other), holdsKey), "queue/backoff-frees-key", j, "it overtook %v, whose key was free", other)
		}
	}
}

// keyChangedSince reports whether a job with the key of j has had an event, or reached the end of a delay, since t. The
// last event of leasing, which is being checked, does not count.
func (r *replay) keyChangedSince(j, leasing *job, t time.Duration) bool {
	return slices.ContainsFunc(r.sameKey(j), func(other *job) bool {
		events := other.events
		if other == leasing {
			events = events[:len(events)-1]
		}
		return other.readyAt >= t || len(events) > 0 && events[len(events)-1].At >= t
	})
}

// sameKey returns the jobs of the partition that have the key of j, including j.
func (r *replay) sameKey(j *job) (jobs []*job) {
	for _, other := range r.partitions[j.Partition] {
		if other.publish.Key == j.publish.Key {
			jobs = append(jobs, other)
		}
	}
	return jobs
}

func (r *replay) checkKeyLimit(j *job, e Event) {
	if r.KeyInFlight == 0 {
		return
	}
	held := 1
	for _, other := range r.sameKey(j) {
		mayHaveExpired := e.At+r.topic.Slack >= other.earliestExpiry()
		backingOff := other.state == StateRetrying && e.At+r.topic.Slack < other.readyAt && !mayHaveExpired
		if other != j && (other.state == StateLeased || backingOff && !r.BackoffFreesKey) {
			held++
		}
		unfinished := !other.state.Ended() && other.state != StateDying && !mayHaveExpired
		earlier := other.publish.Priority == j.publish.Priority && other.Offset < j.Offset
		r.require(!r.Ordered || !earlier || !unfinished, "queue/ordered", j, "it overtook %v, which is %s", other, other.state)
	}
	r.require(held <= r.KeyInFlight, "queue/key-in-flight", j, "%d jobs of its key are leased or retrying", held)
}

// replaces reports whether a job replaces another of its key that is ready.
func replaces(newer, older *job) bool {
	if newer.publish.Type != older.publish.Type {
		return false
	}
	return !newer.Redriven && newer.Offset > older.Offset && newer.Sequence >= older.Sequence
}

// replacesOriginal reports whether a job that precedes a redriven one was newer than the job that died.
func (r *replay) replacesOriginal(newer, redriven *job) bool {
	original := r.originals[redriven.Number]
	return redriven.Redriven && original != nil && newer.Offset < redriven.Offset && replaces(newer, original)
}

// checkNotReplaced requires that no newer job of the key arrived while j was ready, or before it was redriven.
func (r *replay) checkNotReplaced(j *job, e Event) {
	for _, other := range r.sameKey(j) {
		broughtBack := !j.started && r.replacesOriginal(other, j) && !r.suspended(e.At, e.At, SuspendedLatest)
		r.require(!broughtBack, "queue/latest-redrive", j, "its original was replaced by %v, which is %s", other, other.state)
		// A job that has run may be retried after a newer one has started or ended.
		metWhileReady := !j.started || r.awaitsFirstLease(other, e.At)
		replaced := replaces(other, j) && metWhileReady && r.visibleBefore(other, e.At)
		replaced = replaced && !r.suspended(other.At, e.At, SuspendedLatest)
		r.require(!replaced, "queue/latest", j, "it was replaced by %v, which is %s", other, other.state)
	}
}

// checkReplacement decides whether the queue may replace j with the job that the event names.
func (r *replay) checkReplacement(j *job, e Event) {
	newer := r.jobs[Address{j.Partition, j.supersededBy}]
	sameKey := newer != nil && newer.publish.Key == j.publish.Key && j.publish.Key != ""
	r.require(r.Latest && sameKey && (replaces(newer, j) || r.replacesOriginal(newer, j)), "queue/latest", j, "it cannot be replaced by %v", newer)
	r.require(!slices.Contains(r.filtered, newer), "filter/unused", j, "it was replaced by %v, which was filtered", newer)
	waiting := j.state == StateReady || j.state == StateRetrying
	r.require(waiting, "queue/latest", j, "it was replaced while it was %s", j.state)
}

// checkQuiet requires that the key has had no new job for the quiet period, or has waited for the longest time allowed.
func (r *replay) checkQuiet(j *job, e Event) {
	inOffsetOrder := r.KeyInFlight == 1 && r.suspended(e.At, e.At, SuspendedPriorities)
	if r.Quiet == 0 || j.started || inOffsetOrder {
		return
	}
	// The key has waited since the first of the jobs whose lives overlap, up to this one.
	since := j.At
	jobs := r.sameKey(j)
	for i := len(jobs) - 1; i >= 0; i-- {
		if other := jobs[i]; !other.state.Ended() || other.endedAt+r.topic.Slack >= since {
			since = min(since, other.At)
		}
	}
	due := min(j.At+r.Quiet, since+maxQuietPeriods*r.Quiet)
	r.require(e.At+r.topic.Slack >= due, "queue/quiet", j, "it had to wait until %v", due)
}
