package model

import (
	"cmp"
	"slices"
	"time"
)

// fairRatio is how many more deliveries than another a key of a fair queue may get in the long run. Shares across
// partitions are averages.
const fairRatio = 1.25

// leases returns the deliveries of all partitions, by time. Without latency, many have the same time.
func (r *replay) leases() []Event {
	events := slices.DeleteFunc(slices.Clone(r.Trace), func(e Event) bool { return e.Kind != Delivered || r.reclaims[e] })
	slices.SortStableFunc(events, func(a, b Event) int { return cmp.Or(cmp.Compare(a.At, b.At), cmp.Compare(a.Sequence, b.Sequence)) })
	return events
}

// checkRate requires that no period has more deliveries than the rate and a burst allow.
func (r *replay) checkRate() {
	if r.RatePerSecond == 0 {
		return
	}
	leases := r.leases()
	for last := range leases {
		for first := range last {
			burst := r.RatePerSecond
			if !r.topic.Calm(leases[last].At) { // each partition may limit itself, and does so anew in each outage
				burst += len(r.partitions) * max(1, r.topic.outagesBetween(leases[first].At, leases[last].At))
			}
			period := leases[last].At - leases[first].At
			allowed := float64(burst) + float64(r.RatePerSecond)*(period+r.topic.Slack).Seconds()
			if count := last - first + 1; float64(count) > allowed {
				r.verdict.Require(false, "queue/rate", "queue %s leased %d jobs in the %v from %v, at a rate of %d/s",
					r.Name, count, period, leases[first].At, r.RatePerSecond)
				return
			}
		}
	}
}

// checkKeyRate requires that no key has more deliveries in any period than its rate and a burst allow. A restart or a
// failover allows nothing more.
func (r *replay) checkKeyRate() {
	if r.KeyRatePerSecond == 0 {
		return
	}
	burst := max(1, r.KeyRatePerSecond)
	earlier := map[string][]time.Duration{}
	for _, e := range r.leases() {
		key := r.jobs[e.Address].publish.Key
		if key == "" {
			continue
		}
		for i, first := range earlier[key] {
			count, period := len(earlier[key])-i+1, e.At-first
			if float64(count) > burst+r.KeyRatePerSecond*(period+r.topic.Slack).Seconds() {
				r.verdict.Require(false, "queue/key-rate",
					"queue %s leased %d jobs of key %s in the %v from %v, at a rate of %g/s",
					r.Name, count, key, period, first, r.KeyRatePerSecond)
				return
			}
		}
		earlier[key] = append(earlier[key], e.At)
	}
}

// keysCanWait reports whether a rule can keep a ready job waiting because of its key.
func (s QueueSettings) keysCanWait() bool {
	return s.KeyInFlight > 0 || s.KeyRatePerSecond > 0 || s.Latest
}

// tenant is the jobs of one key and priority.
type tenant struct {
	key      string
	priority int
}

// checkFairness requires that two keys get about equal shares for as long as both have jobs waiting.
func (r *replay) checkFairness() {
	// With these, a key that has jobs may not be able to take its turn.
	if !r.Fair || r.keysCanWait() || r.partitionsCanBlock() {
		return
	}
	var tenants []tenant
	jobsOf := map[tenant][]*job{}
	for _, j := range slices.Concat(r.partitions...) {
		t := tenant{j.publish.Key, j.publish.Priority}
		if t.key == "" {
			continue
		}
		if jobsOf[t] == nil {
			tenants = append(tenants, t)
		}
		jobsOf[t] = append(jobsOf[t], j)
	}
	// A key can get ahead by what the workers take at once.
	tolerance := float64(4 + r.Slots)
	lead := map[[2]tenant]float64{}
	for _, e := range r.leases() {
		j := r.jobs[e.Address]
		served := tenant{j.publish.Key, j.publish.Priority}
		if served.key == "" || !r.topic.Calm(e.At) {
			continue
		}
		if r.suspended(e.At, e.At, SuspendedFair, SuspendedPriorities) {
			clear(lead)
			continue
		}
		for _, other := range tenants {
			if other == served || other.priority != served.priority {
				continue
			}
			// While one partition reads the keys of a burst, workers take jobs from the others.
			if r.topic.ReadsInSteps && jobsOf[other][0].Partition != j.Partition {
				continue
			}
			ahead, behind := [2]tenant{served, other}, [2]tenant{other, served}
			lead[behind] = max(0, lead[behind]-fairRatio)
			lead[ahead]++
			if !slices.ContainsFunc(jobsOf[other], func(o *job) bool { return r.wasWaiting(o, e.At) }) {
				lead[ahead] = 0
			}
			if lead[ahead] > tolerance {
				r.verdict.Require(false, "queue/fair", "queue %s, at %v: key %s is %.0f deliveries ahead of key %s, which had jobs waiting all the time",
					r.Name, e.At, served.key, lead[ahead], other.key)
				return
			}
		}
	}
}

// partitionsCanBlock reports whether one partition can reach a limit on jobs in flight while others deliver.
func (r *replay) partitionsCanBlock() bool {
	const defaultInFlight = 1000
	return len(r.partitions) > 1 && min(r.MaxInFlight, r.ConsumerInFlight) < defaultInFlight
}

// priorityNotice is how long workers may take to hear of a job in another partition.
const priorityNotice = 100 * time.Millisecond

// checkPrioritiesUnderRate requires that a queue with strict priorities spends its rate on the highest one in any partition.
func (r *replay) checkPrioritiesUnderRate() {
	if !r.StrictPriorities || r.RatePerSecond == 0 || r.keysCanWait() || r.partitionsCanBlock() {
		return
	}
	all := slices.Concat(r.partitions...)
	for _, e := range r.leases() {
		if !r.topic.Calm(e.At) || r.suspended(e.At, e.At, SuspendedPriorities) {
			continue
		}
		j, known := r.jobs[e.Address], e.At-r.topic.Slack-priorityNotice
		for _, other := range all {
			if other.publish.Priority < j.publish.Priority && r.visibleBefore(other, known) && r.wasWaiting(other, e.At+r.topic.Slack) {
				r.require(false, "queue/priority-under-rate", j, "at %v it overtook %v", e.At, other)
				return
			}
		}
	}
}

// wasWaiting is awaitsFirstLease for a replay that has ended.
func (r *replay) wasWaiting(j *job, t time.Duration) bool {
	untouched := len(j.events) > 0 && j.events[0].At > t // without latency, it may have been earlier in the same instant
	return untouched && t+r.topic.Slack < j.earliestExpiry() && r.visibleBefore(j, t)
}
