package model

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// A worker snoozes a job whose settlement a limit refuses.
const (
	limitReason       = "a limit refused the settlement"
	longestLimitDelay = 5 * time.Minute
)

// job is a message in one queue.
type job struct {
	*Message
	publish *Publish

	state        State
	attempts     int           // that count
	started      bool          // it was leased at least once
	lease        Event         // the last delivery
	lostLease    bool          // that is how its previous delivery ended
	claim        *Event        // the lease that it lost last, if its worker may still reclaim it
	deadline     time.Duration // of that lease
	readyAt      time.Duration // the end of its backoff or snooze
	endedAt      time.Duration
	result       string
	hasOutput    bool // its ack was a transaction
	letterPurged bool // a purge ended its wait for a dead letter, which may have been written
	ackedLate    bool // its delivery had ended as a lost lease before the ack
	supersededBy uint64
	events       []Event
}

// replay follows the trace of a queue step by step.
type replay struct {
	*Queue
	topic   *JobTopic
	verdict *Verdict

	jobs       map[Address]*job
	originals  map[int]*job // by number
	partitions [][]*job     // by offset, without the filtered and skipped ones
	filtered   []*job
	skipped    []*job // they were cancelled while they were delayed
	deliveries map[Address][]*Delivery
	applied    map[*Settlement]bool // found in the trace
	effects    map[actionTarget]bool
	reclaims   map[Event]bool // the deliveries that gave a job back to its worker
}

// actionTarget is an action that the trace shows for a job.
type actionTarget struct {
	kind   ActionKind
	number int
}

func newReplay(t *JobTopic, q *Queue, v *Verdict) *replay {
	r := &replay{Queue: q, topic: t, verdict: v, jobs: map[Address]*job{}, originals: map[int]*job{},
		deliveries: map[Address][]*Delivery{}, applied: map[*Settlement]bool{}, effects: map[actionTarget]bool{}, reclaims: map[Event]bool{}}
	filtered := filteredInTrace(q.Trace)
	for _, m := range t.Stored {
		j := &job{Message: m, publish: t.Publishes[m.Number], state: StateReady}
		if m.OnlyFor != "" && m.OnlyFor != q.Name {
			j.state = StateAcked
		}
		if !m.Redriven {
			r.originals[m.Number] = j
		}
		for len(r.partitions) <= int(m.Partition) {
			r.partitions = append(r.partitions, nil)
		}
		switch {
		case slices.Contains(m.CancelledIn, q.Name):
			cancellation := Event{At: m.At}
			r.requireAction(j, cancellation, Cancel)
			j.end(StateCancelled, cancellation)
			r.skipped = append(r.skipped, j)
		case filtered[m.Address]:
			r.filtered = append(r.filtered, j)
		default:
			r.partitions[m.Partition] = append(r.partitions[m.Partition], j)
		}
		r.jobs[m.Address] = j
	}
	for _, d := range q.Deliveries {
		r.deliveries[d.Address] = append(r.deliveries[d.Address], d)
	}
	return r
}

// require adds a violation about a job, with its trace so far.
func (r *replay) require(holds bool, rule Rule, j *job, format string, args ...any) {
	if holds {
		return
	}
	text := fmt.Sprintf(format, args...)
	text = fmt.Sprintf("queue %s, %v: %s", r.Name, j, text)
	for _, e := range j.events {
		text += "\n\t" + e.String()
	}
	r.verdict.Require(false, rule, "%s", text)
}

// String describes the job.
func (j *job) String() string {
	return fmt.Sprintf("job %d at %v (key %q, priority %d, stored at %v)", j.Number, j.Address, j.publish.Key, j.publish.Priority, j.At)
}

// run applies the events in the broker's order, until one is not allowed.
func (r *replay) run() {
	events := slices.Clone(r.Trace)
	for _, e := range events {
		if r.jobs[e.Address] == nil {
			r.verdict.Require(false, "queue/trace", "queue %s has an event for %v, which is not stored: %v", r.Name, e.Address, e)
			return
		}
	}
	// What was decided together counts in the order that the rules ask for.
	slices.SortStableFunc(events, func(a, b Event) int {
		priority := cmp.Compare(r.jobs[a.Address].publish.Priority, r.jobs[b.Address].publish.Priority)
		return cmp.Or(cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Sequence, b.Sequence), priority, cmp.Compare(a.Offset, b.Offset))
	})
	for _, e := range events {
		j := r.jobs[e.Address]
		j.events = append(j.events, e)
		r.require(!j.state.Ended(), "queue/ended", j, "it was %s already", j.state)
		if len(j.events) == 1 {
			r.checkVerdict(j, e)
		}
		r.apply(j, e)
		if r.verdict.Failed() {
			return
		}
	}
}

func (r *replay) apply(j *job, e Event) {
	if j.state == StateDying && e.Kind != Dead {
		r.require(false, "queue/ended", j, "it was waiting for its dead letter")
	}
	if e.Kind != Delivered && e.Kind != Extended {
		j.lostLease = e.Kind == LeaseLost
	}
	switch e.Kind {
	case Delivered:
		if e.Attempt == j.attempts {
			r.reclaim(j, e)
			return
		}
		r.checkLease(j, e)
		j.state, j.started = StateLeased, true
		j.attempts++
		j.lease, j.deadline = e, e.Until
	case Extended:
		r.require(j.state == StateLeased, "queue/lease", j, "it was not leased")
		j.deadline = e.Until
	case Acked:
		if j.claim != nil && j.state != StateLeased { // an ack reclaims a job without a new lease
			j.state, j.lease, j.ackedLate = StateLeased, *j.claim, true
		}
		text := strings.TrimPrefix(strings.TrimPrefix(e.Reason, "no "), "result: ")
		if s := r.settlementOf(j, Acked, text); s != nil && !s.NoResult {
			j.result, j.hasOutput = s.Text, s.Atomic
		}
		j.end(StateAcked, e)
	case Nacked:
		j.claim = nil
		r.nack(j, e)
	case LeaseLost:
		j.claim = new(j.lease)
		r.checkDowntime(j, e)
		r.checkLeaseLoss(j, e)
		r.retry(j, e, j.lease.At+r.backoff(j.attempts, r.JitterPercent), r.backoff(j.attempts, 0))
	case Snoozed:
		j.claim = nil
		if strings.HasPrefix(e.Reason, limitReason) && r.topic.Had("disk_full") { // the client does that by itself
			j.attempts--
			r.retry(j, e, e.At, longestLimitDelay)
		} else if s := r.settlementOf(j, Snoozed, e.Reason); s != nil {
			j.attempts--
			r.retry(j, e, s.Start+s.Delay, s.Delay)
		}
	case Released:
		r.release(j, e)
	case Dying, Dead:
		r.die(j, e)
	case Expired:
		r.expire(j, e)
	case Cancelled:
		r.requireAction(j, e, Cancel)
		j.end(StateCancelled, e)
	case Filtered:
		j.end(StateSettled, e)
	}
}

func (j *job) end(state State, e Event) { j.state, j.endedAt = state, e.At }

// settlementOf returns the request of the job's worker that explains an event. Without one it returns nil.
func (r *replay) settlementOf(j *job, kind EventKind, text string) *Settlement {
	r.require(j.state == StateLeased, "queue/lease", j, "it was settled while it was %s", j.state)
	s := r.findSettlement(j, kind, text)
	r.require(s != nil, "queue/settlement", j, "the holder of the lease did not ask for that")
	return s
}

func (r *replay) findSettlement(j *job, kind EventKind, text string) (found *Settlement) {
	for _, d := range r.deliveries[j.Address] {
		s := d.Settlement
		sameLease := d.Worker == j.lease.Worker && d.Attempt == j.attempts
		matches := sameLease && s != nil && s.Kind == kind && s.Text == text && s.Outcome != Refused && !r.applied[s]
		if matches && (found == nil || found.Outcome != Done && s.Outcome == Done) {
			found = s
		}
	}
	if found != nil {
		r.applied[found] = true
	}
	return found
}

// backoff returns the delay after a failed attempt, less a percentage.
func (r *replay) backoff(attempt, lessPercent int) time.Duration {
	delay := r.BackoffMin
	for n := 1; n < attempt && delay < r.BackoffMax; n++ {
		delay *= 2
	}
	return min(delay, r.BackoffMax) * time.Duration(100-lessPercent) / 100
}

func (r *replay) nack(j *job, e Event) {
	if e.Reason == reasonLeaseLost {
		r.overrun(j, e)
		return
	}
	s := r.settlementOf(j, Nacked, e.Reason)
	switch {
	case s == nil:
	case s.Delay > 0:
		r.retry(j, e, s.Start+s.Delay, s.Delay)
	default:
		r.retry(j, e, s.Start+r.backoff(j.attempts, r.JitterPercent), r.backoff(j.attempts, 0))
	}
}

// reasonLeaseLost is the error of an attempt that outlasted its lease.
const reasonLeaseLost = "lease lost"

// overrun covers the nack that a client sends by itself when a job's time is over, but the lease continues for other
// jobs. A client that extends its jobs stops doing so only after a settlement has failed.
func (r *replay) overrun(j *job, e Event) {
	r.require(j.state == StateLeased, "queue/lease", j, "it was settled while it was %s", j.state)
	notExtended := slices.ContainsFunc(r.deliveries[j.Address], func(d *Delivery) bool {
		s := d.Settlement
		sameLease := d.Worker == j.lease.Worker && d.Attempt == j.attempts
		settlementFailed := s != nil && s.Outcome != Done && s.Start <= e.At+r.topic.Slack
		return sameLease && (!d.Kept || settlementFailed)
	})
	r.require(notExtended, "queue/settlement", j, "its client failed it instead of extending it")
	earliest := j.lease.At
	if r.topic.Calm(e.At) {
		earliest += r.Visibility
	}
	r.require(e.At+r.topic.Slack >= earliest, "queue/visibility", j, "its client failed it before %v", earliest)
	r.retry(j, e, earliest+r.backoff(j.attempts, r.JitterPercent), r.backoff(j.attempts, 0))
}

// retry makes a job wait until the time that the event names, which must be within the given bounds.
func (r *replay) retry(j *job, e Event, earliest, longest time.Duration) {
	r.require(!r.exhausted(j), "queue/attempts", j, "it is retried after its last attempt")
	j.state, j.readyAt = StateRetrying, max(e.Until, e.At)
	slack := r.topic.Slack
	r.require(j.readyAt+slack >= earliest, "queue/backoff", j, "it must wait until %v", earliest)
	r.require(j.readyAt <= e.At+longest+slack+timerResolution, "queue/backoff", j, "it must not wait longer than %v", longest)
}

func (r *replay) exhausted(j *job) bool { return r.MaxAttempts > 0 && j.attempts >= r.MaxAttempts }

// checkLeaseLoss allows a lease to end early only if its worker may have lost its connection.
func (r *replay) checkLeaseLoss(j *job, e Event) {
	r.require(j.state == StateLeased, "queue/lease", j, "it lost a lease while it was %s", j.state)
	early := r.topic.Calm(e.At) && e.At+r.topic.Slack < j.deadline
	r.require(!early, "queue/visibility", j, "its lease lasted until %v", j.deadline)
	late := r.topic.Calm(e.At) && e.At > j.deadline+r.topic.Slack+timerResolution
	r.require(!late, "queue/visibility", j, "its lease ended at %v", j.deadline)
}

// release covers a worker that returns a job, the refund of an attempt that never started, and an operator's retry.
func (r *replay) release(j *job, e Event) {
	switch {
	case j.state == StateLeased:
		r.findSettlement(j, Released, "") // without one, the client has returned a job that it had not started
		j.attempts--
	case e.Attempt == j.attempts-1:
		r.require(!r.topic.Calm(e.At), "queue/attempts", j, "an attempt was refunded although no connection was lost")
		j.attempts--
	default:
		r.requireAction(j, e, Retry)
	}
	r.require(e.Attempt == j.attempts, "queue/attempts", j, "it has used %d attempts", j.attempts)
	j.state = StateReady
}

// die checks why a job becomes a dead letter.
func (r *replay) die(j *job, e Event) {
	cause, text, _ := strings.Cut(e.Reason, ": ")
	switch {
	case j.state == StateDying && cause == "purged":
		r.requireAction(j, e, PurgeAll)
		j.letterPurged = true
	case j.state == StateDying:
	case cause == "max-attempts" && text == reasonLeaseLost:
		r.require(j.state == StateLeased && r.exhausted(j), "queue/attempts", j, "it had attempts left")
		r.checkDowntime(j, e)
		ran := slices.ContainsFunc(r.deliveries[j.Address], func(d *Delivery) bool { return d.Attempt == j.attempts })
		r.require(ran || !r.topic.Calm(e.At), "queue/attempts", j, "its last attempt reached no handler")
	case cause == "max-attempts":
		r.settlementOf(j, Nacked, text)
		r.require(r.exhausted(j), "queue/attempts", j, "it had attempts left")
	case cause == "rejected" && j.state == StateLeased:
		r.settlementOf(j, Dying, text)
	case cause == "rejected":
		r.requireAction(j, e, Reject)
	default:
		r.require(r.DeadExpired, "queue/dead", j, "nothing made it a dead letter")
		r.checkTTL(j, e)
	}
	if e.Kind == Dying {
		j.state = StateDying
	} else {
		j.end(StateDead, e)
	}
}

// expire checks why a job ends without an outcome.
func (r *replay) expire(j *job, e Event) {
	_, err := fmt.Sscanf(e.Reason, "superseded by %d", &j.supersededBy)
	switch {
	case err == nil:
		r.checkReplacement(j, e)
	case strings.HasPrefix(e.Reason, "purged") && j.state == StateLeased:
		r.requireAction(j, e, PurgeAll)
	case strings.HasPrefix(e.Reason, "purged"):
		r.requireAction(j, e, Purge, PurgeAll)
	default:
		r.require(!r.DeadExpired || !r.DeadLetters, "queue/ttl", j, "it must become a dead letter")
		r.checkTTL(j, e)
	}
	j.end(StateExpired, e)
}

func (r *replay) checkTTL(j *job, e Event) {
	r.require(j.state != StateLeased, "queue/ttl", j, "it expired while it was leased")
	r.require(e.At+r.topic.Slack >= j.earliestExpiry(), "queue/ttl", j, "its time to live of %v had not ended", j.publish.TTL)
}

// earliestExpiry counts the time to live from the publish, because a message's own is set by its producer.
func (j *job) earliestExpiry() time.Duration {
	if j.publish.TTL == 0 {
		return Never
	}
	return j.publish.Start + j.publish.TTL
}

// latestExpiry counts the time to live from when the job became visible, or was first due.
func (j *job) latestExpiry() time.Duration {
	if j.publish.TTL == 0 || j.Redriven {
		return Never
	}
	return max(j.At, j.publish.Due) + j.publish.TTL
}

// requireAction requires an operator's request of one of the kinds that explains an event.
func (r *replay) requireAction(j *job, e Event, kinds ...ActionKind) {
	found := false
	for _, a := range r.Actions {
		if !slices.Contains(kinds, a.Kind) || !a.PossibleBy(e.At+r.topic.Slack) {
			continue
		}
		// A purge is bound to the jobs that existed during the call, however late it arrives.
		purges := a.Kind == PurgeAll && j.publish.Start <= a.End
		if purges || a.Kind != PurgeAll && a.Number == j.Number && (!j.Redriven || a.Kind == Cancel) {
			found = true
			r.effects[actionTarget{a.Kind, j.Number}] = true
		}
	}
	r.require(found, "queue/operator", j, "no operator asked for that")
}
