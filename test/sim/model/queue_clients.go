package model

import "slices"

// checkDeliveries compares what workers saw with the trace.
func (r *replay) checkDeliveries() {
	for _, d := range r.Deliveries {
		j := r.jobs[d.Address]
		if j == nil || !d.Intact || j.Number != d.Number {
			r.verdict.Require(false, "queue/message", "queue %s gave %s a message at %v that the topic does not have", r.Name, d.Worker, d.Address)
			continue
		}
		if s := d.Settlement; s != nil && s.Outcome == Done {
			r.require(r.applied[s], "queue/settlement", j, "%s %q by %s was confirmed at %v, and is lost", s.Kind, s.Text, d.Worker, s.End)
		}
		r.checkNotLate(j, d)
		// Without lease_committed, a failure can lose a lease after its job was sent.
		if !r.LeaseCommitted && !r.topic.Calm(d.At) {
			continue
		}
		leases, runs := 0, 0
		for _, e := range j.events {
			if e.Kind == Delivered && e.Worker == d.Worker && e.Attempt == d.Attempt {
				leases++
			}
		}
		for _, other := range r.deliveries[d.Address] {
			if other.Worker == d.Worker && other.Attempt == d.Attempt && other.At <= d.At {
				runs++
			}
		}
		r.require(runs <= leases, "queue/lease", j, "%s ran attempt %d at %v without a lease", d.Worker, d.Attempt, d.At)
	}
}

// checkActions requires that what operators were told has lasted.
func (r *replay) checkActions() {
	for _, a := range r.Actions {
		if a.Outcome != Done {
			continue
		}
		if a.Kind == PurgeAll {
			r.checkPurge(a)
		} else if j := r.originals[a.Number]; j != nil {
			lasted := r.effects[actionTarget{a.Kind, a.Number}] || r.cancelsDeadJob(a)
			r.require(lasted, "queue/operator", j, "%s was confirmed at %v, and is lost", a.Kind, a.End)
		}
	}
}

func (r *replay) checkPurge(a *Action) {
	for _, j := range slices.Concat(r.partitions...) {
		leasedLater := j.started && j.lease.At > a.End+r.topic.Slack
		r.require(!leasedLater || !r.visibleBefore(j, a.Start), "queue/purge", j, "it survived the purge at %v", a.Start)
	}
}

// checkStatuses compares the answers about jobs with their final states.
func (r *replay) checkStatuses() {
	for _, s := range r.Statuses {
		r.checkStatus(s)
	}
	for _, p := range r.topic.Publishes {
		if s, asked := r.FinalStatus[p.Number]; asked {
			r.verdict.Require(s.State.Ended(), "queue/progress", "queue %s: job %d is still %s", r.Name, p.Number, s.State)
			r.checkStatus(s)
		}
	}
}

func (r *replay) checkStatus(s Status) {
	j := r.originals[s.Number]
	if j == nil {
		valid := s.State == StateDelayed || s.State == StateCancelled
		r.verdict.Require(valid, "queue/status", "queue %s: job %d was never released, but its status was %+v", r.Name, s.Number, s)
		return
	}
	if j = r.answeredJob(j, s); j == nil {
		return
	}
	if !s.State.Ended() {
		stale := j.state.Ended() && r.topic.Calm(s.End) && j.endedAt+r.topic.Slack+timerResolution < s.Start
		stale = stale || slices.ContainsFunc(r.deliveries[j.Address], func(d *Delivery) bool {
			return d.Settlement != nil && d.Settlement.Kind == Acked && d.Settlement.DoneBefore(s.Start)
		})
		r.require(!stale && !s.Waited, "queue/status", j, "its status at %v was %s", s.End, s.State)
		return
	}
	r.require(s.Filtered == (j.state == StateSettled), "filter/status", j, "its status was %+v", s)
	want := s
	want.State, want.Result, want.SupersededBy = j.state, j.result, j.supersededBy
	if s.State == StateCancelled && r.mayBeCancelledDead(j, s) {
		want.State = StateCancelled
	}
	if want.State == StateAcked || want.State == StateDead || s.Filtered {
		want.Attempts = j.attempts
	}
	r.require(s == want, "queue/status", j, "its status was %+v instead of %+v", s, want)
}

// checkTotals compares the counters, the dead letters and the outputs of transactions with the final states.
func (r *replay) checkTotals() {
	letters, outputs := map[Address]int{}, map[Address]int{}
	for _, l := range r.Letters {
		j := r.jobs[l.Origin]
		if j == nil || !l.Intact {
			r.verdict.Require(false, "queue/dead-letter", "queue %s: the letter of %v is not that message", r.Name, l.Origin)
			continue
		}
		r.require(l.Attempts == j.attempts, "queue/dead-letter", j, "its letter has %d attempts", l.Attempts)
		letters[l.Origin]++
	}
	for _, input := range r.Outputs {
		outputs[input]++
	}
	for _, j := range r.filtered {
		r.require(letters[j.Address] == 0, "filter/unused", j, "it has a dead letter")
	}
	keptOut := len(r.filtered) + len(r.skipped)
	want := Counts{Accepted: keptOut, Filtered: keptOut}
	withdrawn := Withdrawn{Filtered: len(r.filtered)}
	foreign := 0
	for _, j := range slices.Concat(r.partitions...) {
		want.Accepted++
		if j.OnlyFor != "" && j.OnlyFor != r.Name {
			foreign++
		}
		wantLetters, wantOutputs := 0, 0
		switch j.state {
		case StateAcked:
			want.Acked++
		case StateDead:
			want.Dead++
		case StateExpired, StateCancelled:
			want.Expired++
		default:
			r.require(false, "queue/progress", j, "it is still %s", j.state)
		}
		if j.state == StateCancelled {
			withdrawn.Cancelled++
		} else if j.supersededBy != 0 {
			withdrawn.Replaced++
		}
		if j.state == StateDead && r.DeadLetters {
			wantLetters = 1
		}
		if j.letterPurged {
			wantLetters = min(wantLetters, letters[j.Address])
		}
		if j.hasOutput {
			wantOutputs = 1
		}
		r.require(letters[j.Address] == wantLetters, "queue/dead-letter", j, "it has %d dead letters", letters[j.Address])
		r.require(outputs[j.Address] == wantOutputs, "transaction/once", j, "its output is stored %d times", outputs[j.Address])
	}
	// Copies for another queue count as filtered, except during a held upgrade or if a checkpoint covered them then.
	skipped := min(foreign, max(0, want.Acked-r.Counts.Acked))
	want.Filtered, want.Acked = want.Filtered+skipped, want.Acked-skipped
	r.verdict.Require(r.Counts == want, "queue/counts", "queue %s counts %+v instead of %+v", r.Name, r.Counts, want)
	r.verdict.Require(r.Withdrawn == nil || *r.Withdrawn == withdrawn, "queue/withdrawn", "queue %s counts %+v instead of %+v", r.Name, r.Withdrawn, withdrawn)
}
