package model

import (
	"slices"
	"time"
)

// Account is the last minute of a queue, as one diagnosis reported it.
type Account struct {
	Covered      time.Duration
	Jobs, Leases Balance
	Lines        map[string]int // by section and name, such as "deliveries.acked"; the name "total" is the section's

	Unsettled, Leased int // the counters in the same answer
	Idle              bool
}

// Balance is an amount at two times, and what was added and removed between them.
type Balance struct{ Before, Added, Removed, Now int }

func (b Balance) addsUp() bool { return b.Before+b.Added-b.Removed == b.Now }

const (
	// certainlyCovered is less than the time that an account covers after its first minute.
	certainlyCovered = 40 * time.Second
	// visibleWithin bounds the time from a confirmation until its message reaches the queues, apart from the slack.
	visibleWithin = 200 * time.Millisecond
)

// checkAccounts requires that each account adds up, and agrees with what the clients did.
func (r *replay) checkAccounts() {
	for _, d := range r.Diagnoses {
		r.checkBalances(d)
		// A new leader starts a new account, and a deposed one may have counted what was never committed.
		if r.topic.OutageBefore(d.End) {
			continue
		}
		r.checkAccountAgainstHistory(d)
		if r.Filters.Ever() {
			r.checkBacklog(d)
		}
	}
}

func (r *replay) checkBalances(d Diagnosis) {
	a := d.Account
	jobs := Balance{Before: a.Jobs.Before, Added: a.Lines["entered.total"], Removed: a.Lines["left.total"], Now: a.Unsettled}
	leases := Balance{Before: a.Leases.Before, Added: a.Leases.Added, Removed: a.Lines["deliveries.total"], Now: a.Leased}
	balanced := jobs == a.Jobs && jobs.addsUp() && leases == a.Leases && leases.addsUp()
	r.verdict.Require(balanced, "queue/account", "the last minute of queue %s does not add up at %v: %+v", r.Name, d.End, a)

	empty := a.Jobs == Balance{}
	for _, n := range a.Lines {
		empty = empty && n == 0
	}
	r.verdict.Require(empty || !a.Idle, "queue/idle", "queue %s is idle at %v, but its last minute is %+v", r.Name, d.End, a)
}

func (r *replay) checkAccountAgainstHistory(d Diagnosis) {
	a, slack := d.Account, r.topic.Slack
	from := d.End - min(a.Covered, certainlyCovered) + slack + 10*time.Millisecond // Covered is rounded
	until := d.Start - slack - visibleWithin

	// bounds returns how many of the calls the account must have, and how many it can have.
	bounds := func(calls []Call) (least, most int) {
		for _, c := range calls {
			if c.Start > from && c.DoneBefore(until) {
				least++
			}
			if c.PossibleBy(d.End + slack) {
				most++
			}
		}
		return least, most
	}
	agrees := func(what string, counted int, calls []Call) {
		least, most := bounds(calls)
		r.verdict.Require(least <= counted && counted <= most, "queue/account",
			"the last minute of queue %s has %d %s at %v, but there were %d to %d", r.Name, counted, what, d.End, least, most)
	}
	// The clients' libraries cause more of these, by retrying and by returning prefetched jobs.
	includes := func(what string, counted int, calls []Call) {
		least, _ := bounds(calls)
		r.verdict.Require(least <= counted, "queue/account",
			"the last minute of queue %s has %d %s at %v, but there were at least %d", r.Name, counted, what, d.End, least)
	}
	agreesOn := func(line string, calls []Call) { agrees(line, a.Lines[line], calls) }

	agreesOn("entered.total", r.arrivals())
	agreesOn("not_entered.delayed", r.delayedPublishes())
	includes("duplicates", a.Lines["not_entered.duplicate"], r.repeats(func(p Repeat) bool { return p.Duplicate }))
	includes("refusals", a.Lines["not_entered.refused"], r.repeats(func(p Repeat) bool { return p.Conflict }))

	agreesOn("deliveries.acked", r.settlements(func(s *Settlement) bool { return s.Kind == Acked && !s.NoResult }))
	agreesOn("deliveries.result_dropped", r.settlements(func(s *Settlement) bool { return s.NoResult }))
	agreesOn("deliveries.snoozed", r.settlements(func(s *Settlement) bool { return s.Kind == Snoozed }))
	includes("releases", a.Lines["deliveries.released"], r.settlements(func(s *Settlement) bool { return s.Kind == Released }))

	// What no single client sees is compared with the trace, which the other rules have compared with the clients.
	agrees("deliveries", a.Leases.Added, r.traced(Delivered))
	agreesOn("deliveries.failed", r.traced(Nacked))
	agreesOn("deliveries.lease_lost", r.traced(LeaseLost))
	agreesOn("not_entered.filtered", r.traced(Filtered))
	agreesOn("left.acked", r.traced(Acked))
	agreesOn("left.dead", r.traced(Dead))
	agreesOn("left.cancelled", r.traced(Cancelled))
	agrees("expired, purged and replaced jobs", a.Lines["left.expired"]+a.Lines["left.purged"]+a.Lines["left.replaced"], r.traced(Expired))
}

// happened is a call that took no time.
func happened(at time.Duration) Call { return Call{Start: at, End: at, Outcome: Done} }

func (r *replay) arrivals() (calls []Call) {
	for _, j := range slices.Concat(r.partitions...) {
		if j.OnlyFor == "" || j.OnlyFor == r.Name {
			calls = append(calls, r.entry(j))
		}
	}
	return calls
}

func (r *replay) delayedPublishes() (calls []Call) {
	for _, p := range r.topic.Publishes {
		if p.Due != 0 {
			calls = append(calls, p.Call)
		}
	}
	return calls
}

func (r *replay) repeats(match func(Repeat) bool) (calls []Call) {
	for _, p := range r.topic.Publishes {
		for _, repeat := range p.Repeats {
			if match(repeat) {
				calls = append(calls, repeat.Call)
			}
		}
	}
	return calls
}

func (r *replay) settlements(match func(*Settlement) bool) (calls []Call) {
	for _, d := range r.Deliveries {
		s, j := d.Settlement, r.jobs[d.Address]
		endedAsLost := s != nil && s.Kind == Acked && j != nil && j.ackedLate
		if s != nil && match(s) && !endedAsLost {
			calls = append(calls, s.Call)
		}
	}
	return calls
}

func (r *replay) traced(kind EventKind) (calls []Call) {
	for _, e := range r.Trace {
		if e.Kind == kind {
			calls = append(calls, happened(e.At))
		}
	}
	return calls
}
