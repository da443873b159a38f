package activity

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// The shares from which a finding is significant.
const (
	lossShare   = 0.01 // refused or dead
	repeatShare = 0.05 // failed and tried again
	// Publishing an ID again is routine, so duplicates matter only when hardly anything else arrives.
	duplicateShare = 0.9
	// A job is overdue once it has run this many times as long as the slowest that was acked.
	overdueFactor = 3
	// longJob is the time from which one overdue job makes a queue Hanging.
	longJob = time.Hour
	// lostLease is Job.Error after queue.ReasonLost, which every job of a crashed worker gets.
	lostLease = `"lease lost"`
)

// finding is one way in which jobs miss the direct path from publish to ack. The zero value is none.
type finding struct {
	state       State
	jobs        float64 // that it affects now, or did within Window
	significant bool
	clause      string
	job         *Job // that the clause names, or an example
}

// explanation is a finding with the lines of the account that its clause speaks of.
type explanation struct {
	finding
	lines lineSet
}

// findings collects every way in which the queue's jobs miss the direct path from publish to ack, in the order of a
// job's life. Each is paired with the counters (lines) of the queue's Account that it explains, or with 0 for none.
// Findings that affect no job are dropped, and the significant ones come first, the largest at the top. base is the
// queue's main diagnosis, which a finding must not repeat.
func (e *evidence) findings(base State) []explanation {
	list := []explanation{
		// turned away
		{e.refused(), setOf(Refused)},
		{e.unmatched(), 0},
		// waits for something other than a worker
		{e.late(), 0},
		{e.quiet(), setOf(WaitsForQuiet)},
		{e.snoozed(base), snoozeLines},
		{e.backedOff(base), failureLines},
		{e.unwritten(), setOf(WaitsForLetter)},
		// stalls
		{e.overdue(base), 0},
		// repeats
		{e.failingJob(), failureLines},
		{e.retried(base), failureLines},
		e.returned(base),
		{e.longChain(), 0},
		// ends without an ack
		{e.expired(), setOf(JobExpired)},
		{e.discarded(), 0},
		{e.died(), deathLines},
		{e.withdrawn(), setOf(JobCancelled, JobPurged, DeliveryRevoked)},
		{e.superseded(), setOf(JobReplaced)},
	}
	list = slices.DeleteFunc(list, func(f explanation) bool { return f.jobs == 0 })
	weight := func(f explanation) float64 {
		if f.significant {
			return f.jobs
		}
		return 0
	}
	slices.SortStableFunc(list, func(a, b explanation) int { return cmp.Compare(weight(b), weight(a)) })
	return list
}

// wholeJobs rounds a number of jobs that was computed from a rate. Any real amount counts as at least one job, but a
// tiny remainder of floating-point arithmetic as none.
func wholeJobs(n float64) float64 {
	if n < 1e-3 { // a difference of equal totals need not be exactly 0
		return 0
	}
	return max(1, math.Round(n))
}

// OwnTopicAdvice is for workers that wait at max_backlog for room which only the end of their jobs would make.
const OwnTopicAdvice = "a handler that publishes to its own topic must do so in its context (in HTTP, with the header Millrace-Handler), or emit the messages with its ack"

// EmitAdvice is the hint for handlers whose events have reached their ceiling above max_backlog.
const EmitAdvice = "nothing was stored; let the slowest queue catch up, stop handlers that answer their own events without end, or raise max_backlog"

// refused reports the share of the publishes that were refused in the last minute. If the backlog is full while workers
// finish nothing, they may be waiting to publish to their own topic, so it adds that advice.
func (e *evidence) refused() finding {
	r := e.Refused
	if r.Messages == 0 {
		return finding{}
	}
	n := float64(r.Messages)
	stored := wholeJobs(e.totals().Published) + float64(e.Account.Counts[Filtered])
	share := n / (n + stored)
	clause := percent(share) + " of the publishes are refused, last with " + r.Code
	if e.Readable && r.Detail != "" {
		clause += " " + r.Detail
	}
	// Workers whose queue filters everything out have nothing to finish, so they are not stuck.
	onlyFilters := e.Account.Counts[Filtered] > 0 && e.backlog() == 0
	if r.BacklogFull && e.workers > 0 && !onlyFilters && e.LastFinish.Time >= Interval {
		clause += "; " + OwnTopicAdvice
	}
	return finding{Refusing, n, share >= lossShare, clause, nil}
}

// late reports the delayed and retrying jobs that may not become ready on time, because the broker cannot write the
// records that release them.
func (e *evidence) late() finding {
	return finding{Stalled, float64(e.Late), true, "the broker cannot write to its log, so " + count(e.Late, "delayed or retrying job") + " may be late", nil}
}

// snoozed reports the jobs that workers have snoozed. Snoozing is normal, so in a queue whose state base is otherwise
// fine they are mentioned only if they are most of the backlog.
func (e *evidence) snoozed(base State) finding {
	if !base.NeedsAttention() && !e.mostlySnoozed() {
		return finding{}
	}
	return finding{Snoozed, float64(e.Snoozed), true, "workers have snoozed " + count(e.Snoozed, "job"), nil}
}

// backedOff reports many failed jobs that wait for a long backoff, whose failures are too old to show in the last
// minute's rates. It reports nothing if the state base is already Failing, if recent failures explain those jobs, or if
// they are few compared with the acks.
func (e *evidence) backedOff(base State) finding {
	n := e.awaitingRetry()
	if base == Failing || n < enoughJobs || float64(n) <= wholeJobs(e.totals().Failed) || float64(n) < repeatShare*wholeJobs(e.totals().Acked) {
		return finding{}
	}
	return finding{Repeating, float64(n), true, waiting(n, "failed job") + " for the next attempt" + e.example(e.Failure), e.Failure}
}

// unwritten reports the dead jobs whose letters the dead-letter topic does not accept.
func (e *evidence) unwritten() finding {
	clause := "at least " + waiting(e.Unwritten, "dead job") + " for the dead-letter topic, which accepts no letters"
	if e.LetterRefusal != nil {
		clause += "; " + e.LetterRefusal.String()
	}
	return finding{Dying, float64(e.Unwritten), true, clause, nil}
}

// overdue finds leased jobs that have run far longer than any acked one, and names the worker that holds most of them.
// base is the state that the queue has so far.
func (e *evidence) overdue(base State) finding {
	// Count the jobs that are held beyond limit, and find the worker that holds most of them.
	limit := max(StuckAfter, overdueFactor*e.Slowest)
	var total, most uint64
	var holder string
	for _, name := range slices.Sorted(maps.Keys(e.Workers)) {
		w := e.Workers[name]
		n := w.LongHeld.atLeast(limit)
		total += n
		if n > most {
			most, holder = n, name
		}
	}
	w := e.Workers[holder]
	job := &Job{Partition: w.Partition, Offset: w.Offset}
	// Report nothing if there are no such jobs, or if the sentence already mentions them.
	if total == 0 || base == Stalled || total == 1 && e.named == e.address(job) {
		return finding{}
	}
	clause := fmt.Sprintf("worker %s has held %s for %s%s", cmp.Or(Quote(holder), `""`), count(most, "job"), display.Plural(most, "", "up to "), span(w.HeldFor.Seconds()))
	if total > most {
		clause += fmt.Sprintf(" (other workers: %d more)", total-most)
	}
	// Slowest is the longest time that an acked job has taken.
	if e.Slowest == 0 {
		return finding{Measuring, float64(total), true, clause + ", and no job has been acked to compare that with", job}
	}
	clause += ", while others take at most " + span(math.Ceil(e.Slowest.Seconds()))
	// One job may just be long: the broker does not know the worker's timeout, which would have ended it.
	significant := total > 1 || w.HeldFor >= longJob
	return finding{Hanging, float64(total), significant, clause, job}
}

// failingJob reports one job that keeps failing, unless the diagnosis has already named it.
func (e *evidence) failingJob() finding {
	j := e.Failing
	if j == nil || e.named == e.address(j) {
		return finding{}
	}
	return finding{JobFailing, 1, true, "job " + e.address(j) + " " + e.failures(j), j}
}

// retried reports a queue in which many attempts fail and are repeated. The failures of the one job that fails most are
// not counted toward that, because it has a clause of its own.
func (e *evidence) retried(base State) finding {
	r := e.Rates
	n := wholeJobs(e.totals().Failed - e.totals().Dead)
	others := n
	if e.Failing != nil {
		others -= float64(e.Failing.Failures)
	}
	share := (r.Failed - r.Dead) / (r.Acked + r.Failed)
	if base == Failing || others < enoughJobs || share < repeatShare {
		return finding{}
	}
	return finding{Repeating, n, true, percent(share) + " of attempts fail and are repeated" + e.culprit() + e.example(e.Failure), e.Failure}
}

// returned finds jobs that are released or snoozed more often than they finish, and so circle without using attempts. A
// few releases are usual with a backlog, because they end a prefetch.
func (e *evidence) returned(base State) explanation {
	r := e.Rates
	back, jobs, verb, line := r.Released, wholeJobs(e.totals().Released), "release", DeliveryReleased
	if r.Snoozed > back {
		back, jobs, verb, line = r.Snoozed, wholeJobs(e.totals().Snoozed), "snooze", DeliverySnoozed
	}
	explainedElsewhere := base.NeedsAttention() || e.mostlySnoozed()
	if explainedElsewhere || e.backlog() == 0 || back <= r.Acked+r.Failed || jobs < enoughJobs {
		return explanation{}
	}
	clause := percent(back/(r.Released+r.Snoozed+r.Acked+r.Failed)) + " of the deliveries end in a " + verb
	return explanation{finding{state: Repeating, jobs: jobs, significant: true, clause: clause}, setOf(line)}
}

// expired reports the share of jobs that have expired in the last minute instead of being finished. Any expiry is
// significant, because the job is lost.
func (e *evidence) expired() finding {
	r := e.Rates
	return finding{Expiring, wholeJobs(e.totals().Expired), true, percent(r.Expired/(r.Expired+r.finished())) + " of the jobs expire before a worker finishes them", nil}
}

// died reports the share of the finished jobs that have died, with an example and the command that lists their dead
// letters.
func (e *evidence) died() finding {
	r := e.Rates
	dead := r.Dead + r.Damaged
	share := dead / (dead + r.Acked)
	clause := percent(share) + " of the jobs die" + e.culprit() + e.example(e.Death)
	// Discarded jobs have no dead letters, so the command would not list them.
	hasLetters := e.Discarded.Last == nil
	if share >= lossShare && hasLetters && e.Queue != "" {
		clause += "; " + e.deadLettersCommand() + " lists those not yet redriven or dropped"
	}
	return finding{Dying, wholeJobs(e.totals().Dead + e.totals().Damaged), share >= lossShare, clause, e.Death}
}

// discarded finds dead jobs that cannot be redriven. Even one is significant, and it is mentioned for longer than Window.
func (e *evidence) discarded() finding {
	d := e.Discarded
	if d.Last == nil {
		return finding{}
	}
	clause := fmt.Sprintf("%s %s discarded without a dead letter, most recently %s, %s ago",
		count(d.Jobs, "job"), display.Plural(d.Jobs, "was", "were"), e.address(d.Last), span(d.Ago.Seconds()))
	return finding{Dying, float64(d.Jobs), d.Ago < Window, clause, d.Last}
}

// withdrawn finds jobs that users have ended. That is deliberate, so it is significant only if most jobs end that way.
func (e *evidence) withdrawn() finding {
	r := e.Rates
	n := wholeJobs(e.totals().Withdrawn)
	clause := "users cancelled, purged or dead-lettered " + count(uint64(n), "job") + " in the last minute"
	return finding{Discarding, n, n >= enoughJobs && r.Withdrawn > r.finished(), clause, nil}
}

// quiet reports the jobs that wait for the end of their key's quiet period. The queue's settings ask for that wait, so
// it is mentioned but never changes the state.
func (e *evidence) quiet() finding {
	return finding{jobs: float64(e.Quiet), clause: waiting(e.Quiet, "job") + " for the end of a quiet period"}
}

// superseded reports the jobs that a newer job with the same key has replaced. The queue's settings ask for that, so it
// is mentioned but never changes the state.
func (e *evidence) superseded() finding {
	n := wholeJobs(e.totals().Superseded)
	return finding{jobs: n, clause: "newer jobs replaced " + count(uint64(n), "job") + " in the last minute"}
}

// culprit returns a clause that names the one worker on which nearly all failures happen, or "". The worker must also
// fail a much larger share of its jobs than the others, so that it is not blamed merely for getting most of the jobs.
func (e *evidence) culprit() string {
	var all Outcomes
	for _, w := range e.Workers {
		all = all.Plus(w.Recent)
	}
	for name, w := range e.Workers {
		own := w.Recent
		otherWorkers := Outcomes{all.Acked - own.Acked, all.Failed - own.Failed}
		if own.Failed >= RepeatedFailures && own.Failed > 4*otherWorkers.Failed && otherWorkers.Acked > 0 && own.failedShare() > 4*otherWorkers.failedShare() {
			return ", mostly on worker " + Quote(name)
		}
	}
	return ""
}

// example returns a clause that quotes a job's error as an example. It returns "" if j is nil or has no error, or if
// the user may not read the topic.
func (e *evidence) example(j *Job) string {
	if j == nil || j.Error == "" || !e.Readable {
		return ""
	}
	return ", for example with " + j.Error
}

// starved returns a clause about the jobs that strict_lanes keeps waiting, or "". Going up from the lowest priority, it
// counts the ready jobs until it reaches a priority that has leased jobs, which is the one that the workers are busy
// with.
func (e *evidence) starved() string {
	var behind uint64
	for lane := int(protocol.Lanes) - 1; lane >= 0; lane-- {
		switch {
		case e.StrictLeased[lane] == 0:
			behind += e.StrictReady[lane]
		case behind == 0:
			return ""
		default:
			return fmt.Sprintf("%s behind the priority %s, which strict_lanes serves first", waiting(behind, "job"), protocol.Lane(lane))
		}
	}
	return ""
}

// LeaseAges counts leased messages by age. Entry i has those of at least StuckAfter·2^i, and below twice that.
type LeaseAges [12]uint32

// Add counts n leased messages of that age in their bucket. Leases younger than StuckAfter are not counted.
func (a *LeaseAges) Add(age time.Duration, n int) {
	for i := len(a) - 1; i >= 0; i-- {
		if age >= StuckAfter<<i {
			a[i] += uint32(n)
			return
		}
	}
}

// atLeast counts the leases that are certainly at least that old. A bucket that begins below the age is left out,
// because its leases may be younger.
func (a *LeaseAges) atLeast(age time.Duration) (n uint64) {
	for i := range a {
		if StuckAfter<<i >= age {
			n += uint64(a[i])
		}
	}
	return n
}
