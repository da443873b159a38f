package model

import (
	"fmt"
	"time"
)

// JobTopic is the history of a topic whose messages are jobs.
type JobTopic struct {
	Conditions
	Publishes []*Publish // by number
	Stored    []*Message // what a reader found at the end, in the order of each partition
	Queues    []*Queue

	ShortOfMemory   bool // the brokers may have to suspend rules
	ReadsInSteps    bool // a burst has more keys than a partition reads at a time
	TraceIncomplete bool // the rules of queues cannot be checked
}

// Publish is a job that a producer sent.
type Publish struct {
	Call
	Number   int
	Producer int
	HasID    bool
	Key      string        // empty = none
	Type     string        // empty = none
	Events   []string      // the values of the header that filters match
	Priority int           // 0 is the highest
	Due      time.Duration // 0 = not delayed
	TTL      time.Duration // its own, or else the topic's; 0 = none

	Address Address  // from the answer; a delayed job has only the partition
	Repeats []Repeat // with the same ID
	Change  *DelayChange
}

// Repeat is a publish with the ID of an earlier one that was confirmed.
type Repeat struct {
	Call
	OtherValue bool
	Duplicate  bool // the answer had the first position
	Conflict   bool // the answer was ID_CONFLICT
	Cancelled  bool // with Conflict: the answer said that the job was cancelled
}

// DelayChange cancels a delayed job or gives it another due time. Done means that the job was still waiting.
type DelayChange struct {
	Call
	Due time.Duration // Never = cancel
}

// Message is a stored job.
type Message struct {
	Address
	Number   int           // of its Publish
	Intact   bool          // the key, value and priority are the published ones
	At       time.Duration // when it was appended
	Sequence uint64        // the place of its publish in the partition's log; for a delayed job, that precedes its offset
	Redriven bool
	Redrives int    // how often
	OnlyFor  string // the queue to which it was redriven; empty = it is for all
	Read     bool   // a stream reader has got it

	CancelledIn []string // the queues that cancelled it while it was delayed, and so skip it
}

// QueueSettings are the settings of a queue that have a rule here.
type QueueSettings struct {
	Visibility             time.Duration
	MaxAttempts            int // 0 = no limit
	BackoffMin, BackoffMax time.Duration
	JitterPercent          int
	MaxInFlight            int
	ConsumerInFlight       int
	RatePerSecond          int     // 0 = no limit
	KeyRatePerSecond       float64 // 0 = no limit
	KeyInFlight            int     // 0 = no limit; 1 if Ordered
	Quiet                  time.Duration

	Ordered, Fair, Latest, StrictPriorities bool
	BackoffFreesKey                         bool
	LeaseCommitted                          bool
	DeadLetters, DeadExpired                bool
}

// Valid reports whether a queue can have the backoff. A change of one setting is judged by the settings that result.
func (s QueueSettings) Valid() bool { return s.BackoffMin <= s.BackoffMax }

// HeldRequests is a period in which the network held what a worker sent. All of that arrived at its end.
type HeldRequests struct {
	Period
	Worker string
}

// Queue is the history of one queue of a JobTopic.
//
// Clients cannot see in which order the broker decided things, so the broker's trace supplies that order. The model
// checks that the trace agrees with everything that clients saw, and then that each of its steps was allowed.
type Queue struct {
	Name string
	QueueSettings
	Slots   int // how many jobs all workers together can hold
	Filters Filters

	Deliveries []*Delivery
	Actions    []*Action
	Statuses   []Status
	Redrives   []Redrive
	Diagnoses  []Diagnosis // in order
	Pauses     []Period    // in which it was certainly paused

	HeldRequests []HeldRequests

	// These are read after the work has ended.
	Trace       []Event
	FinalStatus map[int]Status // by number
	Counts      Counts
	Withdrawn   *Withdrawn // nil = not read
	Letters     []Letter
	Outputs     []Address // the input of each message that a transaction stored
}

// Delivery is a job that reached a handler.
type Delivery struct {
	Address
	Number     int
	Intact     bool
	Worker     string
	Attempt    int
	At         time.Duration
	Settlement *Settlement // nil if the worker sent none

	Kept      bool // the worker extends the lease for as long as the handler runs
	Cancelled bool // the handler's context had ended when it began to settle
	Lost      bool // the worker was told that the lease is lost
}

// Settlement is a worker's answer to a delivery.
type Settlement struct {
	Call
	Kind   EventKind     // Acked, Nacked, Snoozed, Released or Dying
	Text   string        // the result or reason
	Delay  time.Duration // of a snooze, or of a nack that replaces the backoff
	Atomic bool          // the ack also stores an output

	NoResult bool // Text says why the ack has no result
}

// ActionKind is what an operator does to jobs.
type ActionKind string

// The actions.
const (
	Cancel   ActionKind = "cancel"
	Retry    ActionKind = "retry"
	Reject   ActionKind = "dead-letter"
	Purge    ActionKind = "purge"
	PurgeAll ActionKind = "purge the queue"
)

// Action is a request of an operator. Done means that it changed the job.
type Action struct {
	Call
	Kind   ActionKind
	Number int // not for PurgeAll
}

// State is the state of a job, as its status names it.
type State string

// The states.
const (
	StateDelayed   State = "delayed"
	StateReady     State = "ready"
	StateLeased    State = "leased"
	StateRetrying  State = "retrying"
	StateDying     State = "dying"
	StateAcked     State = "acked"
	StateDead      State = "dead"
	StateExpired   State = "expired"
	StateCancelled State = "cancelled"
	StateSettled   State = "settled" // it was filtered, or its outcome is no longer known
)

// Ended reports whether a job stays in the state.
func (s State) Ended() bool {
	return s == StateAcked || s == StateDead || s == StateExpired || s == StateCancelled || s == StateSettled
}

// Status is an answer about one job.
type Status struct {
	Call
	Number       int
	Waited       bool // the answer of a wait
	Follows      Moves
	Address      // of the job that the answer is about
	HasOffset    bool
	State        State
	Attempts     int
	Result       string
	SupersededBy uint64
	Filtered     bool
}

// String describes the answer. Without it, a Status would print as its Address.
func (s Status) String() string {
	return fmt.Sprintf("%s at %v attempts=%d result=%q superseded=%d filtered=%t", s.State, s.Address, s.Attempts, s.Result, s.SupersededBy, s.Filtered)
}

// Counts are the counters of a queue.
type Counts struct{ Accepted, Unsettled, Acked, Dead, Expired, Filtered int }

// Withdrawn counts the jobs that were cancelled or replaced, which also count as expired, and the messages that were
// filtered.
type Withdrawn struct{ Cancelled, Replaced, Filtered int }

// Letter is a dead letter.
type Letter struct {
	Origin   Address
	Intact   bool
	Attempts int
}

// EventKind is the kind of a trace event, as the manual names it.
type EventKind string

// The events of a job in a queue.
const (
	Delivered EventKind = "DELIVERED"
	Extended  EventKind = "EXTENDED"
	Released  EventKind = "RELEASED"
	Snoozed   EventKind = "SNOOZED"
	Nacked    EventKind = "NACKED"
	LeaseLost EventKind = "LEASE_LOST"
	Acked     EventKind = "ACKED"
	Dying     EventKind = "DYING"
	Dead      EventKind = "DEAD"
	Expired   EventKind = "EXPIRED"
	Cancelled EventKind = "CANCELLED"
	Filtered  EventKind = "FILTERED"
)

// Event is one event of a trace.
type Event struct {
	Address
	Kind      EventKind
	Sequence  uint64 // orders the events of a partition; equal for those that were decided together
	At, Until time.Duration
	Attempt   int
	Worker    string
	Reason    string
}

// String returns the event on one line.
func (e Event) String() string {
	return fmt.Sprintf("%v #%d %s attempt=%d worker=%q reason=%q until=%v", e.At, e.Sequence, e.Kind, e.Attempt, e.Worker, e.Reason, e.Until)
}

// Check returns the rules that the history breaks.
func (t *JobTopic) Check() (v Verdict) {
	t.checkPublishes(&v)
	t.checkIsolation(&v)
	if v.Failed() || t.TraceIncomplete { // the rules of queues assume a correct log
		return v
	}
	for _, q := range t.Queues {
		q.Trace = t.ownTrace(q)
		r := newReplay(t, q, &v)
		r.run()
		if v.Failed() { // the replay has stopped early
			return v
		}
		r.checkFiltered()
		r.checkSuspensions()
		r.checkRate()
		r.checkKeyRate()
		r.checkFairness()
		r.checkPrioritiesUnderRate()
		r.checkDeliveries()
		r.checkOutages()
		r.checkActions()
		r.checkStatuses()
		r.checkTotals()
		r.checkAccounts()
	}
	return v
}
