// Package behavior is one suite of queue and stream rules, which every interface of the broker must pass. An interface
// supplies a Driver and calls Run:
//
//	func TestBehaviorOverHTTP(t *testing.T) {
//		behavior.Run(t, behavior.Interface{Driver: httpDriver{}, Serve: …})
//	}
//
// The cases come from guarantees.md, queues.md, jobs.md and groups.md in docs/applications and docs/reference. They run in virtual time,
// or for the Python and TypeScript clients in real time. Topics and queues are created
// and inspected with the Go client; messages go through the driver.
package behavior

import (
	"context"
	"net"
	"time"

	"github.com/millrace-mq/millrace/broker/node"
	"github.com/millrace-mq/millrace/client"
)

// Interface describes one way to use the broker.
type Interface struct {
	Driver Driver

	// Column is the heading of the interface in docs/applications/interfaces.md, whose table must agree with Lacks.
	Column string

	// Serve adds the interface's listener to a node, each time that the node starts. nil = the native protocol.
	Serve func(*node.Node, net.Listener)

	// Status returns the status of a job. nil = the interface lacks Statuses.
	Status func(ctx context.Context, e Endpoint, l Lookup) (Status, error)

	// Ask makes a call, and returns its answer. nil = the interface has no calls.
	Ask func(ctx context.Context, e Endpoint, q Question) (string, error)

	// Declare applies a program's declaration of its queue. nil = the interface has none.
	Declare func(ctx context.Context, e Endpoint, d Declaration) error

	// Routes are all the ways in which the interface accepts a value.
	Routes []Route

	// Queue is the name of the queue on which the driver works. Empty = it can work on any.
	Queue string

	// Handlers is set for a client library, whose worker runs handlers in the user's process. Only then do cases use
	// Worker.Timeout, Message.Timeout, Step.Until and FailWithCause.
	Handlers bool

	// Flows is set if the driver knows Step.Then, Step.Batch, Step.Progress, Job.Parts and Message.MaxAttempts.
	Flows bool

	// Lacks says why the interface cannot express a feature. Cases that need it are skipped with that reason.
	Lacks map[Feature]string
}

// Driver does what a user's program would do. It may reconnect, repeat and extend leases as the interface's
// documentation says, but implements no rule of the broker. The text of a refusal contains its wire code, such as
// ID_CONFLICT. Methods may be called concurrently.
type Driver interface {
	// Publish stores one message. It gives up on a full topic within 15 s.
	Publish(ctx context.Context, e Endpoint, m Message) (Receipt, error)

	// Work runs a worker until ctx ends and it has drained, and then returns nil. It creates its queue only
	// with Worker.Match.
	Work(ctx context.Context, e Endpoint, w Worker) error

	// Follow reads the topic from its start, across outages, until ctx ends, and then returns nil.
	Follow(ctx context.Context, e Endpoint, deliver func(Record)) error

	// Resume is a short-lived reader that returns the next n messages, which exist. position is empty at first, and
	// then what the previous call returned. A driver whose position is stored in the broker returns none.
	Resume(ctx context.Context, e Endpoint, position string, n int) (records []Record, next string, err error)

	// Cancel cancels a delayed message, and reports whether it was waiting.
	Cancel(ctx context.Context, e Endpoint, r Receipt, freeID bool) (bool, error)

	// Purge discards a queue's unsettled messages, and returns their number.
	Purge(ctx context.Context, e Endpoint, queue string) (uint64, error)

	// Redrive publishes all dead letters of the topic again.
	Redrive(ctx context.Context, e Endpoint, onlyFailed bool) error
}

// Topic is the topic of every case.
const Topic = "t"

// Endpoint is how a driver reaches the interface.
type Endpoint struct {
	Addrs []string // of every node, running or not
	Dial  func(ctx context.Context, network, addr string) (net.Conn, error)

	kept *kept // nil = each call connects
}

// Feature is something that a case needs and an interface may lack.
type Feature string

// The features.
const (
	Queues     Feature = "queues"        // Driver.Work
	Streams    Feature = "streams"       // Driver.Follow and Driver.Resume
	Priorities Feature = "priorities"    // Message.Lane
	Delays     Feature = "delays"        // Message.Delay
	Cancelling Feature = "cancelling"    // Driver.Cancel
	TTLs       Feature = "times to live" // Message.TTL
	IDs        Feature = "message IDs"   // Message.ID
	Purging    Feature = "purging"       // Driver.Purge
	Redriving  Feature = "redriving"     // Driver.Redrive
	Fencing    Feature = "refusing the ack of an earlier delivery"
	Rejecting  Feature = "dead-lettering a job"        // Dead
	Releasing  Feature = "releasing a job"             // Release
	RetryDelay Feature = "a delay for one retry"       // Step.RetryIn
	SetLease   Feature = "setting one lease"           // Step.Lease
	Reasons    Feature = "reasons of failures"         // Reason; without it, the cases do not look for it
	Positions  Feature = "positions of messages"       // Receipt.Partition and Receipt.Offset
	FreeStop   Feature = "a stop without attempts"     // jobs that Worker.Drain cuts short are released
	Snoozing   Feature = "snoozing"                    // Snooze
	Statuses   Feature = "statuses"                    // Interface.Status and Worker.Results
	JobControl Feature = "job control"                 // Lookup.Cancel, and the settings from fair to retain
	Following  Feature = "following a job"             // Lookup.Follow, IDs with a time, and the types of jobs
	Flows      Feature = "flows"                       // Interface.Flows
	SharedRate Feature = "one rate for all partitions" // the setting rate
	FreedKeys  Feature = "freeing a key in backoff"    // backoff_frees_key
	Inheriting Feature = "steps that inherit"          // by default
	Filters    Feature = "filters"                     // they see Message.Header
	Matching   Feature = "working with a filter"       // Worker.Match, and a filter on the driver's queue
	Sets       Feature = "handlers of several jobs"    // Worker.SetSize; only with Interface.Handlers
	Completing Feature = "complete declarations"       // Declaration.Complete
	Outages    Feature = "outlasting outages"          // the worker repeats its requests, and reclaims its jobs

	SharedInFlight Feature = "one max_in_flight for all partitions"
	StrictIDs      Feature = "conflicts of headers and cancelled IDs"
)

// Message is what a driver publishes.
type Message struct {
	Key, Value string // an empty key is none
	Header     string // the value of the header HeaderName; empty = no header
	Lane       client.Lane
	Delay, TTL time.Duration
	ID         string
	Timeout    time.Duration // overrides Worker.Timeout

	MaxAttempts uint16 // 0 = the queue's
}

// HeaderName is the name of Message.Header.
const HeaderName = "h"

// Receipt is the answer to a publish.
type Receipt struct {
	Partition uint32
	Offset    uint64 // 0 if it is delayed
	Ticket    uint64 // 0 unless it is delayed
	Duplicate bool
}

// Record is a message as a reader or worker gets it.
type Record struct {
	Partition  uint32
	Offset     uint64
	Key, Value string
}

// Route is one way to publish a value.
type Route struct {
	Name    string
	Accepts func(value string) bool // nil = any bytes
	// Send publishes the value under a key that is also a valid name: at least once, within 2 s after it returns.
	Send func(ctx context.Context, e Endpoint, key, value string) error
}

// Worker describes one worker process.
type Worker struct {
	Queue    string
	Match    string        // the filter with which the worker creates its queue
	Slots    int           // jobs at a time
	NoExtend bool          // leases are not extended while their jobs run
	Drain    time.Duration // how long running jobs may take after a stop; then they are cut short
	Timeout  time.Duration // of a handler; 0 = none
	Abandons bool          // it must give up on hung handlers, which Go does only if it has a timeout
	Snooze   time.Duration // how long a job snoozes
	Results  bool          // acks carry a result that ends with ResultText

	// SetSize, if not 0, makes the handler take sets of up to this many jobs, and Slots count sets. Start is called for
	// each job of a set. The set ends when all its steps have, and each job has its step's outcome. It needs Sets.
	SetSize int
	SetWait time.Duration // how long a set waits for more jobs

	// Start is called when a job starts, and says what it does.
	Start func(Job) Step
}

// Job is one delivery.
type Job struct {
	Record
	Attempt int
	Parts   []Part // of a callback
	SetSize int    // how many jobs its set has; 0 without Worker.SetSize
}

// Part is how a part of a batch has ended.
type Part struct{ State, Result string }

// Batch is the values of the parts and the callback that a job returns.
type Batch struct {
	Parts    []string
	Callback string
}

// Step is what a job does. It does not notice a lost lease, and settles anyway.
type Step struct {
	Lease   time.Duration // first, the job sets its lease to end after this time; 0 = it does not
	Takes   time.Duration
	Finish  <-chan struct{} // with Outages: closing it ends the job before Takes is over
	Result  Result
	Until   <-chan struct{} // if set, the job ignores its cancellation, and hangs until this is closed
	Returns string          // with Ack: the result
	RetryIn time.Duration   // with Fail; 0 = the queue's backoff

	Progress string   // reported before Takes begins
	Then     []string // with Ack: the values of its successors
	ThenIn   string   // their topic; empty = that of the job
	Batch    *Batch   // with Ack
}

// Result is how a job ends.
type Result int

// The results.
const (
	Ack Result = iota
	Fail
	Dead
	Release
	Snooze
	FailWithCause // an error that wraps another, which has the Reason
	FailSet       // the handler of the job's set fails as a whole
)

// Reason is what a job gives as the reason of Fail, Dead and Snooze.
const Reason = "out of paper"

// ResultText is the end of a job's result.
const ResultText = "sent ✓"

// Lookup names a job by its ID, or else by its receipt.
type Lookup struct {
	Receipt
	Queue, ID string
	Wait      time.Duration // for the job to end; then the status is returned either way
	Cancel    bool          // cancel the job, and return the status that this answers
	Follow    bool          // without Wait, answer for the last job that replacements and redrives lead to
}

// Status is what has become of a job.
type Status struct {
	State         string
	Ended         bool
	Filtered      bool
	Attempts      int
	Error, Result string
	NextAttempt   time.Time `json:"next_attempt"`
	Progress      string
}
