package activity

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// Queue is the reply to SUBSCRIPTION_ACTIVITY.
type Queue struct {
	Time time.Time `json:"time" doc:"By the broker's clock."`
	Figures
	Filtered uint64   `json:"filtered,omitzero" doc:"Messages that the queue's filter kept out."`
	Workers  []Worker `json:"workers" doc:"At most 100: first those that are present, then by the age of their oldest lease."`

	UnmatchedValues []string `json:"unmatched_values,omitempty" doc:"The values of the filter that no message has matched since the filter was set, or since the partitions got their leaders. At most 4,096 bytes."`

	LastMinute *LastMinute `json:"last_minute,omitzero" doc:"What came in, what waits and why, and how deliveries and jobs ended. Absent if no partition was measured."`
}

// Figures explain the backlog of a queue.
type Figures struct {
	State     State  `json:"state" doc:"The kind of diagnosis: idle, healthy, unusual, refusing, hanging, repeating, dying, discarding, expiring, job_failing, snoozed, measuring, draining, behind, falling_behind, stalled, failing, no_worker, paused, dead_letters, unavailable or unknown."`
	Diagnosis string `json:"diagnosis" doc:"One sentence for people."`
	Job       string `json:"job,omitzero" doc:"The address of the job that the diagnosis names, or of an example."`

	Commands []Command `json:"commands,omitempty" doc:"The commands that the diagnosis quotes."`

	Refusal *LastRefusal `json:"refusal,omitzero" doc:"The last request of a worker that the broker refused, if that was in the last minute or has stalled the queue."`

	Suspended []Rule `json:"suspended,omitempty" doc:"The rules that are suspended, or were in the last 10 s: fair, independent_keys, latest, order or priorities for lack of memory, key_limit while batches have keys of other partitions, and key_rate while steps inherit no key under latest."`

	Ready    uint64 `json:"ready"`
	Leased   uint64 `json:"leased"`
	Retrying uint64 `json:"retrying"`

	Cancelled  uint64 `json:"cancelled" doc:"Jobs that were cancelled, over the life of the queue."`
	Superseded uint64 `json:"superseded" doc:"Jobs that a newer job of their key replaced."`
	Purged     uint64 `json:"purged,omitzero" doc:"Jobs that were purged."`
	Skipped    uint64 `json:"skipped,omitzero" doc:"Messages that did not become jobs for another reason than the filter."`

	Demand *uint64 `json:"demand,omitzero" doc:"The jobs that are running or that more workers could start now: the number to scale workers by. Absent unless all partitions were measured."`

	BehindTransaction uint64  `json:"behind_transaction,omitzero" doc:"Jobs in and behind open transactions. They are in no other count until those have ended."`
	TransactionAge    float64 `json:"behind_transaction_seconds,omitzero" doc:"The age of the oldest of those transactions."`

	Unexamined uint64 `json:"unexamined,omitzero" doc:"Messages that the queue's filter has not examined yet. They are in no other count."`

	// KeptOut is Queue.Filtered, for the metrics and lists that have only the figures.
	KeptOut uint64 `json:"-"`

	Published float64 `json:"published_per_second" doc:"Like the other rates, the mean of the last minute."`
	Acked     float64 `json:"acked_per_second"`
	Failed    float64 `json:"failed_per_second" doc:"Attempts that were nacked or rejected, or whose lease expired."`
	Expired   float64 `json:"expired_per_second" doc:"Jobs that outlived their time to live or the retention."`

	OldestReady *float64 `json:"oldest_ready_seconds,omitzero" doc:"Since the oldest ready message was appended. Absent if none is ready."`
	Handler     *float64 `json:"handler_seconds,omitzero" doc:"The mean time from lease to ack or failure, including the wait in a worker's prefetch buffer. Absent if workers settled nothing in the last minute."`
	Drain       *float64 `json:"drain_seconds,omitzero" doc:"The estimated time until no job waits. Absent if the backlog does not shrink, or settlements are refused."`

	WorkerCount int `json:"worker_count" doc:"Workers that are not gone."`

	Partitions int `json:"partitions"`
	Measured   int `json:"partitions_measured" doc:"Those that the figures cover. The diagnosis says why others are missing."`
}

// Worker is the consumers of a queue that share a name.
type Worker struct {
	Name     string      `json:"name"`
	State    WorkerState `json:"state" enum:"connected,polling,silent,gone" doc:"polling: an HTTP or gateway worker that made a request within 30 s, and has not left. silent: it holds jobs, but is neither connected nor polling."`
	Clients  int         `json:"clients,omitzero" doc:"Of an SQS worker: the most receives that its address had open at one time in the last minute. Each counts in worker_count."`
	LastSeen float64     `json:"last_seen_seconds" doc:"0 while it is connected or waits in a receive."`
	Acked    uint64      `json:"acked" doc:"Since the partitions' current leaders first saw it."`
	Failed   uint64      `json:"failed" doc:"Nacked or rejected, in the same time."`
	Held     uint64      `json:"held" doc:"Messages that it has leased."`
	Oldest   *Lease      `json:"oldest_lease,omitzero"`
}

// Lease is the message that a worker has held longest.
type Lease struct {
	Partition uint32  `json:"partition"`
	Offset    uint64  `json:"offset"`
	Age       float64 `json:"age_seconds"`
}

// WorkerState says whether a worker is present.
type WorkerState string

// The states of a worker.
const (
	Connected WorkerState = "connected"
	Polling   WorkerState = "polling"
	Silent    WorkerState = "silent"
	Gone      WorkerState = "gone"
)

const (
	maxWorkers = 100
	pollGap    = 30 * time.Second // the longest pause of a worker that polls
)

// state classifies a worker. One that polls has no connection between its requests, so it counts as present for
// pollGap. An absent one is silent while it still holds leases.
func (w *WorkerReading) state() WorkerState {
	switch {
	case w.Connected:
		return Connected
	case w.Polls && w.Seen <= pollGap:
		return Polling
	case w.Held > 0:
		return Silent
	}
	return Gone
}

// Explain turns the summed readings of a queue's partitions into what the interfaces show: its figures, its workers and
// its diagnosis. c says which partitions the reading lacks. It estimates the time until the backlog is gone only if all
// partitions were measured, and no filter, refusal or open transaction makes that time unknowable.
func Explain(r *Reading, c Coverage, of Subject) Queue {
	q := Queue{Workers: []Worker{}, Figures: Figures{Ready: r.Ready, Leased: r.Leased, Retrying: r.Retrying, Partitions: c.Partitions, Measured: r.Partitions,
		Published: Round(r.Rates.Published), Acked: Round(r.Rates.Acked), Failed: Round(r.Rates.Failed), Expired: Round(r.Rates.Expired)}}
	q.Cancelled, q.Superseded, q.Purged = r.Cancelled, r.Superseded, r.Purged
	q.Skipped = r.Skipped
	q.Filtered, q.Unexamined = r.Filter.Filtered, r.Account.Counts[Unexamined]
	q.KeptOut = q.Filtered
	q.Demand = r.demand(c)
	q.BehindTransaction, q.TransactionAge = r.Held.Messages, Round(r.Held.Age.Seconds())
	q.LastMinute = r.Account.lastMinute(r.Held)
	if r.Ready > 0 && !r.DeadLetters {
		q.OldestReady = new(Round(r.Oldest.Seconds()))
	}
	if r.Handled > 0 {
		q.Handler = new(Round(r.HandlerSeconds / float64(r.Handled)))
	}
	// List the workers, and count them for the diagnosis.
	e := evidence{Reading: r, Subject: of}
	for name, w := range r.Workers {
		worker := Worker{Name: name, State: w.state(), Clients: w.Receives, LastSeen: Round(w.Seen.Seconds()), Acked: w.Acked, Failed: w.Failed, Held: w.Held}
		if w.Held > 0 {
			worker.Oldest, e.longestLease = &Lease{w.Partition, w.Offset, Round(w.HeldFor.Seconds())}, max(e.longestLease, w.HeldFor)
			e.holders++
			e.unseen.add(&w, Interval)
			e.silent.add(&w, pollGap)
		}
		// SQS clients at one address share a name, so each of their concurrent receives counts as a worker.
		if worker.State != Gone {
			e.workers += max(1, w.Receives)
			e.sqs = e.sqs || IsSQS(name) && worker.State == Polling
		}
		q.Workers = append(q.Workers, worker)
	}
	// A request was refused a moment ago, so some worker is alive, although the leaders may not know which.
	if e.refusedWithin(pollGap) {
		e.workers = max(1, e.workers)
		e.unseen, e.silent = absence{}, absence{}
	}
	slices.SortFunc(q.Workers, func(a, b Worker) int { return cmp.Or(cmp.Compare(b.rank(), a.rank()), cmp.Compare(a.Name, b.Name)) })
	q.Workers, q.WorkerCount = q.Workers[:min(len(q.Workers), maxWorkers)], e.workers

	q.State, q.Diagnosis = e.diagnose(c)
	q.Commands = of.commandsIn(q.Diagnosis)
	q.UnmatchedValues = e.unmatchedValues(c)
	q.Job, q.Suspended = e.named, r.Suspended
	q.Refusal = e.lastRefusal(q.State)
	// Estimate the time to drain. The first four cases leave it unknown.
	switch {
	case r.Partitions < c.Partitions:
	case r.Filter.Behind: // the backlog is not known yet
	case q.Refusal != nil && r.backlog() > 0: // the refused jobs may never end
	case r.Held.Messages > 0 && r.Held.Age >= promptWait: // nobody knows when the transaction ends
	case q.State == Draining:
		q.Drain = new(Round(e.drainSeconds()))
	case e.keyRateBound(): // it depends on the key with the most jobs, which is not known
	// The backlog has only just arrived, and will drain at the queue's rate limit.
	case q.State == Healthy && e.rateBound():
		q.Drain = new(Round(float64(r.Ready) * secondsPerDay / float64(max(1, r.Rate))))
	case q.State == Idle || q.State == Healthy:
		q.Drain = new(0.0)
	}
	return q
}

// rank orders workers for a listing, the highest first: those with leases by the age of their oldest, then idle ones,
// and last those that are gone.
func (w *Worker) rank() float64 {
	switch {
	case w.State == Gone:
		return -2 - w.LastSeen
	case w.Oldest == nil:
		return -1
	}
	return w.Oldest.Age
}

// Round keeps four significant digits, and all digits before the point.
func Round(v float64) float64 {
	if v <= 0 {
		return 0
	}
	scale := math.Pow10(max(0, 3-int(math.Floor(math.Log10(v)))))
	return math.Round(v*scale) / scale
}

// AppendTo appends the message to dst. It leaves out the last workers if their names are too long for one frame.
func (m *Queue) AppendTo(dst []byte) []byte {
	for fit := *m; ; fit.Workers = fit.Workers[:len(fit.Workers)/2] {
		if text := encode(&fit); len(text) <= maxReply {
			return protocol.AppendStr(dst, text)
		}
	}
}

// Decode reads the message from src. It also restores KeptOut, which is a copy of Filtered and is not sent.
func (m *Queue) Decode(src []byte) error {
	err := decode(src, m)
	m.KeptOut = m.Filtered
	return err
}

// QueueHistory is the reply to SUBSCRIPTION_HISTORY.
type QueueHistory struct {
	Points []QueuePoint `json:"points" doc:"One every 30 s for the last hour, the oldest first. Times at which no node took a sample are missing."`
}

// QueuePoint is a queue at one time. Its values are accurate to 0.5%.
type QueuePoint struct {
	Time      time.Time `json:"time"`
	Ready     float64   `json:"ready"`
	Leased    float64   `json:"leased"`
	Retrying  float64   `json:"retrying"`
	Published float64   `json:"published_per_second"`
	Acked     float64   `json:"acked_per_second"`
	Failed    float64   `json:"failed_per_second"`
	Partial   bool      `json:"partial,omitzero" doc:"It lacks partitions that had no leader, or whose leader is down or has restarted."`
}

// AppendTo appends the message to dst.
func (m *QueueHistory) AppendTo(dst []byte) []byte { return protocol.AppendStr(dst, encode(m)) }

// Decode reads the message from src.
func (m *QueueHistory) Decode(src []byte) error { return decode(src, m) }
