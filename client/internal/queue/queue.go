// Package queue implements a queue consumer for package client: it keeps the connection and the leases, splits
// incoming frames into deliveries, and settles them.
//
// A handler is abandoned only if it has a timeout. Go cannot stop a goroutine, so freeing its slot would run more
// handlers than were asked for.
//
// The client forms the sets of a handler, and quarters them for each failure. If the broker shrank its responses under
// unlimited attempts too, it would send every job alone after a long outage, even to workers whose jobs cannot fail
// each other.
//
// Package api/lease chooses among partitions separately. It fills one response with one request at a time, whereas this
// package keeps a prefetch window full with many, so shared code would need a branch in most of its rules.
package queue

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// MaxPrefetch limits Config.Prefetch. It is the largest value of the subscription setting consumer_in_flight.
const MaxPrefetch = 100_000

// DefaultPrefetch bounds the unsettled messages of Deliveries unless Config.Prefetch is set.
const DefaultPrefetch = 16

// Config configures a consumer.
type Config struct {
	Topic     string
	Spec      protocol.SubscriptionSpec
	NoCreate  bool   // do not create the topic or the subscription
	Holder    string // the consumer's display name
	Prefetch  int    // limit on leased, unsettled messages; 0 = adaptive
	Partition uint32
	One       bool          // only Partition; false = all
	Extend    time.Duration // how long leases are extended automatically; 0 = never
	Drain     time.Duration // time limit for stopping
	Timeout   time.Duration // of each handler; 0 = none
	Grace     time.Duration // for a cancelled handler to return
	Ascending bool          // protocol.QueueAscending, from Spec.From on; needs NoCreate
	Single    bool          // one SETTLE for each message
	Warning   string        // about the options, for the log

	// Wrap allocates a client.Delivery and returns the Delivery inside it, so that both take one allocation.
	Wrap func(attempt int) *Delivery

	// Failed is QueueHooks.Failed of package client. It may be nil.
	Failed func(d *Delivery, err error, verdict protocol.SettleVerb)

	// Lost is QueueHooks.LeaseLost of package client. It may be nil.
	Lost func(d *Delivery, err error)

	complete bool
}

// MarkComplete records that cfg.Spec is the queue's whole definition. An exported field or method of Config would become
// part of the public API, through client.QueueOption.
func MarkComplete(cfg *Config) { cfg.complete = true }

// IsComplete reports whether MarkComplete was called.
func IsComplete(cfg *Config) bool { return cfg.complete }

// Deliveries starts a consumer and iterates over the messages leased to it. See client.Queue.Deliveries.
func Deliveries(ctx context.Context, peer *wire.Peer, cfg *Config) iter.Seq2[*Delivery, error] {
	return func(yield func(*Delivery, error) bool) {
		if err := ctx.Err(); err != nil {
			yield(nil, err)
			return
		}
		c := start(peer, cfg, newWindow(1, cfg.Prefetch, cmp.Or(cfg.Prefetch, DefaultPrefetch)), nil)
		defer c.shutdown()
		defer context.AfterFunc(ctx, c.stop)()
		var loop worker
		for {
			d, err := c.take(&loop)
			if errors.Is(err, errStopped) {
				err = ctx.Err()
			}
			if !yield(d, err) || err != nil && !isDamage(err) {
				return
			}
		}
	}
}

// isDamage reports whether err is a *wire.CorruptError, which does not end the consumer.
func isDamage(err error) bool {
	var damage *wire.CorruptError
	return errors.As(err, &damage)
}
