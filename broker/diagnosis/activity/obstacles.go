package activity

import (
	"cmp"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	// RepeatedFailures is the number of failed attempts from which one job keeps failing, once it is StuckAfter old.
	RepeatedFailures = 3
	// StuckAfter is the time after its delivery from which one job is worth naming.
	StuckAfter = 30 * time.Second

	secondsPerDay = 86400
	maxFindings   = 3  // in one sentence
	maxQuoted     = 80 // characters of a key or an error
)

// Job is a job that holds up its queue.
type Job struct {
	Partition  uint32
	Offset     uint64
	Failures   uint16
	Waiting    uint64        // later jobs of its key, or unfinished parts of its batch
	Votes      uint64        `json:",omitzero"` // of an example: by how much its error outnumbers others
	HeldFor    time.Duration // 0 = it is not leased
	Deferred   bool          // it waits for its next attempt
	Key, Error string        // as Quote returns them
}

// Quote makes the start of a user's text safe for a sentence. An empty text stays empty.
func Quote(text string) string { return quote(text, maxQuoted) }

// QuoteRefusal is Quote for an error of the broker. It allows a longer text, because such an error names its cause
// last, and drops OwnTopicAdvice.
func QuoteRefusal(text string) string {
	text = strings.TrimSuffix(text, "; "+OwnTopicAdvice) // a diagnosis gives it only where it may apply
	return quote(text, 3*maxQuoted)
}

// quote returns text in quotes, shortened to limit characters. An empty text stays empty.
func quote(text string, limit int) string {
	if text == "" {
		return ""
	}
	quoted := fmt.Sprintf("%.*q", limit, text)
	if utf8.RuneCountInString(text) > limit {
		quoted += "…"
	}
	return quoted
}

// Outranks reports whether j is the greater obstacle. The order is total, so that every node names the same job.
func (j *Job) Outranks(o *Job) bool {
	return cmp.Or(cmp.Compare(j.Votes, o.Votes), cmp.Compare(j.Waiting, o.Waiting), cmp.Compare(j.Failures, o.Failures),
		cmp.Compare(o.Partition, j.Partition), cmp.Compare(o.Offset, j.Offset)) > 0
}

// worse returns the job that is the better example of a problem; see Job.Outranks. Either may be nil.
func worse(a, b *Job) *Job {
	if a == nil || b != nil && b.Outranks(a) {
		return b
	}
	return a
}

// refine completes the state and sentence that cause has found from the rates of the whole queue. It adds clauses for
// what those rates do not show: keys and priorities that hold jobs up, the largest findings, unusual counters, the rate
// limit and suspended rules. The original sentence is dropped if one key explains the whole backlog, or if a finding
// shows that the queue is not fine after all. Alerts match on states, so a state that already needs attention is never
// changed.
func (e *evidence) refine(state State, sentence string) (State, string) {
	if e.DeadLetters {
		return state, sentence
	}
	// Mark the counters that the state already explains, so that no clause repeats them.
	switch state {
	case Failing:
		e.explained |= failureLines
	case Paused:
		e.explained |= setOf(WaitsForResume)
	}
	var clauses []string
	if state.NeedsAttention() {
		clauses = append(clauses, sentence)
	}
	// Add what keys and priorities contribute. sole says that one key explains the whole backlog, and replaces the
	// sentence.
	if state.NeedsAttention() && state != Paused && state != NoWorker {
		clause, sole := e.keyClause()
		if sole && state != Failing && e.Rewinds == 0 {
			clauses = nil
		}
		if clause != "" {
			clauses = append(clauses, clause)
		}
		if clause := e.unfairBatch(); clause != "" {
			clauses = append(clauses, clause)
		}
		if clause := e.starved(); clause != "" {
			clauses = append(clauses, clause)
		}
	}
	// Add the largest findings. If the queue seemed fine, a significant finding or counter changes its state.
	found := e.findings(state)
	if !state.NeedsAttention() {
		switch {
		case len(found) > 0 && found[0].significant:
			state = found[0].state
		case e.accountNeedsAttention():
			state = Unusual
		default:
			clauses = append(clauses, sentence)
		}
	}
	for _, f := range found[:min(len(found), maxFindings)] {
		clauses = append(clauses, f.clause)
		e.explained |= f.lines
		if f.job != nil {
			e.name(f.job)
		}
	}
	clauses = append(clauses, e.unusualClauses()...)
	if e.rateBound() && state != Paused && state != NoWorker {
		clauses = append(clauses, e.rateClause())
		// These two states have no estimate of the time to drain, so add the least time that the rate limit allows.
		if (state == Behind || state == FallingBehind) && e.Rate > 0 && !e.snoozing() {
			// The first job of each token bucket may be due at once.
			if later := float64(e.Ready) - float64(max(1, e.Partitions-e.Shared)); later*secondsPerDay >= float64(e.Rate)*promptWait.Seconds() {
				clauses = append(clauses, "at that rate, the ready jobs need at least "+span(later*secondsPerDay/float64(e.Rate)))
			}
		}
	}
	if e.AtKeyRate > 0 && state != Paused && state != NoWorker {
		clauses = append(clauses, e.keyRateClause())
	}
	if clause := e.suspendedClause(); clause != "" {
		clauses = append(clauses, clause)
	}
	sentence = strings.Join(clauses, "; ")
	return state, strings.ToUpper(sentence[:1]) + sentence[1:]
}

// mostlySnoozed reports whether snoozed jobs are most of the backlog, and more than workers ack in a Window. A few acks
// must not hide them: a provider that refuses most jobs still accepts some.
func (e *evidence) mostlySnoozed() bool {
	return e.Snoozed > e.Ready+e.Leased && float64(e.Snoozed) > e.Rates.Acked*Window.Seconds()
}

// rateBound reports whether the queue's rate limit is what holds jobs back, so that a higher rate would deliver more.
// That needs a partition at its limit, and ready jobs that do not wait for their key or a quiet period anyway.
func (e *evidence) rateBound() bool {
	return e.AtRate > 0 && e.BehindKeys+e.Quiet+e.AtKeyRate < e.Ready
}

// keyRateBound reports whether most ready jobs wait for the rate of their key.
func (e *evidence) keyRateBound() bool { return 2*e.AtKeyRate > e.Ready }

// paced reports whether one of the two rates holds the queue back, so that pauses between its jobs are expected.
func (e *evidence) paced() bool { return e.rateBound() || e.keyRateBound() }

// keyRateClause says how many keys have used up their rate, how many jobs wait for that, and which key has most.
func (e *evidence) keyRateClause() string {
	clause := fmt.Sprintf("%s for the key_rate of %s in %s, and more workers do not help those",
		waiting(e.AtKeyRate, "job"), parse.FormatRate(e.KeyRate), count(e.KeysAtRate, "key"))
	j := e.BusiestAtRate
	if j == nil {
		return clause
	}
	key := "one key"
	if e.Readable && j.Key != "" {
		key = e.key(j)
	}
	return fmt.Sprintf("%s; %s has %d of them, from %s on", clause, key, j.Waiting, e.name(j))
}

// rateClause says that the queue's rate limits it. If the partitions do not share one bucket, it says how many of them
// have reached their part.
func (e *evidence) rateClause() string {
	if e.snoozing() { // a higher rate would only bring more refusals
		return "most deliveries end in a snooze, which uses up the queue's rate of " + parse.FormatRate(e.Rate)
	}
	clause := "the queue's rate of " + parse.FormatRate(e.Rate) + " is the limit"
	if e.AtRate < e.Partitions && e.Shared == 0 {
		clause += fmt.Sprintf(" in %d of %d partitions, which share it equally", e.AtRate, e.Partitions)
	}
	return clause
}

// keyBound reports whether most ready jobs wait for their keys, and few keys wait for a worker.
func (e *evidence) keyBound() bool {
	return e.Busiest != nil && 2*e.BehindKeys >= e.Ready && e.Returned <= max(1, e.Leased/2)
}

// keyClause returns a clause that says how the order within keys holds up the queue, or "". It prefers to name one job
// that blocks its key by failing, running long or waiting for a retry. Otherwise it describes one hot key or many busy
// ones. sole means that the named job blocks at least half of the ready jobs, and so explains the backlog by itself.
func (e *evidence) keyClause() (clause string, sole bool) {
	blocks := func(j *Job, why string) (string, bool) {
		return fmt.Sprintf("%s blocks %s of %s: it %s", e.name(j), count(j.Waiting, "later job"), e.key(j), why), 2*j.Waiting >= e.Ready
	}
	j := e.Busiest
	switch {
	case j == nil:
		return "", false
	case e.Blocking != nil && (2*e.Blocking.Waiting >= j.Waiting || !e.keyBound()):
		e.explained |= failureLines
		return blocks(e.Blocking, e.failures(e.Blocking))
	case j.HeldFor >= StuckAfter:
		return blocks(j, "has been leased for "+span(j.HeldFor.Seconds()))
	case j.Deferred:
		return blocks(j, "waits for its next attempt")
	case !e.keyBound():
		return "", false
	}
	futile := "the jobs of one key run one at a time, so more workers do not help"
	if e.KeyInFlight > 0 {
		futile = fmt.Sprintf("key_in_flight is %d, so more workers do not help", e.KeyInFlight)
	}
	if 2*j.Waiting >= e.Ready {
		return fmt.Sprintf("one key is hot: %s behind %s for %s, and %s", waiting(j.Waiting, "job"), e.name(j), e.key(j), futile), false
	}
	return fmt.Sprintf("%s for busy keys, %d of them behind %s for %s, and %s", waiting(e.BehindKeys, "job"), j.Waiting, e.name(j), e.key(j), futile), false
}

func (e *evidence) address(j *Job) string {
	return protocol.Address{Topic: e.Topic, Partition: j.Partition, Offset: j.Offset}.String()
}

// name returns the words that name a job in the diagnosis. It also remembers the first job that is named, which becomes
// Figures.Job.
func (e *evidence) name(j *Job) string {
	e.named = cmp.Or(e.named, e.address(j))
	return "job " + e.address(j)
}

// key returns the words for a job's key in the diagnosis. Keys are data, so the key itself is shown only to a user who
// may read the topic.
func (e *evidence) key(j *Job) string {
	if !e.Readable || j.Key == "" {
		return "its key"
	}
	return "the key " + j.Key
}

// failures says how often a job has failed, and its last error if the user may read the topic's messages.
func (e *evidence) failures(j *Job) string {
	text := "has failed " + count(uint64(j.Failures), "time")
	if e.Readable && j.Error != "" {
		text += ", last with " + j.Error
		if j.Error == lostLease {
			text += " (its worker stopped or hung, possibly because of another job)"
		}
	}
	return text
}

func percent(share float64) string {
	if share < 0.01 {
		return "less than 1%"
	}
	return fmt.Sprintf("%.0f%%", 100*share)
}
