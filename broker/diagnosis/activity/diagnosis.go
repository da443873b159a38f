package activity

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/display"
)

// State is the kind of a diagnosis.
type State string

// The states of a queue or a consumer group.
const (
	Idle          State = "idle"
	Healthy       State = "healthy"
	Unusual       State = "unusual"
	Expiring      State = "expiring"
	JobFailing    State = "job_failing"
	Snoozed       State = "snoozed"
	Refusing      State = "refusing"
	Hanging       State = "hanging"
	Repeating     State = "repeating"
	Dying         State = "dying"
	Discarding    State = "discarding"
	NoMember      State = "no_member"
	Measuring     State = "measuring"
	Draining      State = "draining"
	Behind        State = "behind"
	FallingBehind State = "falling_behind"
	Stalled       State = "stalled"
	Failing       State = "failing"
	NoWorker      State = "no_worker"
	Paused        State = "paused"
	DeadLetters   State = "dead_letters"
	Unavailable   State = "unavailable"
	Unknown       State = "unknown"
)

// NeedsAttention reports whether the overview lists a queue in this state.
func (s State) NeedsAttention() bool { return s != Idle && s != Healthy }

// byUrgency has the states that need attention, the least urgent first.
var byUrgency = []State{Measuring, Draining, Discarding, Snoozed, Unusual, Paused, Unknown, Behind, Repeating, DeadLetters, JobFailing, Hanging,
	FallingBehind, NoMember, Dying, Failing, Stalled, NoWorker, Refusing, Expiring, Unavailable}

// Urgency orders the overview. It is 0 for a state that needs no attention.
func (s State) Urgency() int { return slices.Index(byUrgency, s) + 1 }

// Urgency returns the queue's rank in the overview, which is usually that of its state. A queue that needs attention
// and also has expiring jobs ranks at least as high as the state Expiring, because it is losing jobs. That does not
// apply to dead letters.
func (f *Figures) Urgency() int {
	if f.Expired > 0 && f.State.NeedsAttention() && f.State != DeadLetters {
		return max(f.State.Urgency(), Expiring.Urgency())
	}
	return f.State.Urgency()
}

const (
	promptWait   = 5 * time.Second // a queue is healthy while no ready job is older
	failingShare = 0.25            // of attempts
	margin       = 1.1             // rates that differ by less count as equal
	enoughJobs   = 10              // per Interval, for a recent rate to be more than chance
)

// evidence is a Reading with what Explain has counted of its workers.
type evidence struct {
	*Reading
	Subject
	named            string  // the address of the first job in the sentence
	explained        lineSet // the lines of the account that the sentence speaks of
	sqs              bool    // an SQS worker polls
	workers, holders int
	longestLease     time.Duration
	unseen, silent   absence // for an Interval, and for pollGap
}

// absence is the workers that hold jobs and have made no request for some time.
type absence struct {
	workers int
	held    uint64
	least   time.Duration // since one of them was seen
}

// add counts a worker and its leases as absent, if it has no connection and was last seen at least atLeast ago.
func (a *absence) add(w *WorkerReading, atLeast time.Duration) {
	if w.Connected || w.Seen < atLeast {
		return
	}
	if a.workers == 0 || w.Seen < a.least {
		a.least = w.Seen
	}
	a.workers, a.held = a.workers+1, a.held+w.Held
}

func (a absence) String() string {
	return fmt.Sprintf("%s that %s %s %s not been seen for %s and may have died", display.Count(a.workers, "worker"), display.Plural(a.workers, "holds", "hold"),
		count(a.held, "job"), display.Plural(a.workers, "has", "have"), span(a.least.Seconds()))
}

// diagnose returns the state of a queue and the sentence that explains it. It finds the main cause, and then adds a
// clause for each further thing worth knowing: absent workers, a refused operation, an open transaction, and values of
// the filter that never match. It never calls a queue healthy unless all of its partitions were measured.
func (e *evidence) diagnose(c Coverage) (State, string) {
	if n := c.Unavailable; n > 0 {
		return Unavailable, fmt.Sprintf("%d of %s %s unavailable, so %s jobs are not delivered.",
			n, display.Count(c.Partitions, "partition"), display.Plural(n, "is", "are"), display.Plural(n, "its", "their"))
	}
	state, sentence := e.refine(e.cause())
	// absent describes the holders of leases that have not been heard from. A lease often expires before its holder
	// counts as silent, so a stalled queue uses the shorter time of unseen.
	absent := e.silent
	if state == Stalled {
		absent = e.unseen
	}
	// If all holders of leases are absent and no other cause was found, their absence is the explanation.
	if state == Stalled && absent.workers > 0 && absent.workers == e.holders && e.named == "" && e.Rates.Expired == 0 && !e.rewindStalls() {
		// The sentence is replaced, so no counter counts as explained by it any more.
		e.explained = 0
		sentence = strings.Join(append([]string{absent.String()}, e.unusualClauses()...), "; ")
	} else if absent.workers > 0 {
		sentence += "; " + absent.String()
	}
	if e.namesRefusal() {
		sentence += "; " + e.Refusal.String()
		if !state.NeedsAttention() && e.backlog() > 0 {
			state = Unusual
		}
	}
	// Mention jobs that have waited long behind an open transaction, unless the sentence already does.
	if held := e.heldClause(); e.Held.Messages > 0 && e.Held.Age >= promptWait && !strings.Contains(sentence, held) {
		sentence += "; " + held
	}
	if e.Transaction != nil {
		sentence += "; " + e.Transaction.String()
		if !state.NeedsAttention() {
			state = Unusual
		}
	}
	if values := e.unmatchedValues(c); len(values) > 0 {
		sentence += "; " + e.unmatchedValuesClause(values)
	}
	return c.qualify(e.Partitions, state, sentence)
}

// qualify completes a diagnosis that is based on measured partitions. If the queue or group has more, it says how many
// are missing and why. A state that needs no attention then becomes Unknown, because the trouble could be in the
// missing partitions.
func (c Coverage) qualify(measured int, state State, sentence string) (State, string) {
	missing := c.Partitions - measured
	if missing <= 0 {
		return state, sentence + "."
	}
	gap := fmt.Sprintf("%d of %s %s not measured, because a node did not answer in time", missing, display.Count(c.Partitions, "partition"), display.Plural(missing, "is", "are"))
	if !state.NeedsAttention() {
		return Unknown, gap + "."
	}
	return state, sentence + " (" + gap + ")."
}

// cause returns the queue's state, and the sentence that explains why its jobs wait for a worker or do not. The first
// case that applies wins. Conditions that stop the queue come first, then failures, then the cases in which nothing is
// wrong, and then those in which no job finishes. If none applies, it compares how fast jobs arrive and finish.
func (e *evidence) cause() (State, string) {
	rates := e.Rates
	attempts := rates.Acked + rates.Failed
	switch {
	// First, the conditions that stop or suspend the whole queue.
	case e.DeadLetters && e.backlog() > 0:
		return DeadLetters, waiting(e.backlog(), "dead letter") + " to be redriven or dropped"
	case e.Paused:
		return Paused, "The queue is paused, and " + waiting(e.Ready+e.Retrying, "job")
	case e.BackfillFails:
		return Stalled, "The queue is new or rewound, and cannot read the topic's older messages; millrace health has the cause"
	case e.Filter.Failing:
		return Stalled, e.unexaminedClause() + ", which cannot read or write the log; millrace health has the cause"
	case e.rewindStalls():
		return Stalled, e.stalledRewind()
	case e.Backfills > 0:
		return Measuring, "The queue is new or rewound, and is still reading the topic's older messages in " + display.Count(e.Backfills, "partition")
	case e.Rewinds > 0:
		return Measuring, "A rewind waits for running jobs in " + display.Count(e.Rewinds, "partition") + ", and no other job starts there until then"
	case e.workers == 0 && e.backlog() > 0:
		return NoWorker, fmt.Sprintf("No worker for %s, and %s", e.LastWorker, waiting(e.backlog(), "job"))
	case e.stalledByRefusals():
		return Stalled, fmt.Sprintf("The queue has %s, and none has finished for %s", count(e.backlog(), "job"), e.LastFinish)
	// Next, failures. If more than half of the failures are expired leases (Lost), the sentence says why leases expire.
	case rates.Failed > 0 && rates.Failed >= failingShare*attempts:
		sentence := fmt.Sprintf("%.0f%% of attempts fail", 100*rates.Failed/attempts)
		if rates.Lost > rates.Failed/2 && e.namesRefusal() {
			sentence += ", mostly because their leases expire while settlements are refused"
		} else if rates.Lost > rates.Failed/2 && e.sqs { // SQS has no nack
			// SQS has no nack, so a failed handler also shows as an expired lease.
			sentence += ", mostly because SQS workers do not delete them in time: the handler fails, or takes longer than the visibility timeout"
		} else if rates.Lost > rates.Failed/2 {
			sentence += ", mostly because their leases expire: workers crash, or take longer than the visibility"
		} else if e.example(e.Failure) != e.example(e.Death) || rates.Dead == 0 {
			// Name the usual error, unless the clause about dead jobs will show the same one.
			sentence += e.culprit() + e.example(e.Failure)
		}
		return Failing, sentence
	// Most jobs wait for a retry, and none has succeeded lately.
	case e.awaitingRetry() > e.Ready+e.Leased && rates.Acked == 0:
		return Failing, waiting(e.awaitingRetry(), "failed job") + " for the next attempt" + e.example(e.Failure)
	// Next, the cases in which the queue is still catching up on its own work, or nothing is wrong.
	case e.Filter.Behind:
		return Measuring, e.unexaminedClause() + ", so the backlog may still grow"
	// The queue is still reading keys. With a suspended rule that reading may never end, so it is not reported as
	// progress.
	case e.UnreadKeys > 0 && len(e.Suspended) == 0:
		return Measuring, e.keyProgress()
	case e.waitsOnlyForTransaction():
		// This counts as healthy. diagnose changes the state once the transaction is old.
		return Healthy, e.heldClause()
	// Nothing waits, and no rate or counter shows any activity.
	case e.backlog() == 0 && rates == Rates{} && e.Account.Counts == Counts{}:
		if e.Filter.neverMatched() {
			return Idle, "The queue is empty; " + e.unmatchedClause()
		}
		return Idle, "The queue is empty"
	case e.backlog() == 0 && rates == Rates{}:
		return Healthy, "No job has entered the queue"
	// Every ready job, if there is any, is only waiting out the quiet period of its key.
	case e.Ready == e.Quiet:
		return Healthy, "Workers keep up: no job waits for one"
	case e.waited() < promptWait:
		return Healthy, "Workers keep up: no job has waited for more than " + span(promptWait.Seconds())
	// From here on, jobs have waited for long. In this case, workers keep taking jobs and giving them back unfinished.
	case rates.finished() == 0 && e.circling():
		return Stalled, waiting(e.Ready, "job") + ", and workers finish none"
	// It is too early to judge: most ready jobs are in partitions that have only just been measured, or the workers have
	// only just taken their first jobs.
	case e.Unmeasured > e.Ready/2 || rates.finished() == 0 && e.Leased > 0 && e.longestLease < Interval && !e.snoozing():
		return Measuring, waiting(e.Ready, "job") + ", and it is too early to tell how fast workers finish them"
	// No job has finished only because the rate limit allows less than one in each Window.
	case rates.finished() == 0 && e.paced() && e.Leased == 0 && !e.snoozing():
		return Behind, waiting(e.Ready, "job")
	// Workers snooze the jobs instead of finishing them.
	case rates.finished() == 0 && (e.Snoozed > 0 && e.Leased == 0 || e.snoozing()):
		return Stalled, waiting(e.Ready, "job") + ", and workers finish none"
	// Workers hold jobs, and finish none.
	case rates.finished() == 0 && e.Leased > 0:
		return Stalled, fmt.Sprintf("%s %s %s, the oldest for %s, and %s finished none for %s", display.Count(e.holders, "worker"), display.Plural(e.holders, "holds", "hold"),
			count(e.Leased, "job"), span(e.longestLease.Seconds()), display.Plural(e.holders, "has", "have"), e.LastFinish)
	// Workers are present, but take no job.
	case rates.finished() == 0:
		return Stalled, fmt.Sprintf("%s, but %s %s none%s", waiting(e.Ready, "job"), display.Count(e.workers, "worker"), display.Plural(e.workers, "takes", "take"), e.limit())
	}
	// Some jobs finish, so compare the rate of arrivals (in) with that of finishes (out). One must exceed the other by
	// the factor margin to count as faster.
	switch in, out := e.trend(); {
	case e.justStopped() || e.finishOverdue():
		return Behind, fmt.Sprintf("%s, and workers have finished none for %s", waiting(e.Ready, "job"), e.LastFinish)
	// The backlog shrinks, but refused jobs may never end, so no time is promised.
	case out > margin*in && e.namesRefusal():
		return Draining, fmt.Sprintf("The backlog has shrunk to %s", count(e.backlog(), "job"))
	// The recent rate of arrivals is below the mean of the last minute.
	case out > margin*in && in < rates.arriving():
		return Draining, fmt.Sprintf("A burst has ended, and its backlog of %s will drain in about %s", count(e.backlog(), "job"), span(e.drainSeconds()))
	case out > margin*in:
		return Draining, fmt.Sprintf("Workers are catching up, and the backlog of %s will drain in about %s", count(e.backlog(), "job"), span(e.drainSeconds()))
	case rates.arriving() > margin*rates.finished():
		return FallingBehind, fmt.Sprintf("Jobs arrive %s times as fast as they finish%s", factor(rates.arriving()/rates.finished()), e.limit())
	}
	return Behind, fmt.Sprintf("Jobs finish only as fast as they arrive, so they wait for %s%s", span(e.waited().Seconds()), e.limit())
}

func (e *evidence) rewindStalls() bool { return e.RewindWait >= StuckAfter }

// stalledRewind words the diagnosis of a rewind that has waited for long, during which no job starts. It says what the
// rewind waits for, running jobs or else unwritten dead letters, and how to end the wait.
func (e *evidence) stalledRewind() string {
	awaited := count(e.RewindLeases, "running job")
	remedy := "cancel the leased jobs, or withdraw the rewind"
	if e.Queue != "" {
		remedy += " with " + e.withdrawalCommand()
	}
	if e.RewindLeases == 0 {
		awaited = "dead letters"
		remedy = "let them be written"
	}
	return fmt.Sprintf("A rewind waits for %s in %s, where no other job has started for %s; %s",
		awaited, display.Count(e.Rewinds, "partition"), span(e.RewindWait.Seconds()), remedy)
}

// keyProgress words the diagnosis of a fair or latest queue that is still reading the keys of its backlog, which it
// needs to choose the next job. It says how far the reading has come, and what that means for the jobs meanwhile.
func (e *evidence) keyProgress() string {
	total := max(e.Ready, e.UnreadKeys)
	percent := 100 * (total - e.UnreadKeys) / total
	effect := "only the keys that it has found take turns"
	if e.Latest {
		effect = "jobs with a key wait, because an unread job may replace them"
	}
	return fmt.Sprintf("The queue has read the keys of %d%% of its %s; until it has read all, %s", percent, count(total, "ready job"), effect)
}

// waitsOnlyForTransaction reports whether an open transaction is the only thing that holds jobs back. The queue's
// counts do not include those jobs, so it would otherwise be called empty, or be said to keep up.
func (e *evidence) waitsOnlyForTransaction() bool {
	seemsEmpty := e.backlog() == 0 && e.Rates == Rates{}
	seemsPrompt := e.Ready == e.Quiet || e.waited() < promptWait
	return e.Held.Messages > 0 && (seemsEmpty || seemsPrompt && e.Held.Age >= promptWait)
}

func (e *evidence) heldClause() string {
	return waiting(e.Held.Messages, "job") + " behind an open transaction"
}

// justStopped reports whether jobs were finishing often within the last minute, but none is leased or has ended
// recently. The list of workers may not show the cause yet, because an HTTP worker that has died counts as present for
// a while.
func (e *evidence) justStopped() bool {
	nothingEnded := e.Recent == Rates{Published: e.Recent.Published}
	return e.Leased == 0 && nothingEnded && e.Rates.finished()*Interval.Seconds() >= enoughJobs
}

// withoutProgress is the time for which jobs have been ready and none has finished.
func (e *evidence) withoutProgress() time.Duration { return min(e.LastFinish.Time, e.waited()) }

// finishOverdue reports whether workers seem to have stopped, although the last minute's rate still shows finished
// jobs. That is so if no job has finished for much longer than a handler usually takes, and several should have at that
// rate. A queue that is held back by its rate limit is expected to pause.
func (e *evidence) finishOverdue() bool {
	pause := e.withoutProgress()
	meanHandler := e.HandlerSeconds / float64(max(1, e.Handled))
	if pause < Interval || pause.Seconds() < overdueFactor*meanHandler || e.paced() {
		return false
	}
	return pause >= StuckAfter || e.Rates.finished()*pause.Seconds() >= enoughJobs
}

// circling reports whether workers take jobs and keep giving them back, by releasing or snoozing them, without
// finishing any. All leases are then new, which would otherwise look like workers that have just started.
func (e *evidence) circling() bool {
	givenBack := e.Rates.Released+e.Rates.Snoozed > 0
	return givenBack && e.Leased > 0 && e.longestLease < Interval && e.withoutProgress() >= StuckAfter
}

// snoozing reports whether most deliveries end in a snooze, as when a provider throttles the workers. One job that is
// snoozed often while others run for long is not enough.
func (e *evidence) snoozing() bool {
	r := e.Rates
	frequent := r.Snoozed > r.Acked+r.Failed && r.Snoozed*Window.Seconds() >= enoughJobs
	return frequent && (e.Snoozed > e.Leased || e.longestLease < Interval)
}

// trend returns the rates at which jobs arrive and finish. It uses a recent rate only after a marked change for the
// better, such as the end of a burst or the start of more workers, which the mean of a minute would hide.
func (e *evidence) trend() (in, out float64) {
	in, out = e.Rates.arriving(), e.Rates.finished()
	if recent := e.Recent.arriving(); recent < in/2 && in*Interval.Seconds() >= enoughJobs {
		in = recent
	}
	if recent := e.Recent.finished(); recent > 2*out && recent*Interval.Seconds() >= enoughJobs {
		out = recent
	}
	if e.Rate > 0 { // the measurement may include a burst, or the time before the rate was lowered
		out = min(out, float64(e.Rate)/secondsPerDay)
	}
	return in, out
}

// drainSeconds estimates how long the backlog takes to vanish, at the present rates of arriving and finishing jobs. It
// is valid only in the state Draining, where more jobs finish than arrive.
func (e *evidence) drainSeconds() float64 {
	in, out := e.trend()
	return float64(e.backlog()) / (out - in)
}

// limit returns a clause, with its leading semicolon, that names what may keep workers from taking more jobs, or "".
// For an ordered queue, where a reader would suspect the keys, it says so if the workers are simply busy.
func (e *evidence) limit() string {
	switch {
	case e.Limited:
		return "; max_in_flight is reached"
	case e.ConsumerLimited:
		return "; a worker has reached consumer_in_flight"
	case e.Ordered && !e.keyBound() && !e.paced() && e.Leased > 0:
		return "; all workers are busy"
	}
	return ""
}

// String is the time in words.
func (a Ago) String() string {
	if !a.Known {
		return "at least " + span(a.Time.Seconds())
	}
	return span(a.Time.Seconds())
}

// span names a time in the largest unit of which it has at least two.
func span(seconds float64) string {
	for _, unit := range []struct {
		seconds float64
		name    string
	}{{86400, "day"}, {3600, "hour"}, {60, "minute"}} {
		if seconds >= 2*unit.seconds {
			return count(uint64(math.Round(seconds/unit.seconds)), unit.name)
		}
	}
	return count(uint64(math.Round(seconds)), "second")
}

func factor(f float64) string {
	if f >= 10 {
		return strconv.FormatFloat(f, 'f', 0, 64)
	}
	return strings.TrimSuffix(strconv.FormatFloat(f, 'f', 1, 64), ".0")
}

// count is display.Count with thousands separators.
func count(n uint64, noun string) string {
	return grouped(n) + " " + display.Plural(n, noun, noun+"s")
}

// grouped is a number with thousands separators.
func grouped(n uint64) string {
	digits := strconv.FormatUint(n, 10)
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}

func waiting(n uint64, noun string) string {
	return count(n, noun) + display.Plural(n, " waits", " wait")
}
