package client

import (
	"context"
	"errors"
	"iter"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// Queue consumes a subscription of a topic. Each message is leased to one consumer, which settles it.
//
//	q, err := c.Queue("emails", "mailer", client.Visibility(time.Minute))
//	err = q.Work(ctx, 8, func(ctx context.Context, d *client.Delivery) error { … })
//
// A Queue is safe for concurrent use. Each call of Deliveries or Work is a separate consumer with its own
// connection.
type Queue struct {
	c   *Client
	cfg queue.Config
}

// Queue returns a Queue for a subscription of a topic. It sends nothing: the topic and subscription are created, unless
// NoCreate is set, when a consumer starts.
//
// Errors: BadName and all invalid options, joined.
func (c *Client) Queue(topic, subscription string, opts ...QueueOption) (*Queue, error) {
	cfg, err := newQueueConfig(subscription, opts)
	if err := errors.Join(protocol.ValidTopic(topic), err); err != nil {
		return nil, err
	}
	if cfg.Warning != "" {
		c.peer.Log.Warn(cfg.Warning, "topic", topic, "subscription", subscription)
	}
	cfg.Topic = topic
	q := &Queue{c: c, cfg: cfg}
	q.cfg.Wrap = q.wrapDelivery
	return q, nil
}

// Ensure creates the subscription, or changes the settings that the queue's options name if it exists. Call it before
// Work or Deliveries in a program that owns those settings. With Revision or Complete, the settings that no option
// names return to their defaults. A missing topic is created unless NoCreate is set.
func (q *Queue) Ensure(ctx context.Context) (protocol.SubscriptionInfo, error) {
	if q.cfg.NoCreate {
		if info, err := q.c.DescribeSubscription(ctx, q.cfg.Topic, q.cfg.Spec.Name); err != nil {
			return info, err
		}
	}
	info, err := q.declare(ctx)
	if errors.Is(err, protocol.UnknownTopic) && !q.cfg.NoCreate {
		if err = q.c.autoCreate(ctx, q.cfg.Topic); err == nil {
			return q.declare(ctx)
		}
	}
	return info, err
}

// autoCreate opens a topic once, which creates it if the broker's policy allows.
func (c *Client) autoCreate(ctx context.Context, topic string) error {
	ctx, cancel := context.WithTimeout(ctx, c.peer.RequestTimeout)
	defer cancel()
	cn, err := c.link.Conn(ctx)
	if err != nil {
		return err
	}
	opened, err := cn.Open(wire.NewCall(), topic, protocol.Open{}).AwaitOpened(ctx)
	if err == nil {
		_, _, err = cn.Start(wire.NewCall(), protocol.OpClose, opened.Handle, "", nil).Wait(ctx)
	}
	return err
}

// Deliveries yields messages as they are leased to this consumer, until ctx ends:
//
//	for d, err := range q.Deliveries(ctx) {
//		if err != nil { … }
//		…
//		err = d.Ack(ctx)
//	}
//
// A delivery may be settled later from any goroutine, until the loop ends. At most Prefetch deliveries, 16 by default,
// are unsettled at a time. Lost connections and transient errors are retried.
//
// The loop may continue after a *CorruptError, whose messages were nacked. Other errors end the iterator: the
// context's error, ErrClosed, UNKNOWN_TOPIC, UNKNOWN_PARTITION, UNKNOWN_SUBSCRIPTION if the queue was removed or is
// missing with NoCreate, and EXISTS if it has other settings.
func (q *Queue) Deliveries(ctx context.Context) iter.Seq2[*Delivery, error] {
	return func(yield func(*Delivery, error) bool) {
		for d, err := range queue.Deliveries(ctx, q.c.peer, &q.cfg) {
			if !yield(deliveryOf(d), err) {
				return
			}
		}
	}
}
