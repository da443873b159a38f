// Package redrive returns dead letters to their queues and groups, or drops them, for package client.
//
// It reads a page of letters to choose among them, leases the chosen ones, and moves each by storing a copy and acking it.
//
// The broker has no request for a redrive: dead letters are a queue, so the client can apply its own rate, filter and
// count. Even a filtered redrive leases its letters, because two redrives that acked by offset would both publish the
// same letter. A move is a transaction, since a message ID would cover only id_window, and a large redrive would use up
// the topic's IDs.
package redrive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/reader"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/client/jobtrack"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// Subscription is the queue through which dead letters are redriven.
const Subscription = "dead-letters"

// Client is what a redrive uses of a client.
type Client struct {
	Admin
	Producers *producer.Set

	// LetterQueue returns the options for consuming the letters of a partition.
	LetterQueue func(topic string, partition uint32, prefetch int) (queue.Config, error)
}

// Admin is the administrative calls of client.Client that a redrive makes.
type Admin interface {
	DescribeTopic(ctx context.Context, name string) (protocol.TopicInfo, error)
	DescribeSubscription(ctx context.Context, topic, name string) (protocol.SubscriptionInfo, error)
	Subscriptions(ctx context.Context, topic string) iter.Seq2[protocol.SubscriptionInfo, error]
	Peek(ctx context.Context, topic string, partition uint32, name string, state protocol.MessageState, from uint64) iter.Seq2[protocol.PeekItem, error]
	Trace(ctx context.Context, topic string, m protocol.Trace) iter.Seq2[protocol.TraceEvent, error]
	Committed(ctx context.Context, group, topic string, partitions ...uint32) ([]protocol.GroupStart, error)
}

// Options are those of client.Options, which documents them, and Drop.
type Options struct {
	Rate       float64
	Limit      uint64
	Filter     func(*wire.Record) bool
	Into       string
	DryRun     bool
	OnlyFailed bool
	Confirm    func(*wire.Record) (bool, error)
	Drop       bool // letters are acked without being republished
}

// Run implements Redrive and DropDeadLetters of client.Client. It checks the options, works through the partitions
// of the dead-letter topic one after another, and then combines the counts and errors.
func Run(ctx context.Context, c Client, deadLetters string, o Options) (Stats, error) {
	r := &redrive{c: c, peer: c.Producers.Peer, link: c.Producers.Link, topic: deadLetters, o: o,
		targets: make(map[string]destination), stats: Stats{Topics: make(map[string]uint64)}}
	// Check the options and the dead-letter queue.
	if o.Into != "" {
		if err := protocol.ValidClientTopic(o.Into); err != nil {
			return r.stats, err
		}
	}
	if o.Rate < 0 {
		return r.stats, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("Rate = %v is negative", o.Rate)}
	}
	if o.OnlyFailed && o.Into != "" {
		return r.stats, &protocol.Error{Code: protocol.BadRequest, Detail: "a redrive into another topic cannot be limited to the queues that failed"}
	}
	if err := r.checkTopic(ctx); err != nil {
		return r.stats, err
	}
	info, err := c.DescribeSubscription(ctx, deadLetters, Subscription)
	if err != nil {
		return r.stats, err
	}
	if info.Spec.Settings.Paused() && !o.DryRun {
		return r.stats, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("queue %s of %s is paused", Subscription, deadLetters),
			Hint: fmt.Sprintf("resume it first: millrace queues resume %s %s", deadLetters, Subscription)}
	}
	// Set up the redrive's state, and work through the partitions.
	settings := info.Spec.Settings
	// A redrive cannot lease more letters at once than the queue and the client allow.
	r.window = int(min(settings.Get(protocol.SettingConsumerInFlight), settings.Get(protocol.SettingMaxInFlight), queue.MaxPrefetch))
	r.ascending = settings.Get(protocol.SettingOrdered) == 0
	r.finished = make(chan struct{}, r.window)
	r.producers, r.queues = make(map[producerKind]*producer.Producer), make(map[[2]string]describedQueue)
	r.queuesOfInto = sync.OnceValues(func() ([]describedQueue, error) { return r.listQueuesOfInto(ctx) })
	r.groups = make(map[groupInPartition]error)
	r.keysInFlight = make(map[string]*producer.Producer)
	r.cancelled = jobtrack.NewRedriveChecker(r.link, time.Now)
	r.full = &fullTopics{topics: make(map[string]fullTopic)}
	r.begun = r.peer.Now()
	for i := range info.Partitions {
		if err = r.partition(ctx, &info.Partitions[i]); err != nil || r.limitReached() {
			break
		}
	}
	// Close the producers, so that no callback changes the counts any more.
	var closeErr error
	for _, p := range r.producers {
		closeErr = errors.Join(closeErr, p.Close(ctx)) // no callback comes any more
	}
	var whyUntried string
	if r.untried > 0 {
		whyUntried = r.whyUntried(ctx)
	}
	// Combine the counts and errors.
	r.mu.Lock()
	defer r.mu.Unlock()
	if more := r.stats.Failed - uint64(len(r.errs)); more > 0 {
		r.errs = append(r.errs, fmt.Errorf("%s of %s failed; only the first %d errors are shown", display.Count(more, "more dead letter"), r.topic, maxErrors))
	}
	unfit, refusals := r.full.report()
	r.stats.Failed += unfit
	r.errs = append(refusals, r.errs...)
	for i, e := range r.errs {
		r.errs[i] = jobwire.LetterRefusedError{Err: e}
	}
	if r.untried > 0 {
		r.errs = append(r.errs, fmt.Errorf("did not try %s of %s that the queue %s withheld: %s",
			display.Count(r.untried, "selected dead letter"), r.topic, Subscription, whyUntried))
	}
	return r.stats, errors.Join(append(r.errs, err, closeErr)...)
}

// redrive is the state of one Redrive or DropDeadLetters.
type redrive struct {
	// immutable
	c      Client
	peer   *wire.Peer
	link   *wire.Link
	topic  string
	o      Options
	window int   // the most letters that may be leased at once
	begun  int64 // ns of the client's clock
	full   *fullTopics

	// owned by the caller of Redrive
	ascending    bool                   // the queue is not ordered, so it can lease from a given offset
	targets      map[string]destination // by topic
	producers    map[producerKind]*producer.Producer
	queues       map[[2]string]describedQueue // by topic and name
	groups       map[groupInPartition]error   // the results of checkGroup
	queuesOfInto func() ([]describedQueue, error)
	keysInFlight map[string]*producer.Producer // by key: the producer that sent the last copy with it
	sent         uint64
	scope        *binding.Scope    // of a drop: the topic at its start
	newest       uint64            // of a drop: the latest timestamp of a selected letter
	untried      uint64            // selected letters that stayed ready and were not delivered
	held         []*queue.Delivery // leased letters that were not moved; releaseHeld releases them
	cancelled    *jobtrack.CancellationChecker
	postponed    []uint64 // the offsets of the callbacks in the current partition
	secondScan   bool     // the partition is being scanned again, for the postponed callbacks
	batch        atomicBatch
	inFlight     int // moves whose completion has not been received from finished

	finished chan struct{} // one entry per completed move; its capacity is window, which also bounds inFlight

	// guarded by mu
	mu     sync.Mutex
	stats  Stats
	errs   []error
	failed []*queue.Delivery // letters that could not be moved; releaseHeld releases them
}

func (r *redrive) limitReached() bool { return r.o.Limit > 0 && r.sent >= r.o.Limit }

// checkTopic protects a drop from a topic that is deleted and created again while it runs: the offsets that it has
// selected would then name other letters. The first call records the topic's ID, and later calls fail if the ID has
// changed.
func (r *redrive) checkTopic(ctx context.Context) error {
	if !r.o.Drop {
		return nil
	}
	if err := protocol.ValidTopic(r.topic); err != nil {
		return err
	}
	var info protocol.TopicInfo
	reply, err := r.link.Request(ctx, protocol.OpTopicDescribe, protocol.DescribeIdentity, r.topic, nil)
	if err == nil {
		err = info.Decode(reply)
	}
	if err != nil {
		return err
	}
	r.scope = cmp.Or(r.scope, &binding.Scope{Topic: info.ID})
	return r.scope.CheckTopic(r.topic, info.ID)
}

// read yields the records of a partition between two positions, including those that are meant for one queue.
func (r *redrive) read(ctx context.Context, topic string, partition uint32, from uint64, to protocol.Position, skipCorrupt bool) iter.Seq2[*wire.Record, error] {
	cfg := &reader.Config{Topic: topic, Partition: partition, One: true, From: protocol.At(from), To: to, Bounded: true,
		Credit: reader.DefaultCredit, SkipCorrupt: skipCorrupt, QueueOnly: true}
	return reader.Records(ctx, r.peer, cfg, func(rec *wire.Record) *wire.Record { return rec })
}
