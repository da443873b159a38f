// Package jobs answers questions about the jobs of a partition: their status, results, successors, parts and flows.
// It takes what a queue has in memory under the partition's lock, and reads the rest from the log without that lock.
//
// A job can end by returning further jobs, its steps. Those are either successors, which form a chain, or a batch of parts
// with a callback that runs when the parts have ended. A flow is a job with all the steps that descend from it.
package jobs

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/partition/delays"
	"github.com/millrace-mq/millrace/broker/partition/delays/delaystate"
	"github.com/millrace-mq/millrace/broker/partition/flows/flowstate"
	"github.com/millrace-mq/millrace/broker/partition/ids/idstate"
	"github.com/millrace-mq/millrace/broker/partition/letters"
	"github.com/millrace-mq/millrace/broker/partition/log/logindex"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnindex"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// Never is the time that is left to a job without an expiry.
const Never = time.Duration(math.MaxInt64)

// Host is the partition in which jobs are looked up. None of its methods may be called while a Queue is locked.
type Host interface {
	// OpenQueue waits until a new queue has its messages, and lets its filter examine the newest.
	OpenQueue(ctx context.Context, name string) (OpenedQueue, error)
	// OpenQueueAsItIs does not wait. The jobs that the queue has not reached appear to be ready.
	OpenQueueAsItIs(name string) OpenedQueue
	// PositionOf looks up a message ID.
	PositionOf(id string) (at idstate.Position, found bool)

	// Relaying reports whether some messages of a transaction are not stored yet.
	Relaying(serial uint64) bool
	// Arrival returns a channel to wait on for those messages, or nil if they are stored.
	Arrival(serial uint64) <-chan struct{}

	// HasDeadSteps is false if no queue remembers a dead step.
	HasDeadSteps() bool
	// LetterFate calls FindLetterFate in the dead-letter topic with that name, wherever the letter may be stored.
	LetterFate(ctx context.Context, topic string, d Death) (LetterFate, error)
}

// OpenedQueue is the only way to a Queue. Its methods fail with protocol.UnknownSubscription if there is none.
type OpenedQueue interface {
	Name() string
	// Lock takes the partition's lock, unless it fails. Expired IDs are forgotten first.
	Lock() (Queue, error)
	// With locks the queue for a call of use, and first gives it the visible messages.
	With(use func(Queue)) error
	// WithExpiry locks the queue for a call of use, and first ends the job at offset if it has expired. left is the time until
	// the job's own expiry, or Never. It is read with frames.
	WithExpiry(frames *storage.FrameReader, offset uint64, use func(q Queue, left time.Duration) error) error
}

// Queue is a queue whose partition is locked. It must not be used after Unlock.
type Queue struct {
	Locked
	Now          int64 // when the lock was taken, in ns since 1970
	Source       letters.LetterSource
	DeadLetter   string        // the topic of its dead letters
	TTL          time.Duration // the time to live of its jobs, by the topic's settings; 0 = none
	Machine      *queue.Queue
	Batches      *flowstate.Table
	OutcomeIndex *logindex.Index   // where the log has the failures and the end of each offset
	Progress     map[uint64]string // by offset
	Rewound      uint64            // the index of the record that began its last replay; 0 = none
}

// Locked is what the partition does for a Queue.
type Locked interface {
	Unlock()
	// Extend gives the queue the messages before an offset.
	Extend(end uint64)
	// Watch returns the queue's changes, which from now on include those of delayed messages.
	Watch() *Changes
	// PositionOf looks up a message ID.
	PositionOf(id string) (at idstate.Position, found bool)
	// Ticket returns a delayed batch if it is waiting, and where the log may have its end.
	Ticket(index uint64) (t delaystate.Ticket, waiting bool, end []logindex.Range)
	// MayHaveSteps is false if no flow has reached the partition.
	MayHaveSteps() bool
	// CancelledEarlier lists the dead jobs that removed queues of the same name have cancelled, in ascending order.
	CancelledEarlier() []uint64
}

// Finder looks up the jobs of one partition.
//
// Ownership: safe for concurrent use.
type Finder struct {
	log     *partlog.Log
	tracker *txnindex.Tracker
	delays  *delays.Service
	host    Host
}

// NewFinder returns the Finder of a partition.
func NewFinder(log *partlog.Log, t *txnindex.Tracker, delayed *delays.Service, host Host) *Finder {
	return &Finder{log: log, tracker: t, delays: delayed, host: host}
}

// search begins the lookup of a job of a queue.
func (x *Finder) search(queue OpenedQueue) jobSearch {
	return jobSearch{finder: x, log: x.log, queue: queue}
}

// unknown returns a protocol.UnknownJob error whose text begins with the topic and partition, so that format continues
// the sentence.
func (x *Finder) unknown(format string, args ...any) error {
	return &protocol.Error{Code: protocol.UnknownJob, Detail: fmt.Sprintf("%s/%d ", x.log.Topic.Name(), x.log.Number) + fmt.Sprintf(format, args...)}
}

// openForLookups prepares a request about jobs, so that its answer is not out of date. It waits until a new queue has
// its messages, and in a cluster confirms that this node is still the partition's leader.
func (x *Finder) openForLookups(ctx context.Context, name string) (OpenedQueue, error) {
	if _, err := x.log.Ready(); err != nil {
		return nil, err
	}
	queue, err := x.host.OpenQueue(ctx, name)
	if err != nil {
		return nil, err
	}
	if x.log.Replicated() {
		if _, err := x.log.ReadBarrier(ctx); err != nil { // a former leader would report a state that is out of date
			return nil, clusterapi.ErrNotLeader
		}
	}
	return queue, nil
}

// awaitDecision waits for the commit of the record at index, on which an answer depends. Otherwise a client could be
// told of an outcome that a crash or a failover then undoes. It does not wait for the index 0, nor in a topic that
// shows records before they are durable.
func (x *Finder) awaitDecision(ctx context.Context, index uint64) error {
	if index > 0 && (x.log.Replicated() || x.log.VisibleWhenDurable()) {
		return x.log.AwaitCommit(ctx, index)
	}
	return nil
}
