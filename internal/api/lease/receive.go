// Package lease receives and settles the messages of a queue for workers that keep no connection, whatever protocol
// they speak.
//
// The broker gives each message of such a worker a lease of its own, and counts the worker as a consumer while it holds
// one. This package has the rules that span partitions, which no single broker can apply: it chooses lanes strictly or
// by weight, serves partitions in turn, and hands out a retry that is on its last attempt alone, so that it is neither
// lost with a job that kills its worker nor takes others with it.
package lease

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

// brokerTimeout is how long the broker has for one step of a receive.
const brokerTimeout = 30 * time.Second

// slack is the share of a lease, as a divisor, that may pass before a receive returns it without renewing it.
const slack = 10

// Queue names a subscription.
type Queue struct{ Topic, Name string }

// Receiver is what the receives of one process share. Log is required. It is safe for concurrent use.
type Receiver struct {
	Log    *slog.Logger
	queues native.Table[Queue, turns]
}

// Request describes one receive.
type Request struct {
	Queue      Queue
	Max        int             // messages; at least 1
	Wait       time.Duration   // for the first message
	Visibility time.Duration   // 0 = the queue's setting
	Holder     string          // the worker's name in traces and dead letters
	Create     bool            // create a missing queue and topic
	LateAcks   bool            // the receipts are for AckLate
	Stop       <-chan struct{} // ends the wait early when it is closed
}

// Message is a leased message.
type Message struct {
	Receipt Receipt
	Attempt uint16
	Lane    protocol.Lane
	Record  *protocol.Record // valid during Encode
}

// Response is the protocol's side of a receive. M is a message in its encoding.
type Response[M any] interface {
	Encode(Message) M
	// Full reports that the response takes no further message. It is false while the response is empty.
	Full() bool
	// Check is called before the messages are returned. If it fails, they are released.
	Check() error
}

// Receive leases up to in.Max messages, and returns them with the length of their leases. It waits only while it has
// none. Messages that it leased and cannot return are released, which counts no attempt.
func Receive[M any](ctx context.Context, all *Receiver, s *native.Session, in Request, out Response[M]) ([]M, time.Duration, error) {
	names := protocol.QueueSubscribe{Consumer: 1, Holder: in.Holder, Spec: protocol.SubscriptionSpec{Name: in.Queue.Name}}
	if err := names.Check(); err != nil {
		return nil, 0, err
	}
	timer := time.NewTimer(in.Wait)
	defer timer.Stop()
	for mayCreate, pause := in.Create, time.Millisecond; ; pause = min(2*pause, time.Second) {
		var messages []M
		c := &collector{Request: &in, all: all, session: s, consumer: rand.Uint64() | 1, inbox: native.NewInbox(), full: out.Full,
			encode: func(m Message) { messages = append(messages, out.Encode(m)) }}
		errs, err := c.finish(ctx, c.collect(ctx, timer.C), out.Check)
		kept := messages[:0]
		for i := range errs { // withholding these because of the others would cost them an attempt
			if errs[i] == nil {
				kept = append(kept, messages[i])
			}
			err = cmp.Or(err, errs[i])
		}
		mayCreate = mayCreate && !c.waited // a queue that is deleted during the wait stays deleted
		switch {
		case len(kept) > 0 || err == nil:
			return kept, cmp.Or(in.Visibility, c.visibility), nil
		case mayCreate && (errors.Is(err, protocol.UnknownTopic) || errors.Is(err, protocol.UnknownSubscription)):
			if mayCreate, err = false, create(ctx, s, in.Queue); err != nil {
				return nil, 0, err
			}
		case errors.Is(err, native.ErrGrown): // the next collector has the new partitions
		case native.Transient(err):
			select {
			case <-time.After(pause):
			case <-timer.C:
				return nil, 0, err
			case <-ctx.Done():
				return nil, 0, err
			}
		default:
			return nil, 0, err
		}
	}
}

// create creates a queue, and its topic if that is missing.
func create(ctx context.Context, s *native.Session, q Queue) error {
	ctx, cancel := context.WithTimeout(ctx, brokerTimeout)
	defer cancel()
	_, err := s.Ask(ctx, protocol.OpSubscriptionCreate, protocol.SubscriptionIfMissing, q.Topic, &protocol.SubscriptionSpec{Name: q.Name})
	return err
}

// finish ends the subscriptions, releases the surplus and renews leases that have aged. It returns an error or nil for each
// message that was taken; if there are none to answer with, it returns only err or the reason for that.
func (c *collector) finish(request context.Context, err error, check func() error) ([]error, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(request), brokerTimeout)
	defer cancel()
	var subs []*native.Subscription
	for i := range c.parts {
		if sub := c.parts[i].sub; sub != nil {
			subs = append(subs, sub)
		}
	}
	if err := native.UnsubscribeAll(subs)(ctx); err != nil {
		c.all.Log.Debug("leases of a receive may last until their deadline", "error", err)
	}
	if c.take(c.inbox.Take()); c.turns != nil {
		c.turns.end(c.parts)
	}
	if gone := cmp.Or(request.Err(), check()); gone != nil {
		c.surplus, c.taken, err = append(c.surplus, spans(c.taken)...), nil, gone
	}
	if len(c.taken) == 0 {
		c.giveBack(request)
		return nil, err
	}
	spare := cmp.Or(c.Visibility, c.visibility) / slack
	errs := make([]error, len(c.taken))
	if c.renew || time.Since(c.since) >= spare {
		errs = Settle(ctx, c.session, c.Queue, c.taken, protocol.SettleItem{Verb: protocol.SettleExtend, Millis: c.millis()})
	}
	c.giveBackWithin(request, min(spare, time.Second)) // after the extend, because this may wait for a new leader
	if err := request.Err(); err != nil {
		c.all.Release(request, c.session, c.Queue, c.taken)
		return nil, err
	}
	return errs, nil
}

// giveBack releases what was leased and is not in the response. It may wait for a new leader.
func (c *collector) giveBack(request context.Context) {
	c.all.release(request, c.session, c.Queue, c.surplus)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(request), brokerTimeout)
	defer cancel()
	for i := range c.parts {
		if p := &c.parts[i]; p.cut {
			c.reclaim(ctx, p)
		}
	}
}

// giveBackWithin lets giveBack continue in the background after limit, because the response's leases are running.
func (c *collector) giveBackWithin(request context.Context, limit time.Duration) {
	if len(c.surplus) == 0 && !slices.ContainsFunc(c.parts, func(p part) bool { return p.cut }) {
		return
	}
	done := make(chan struct{})
	c.session.Go(func() {
		defer close(done)
		c.giveBack(request)
	})
	select {
	case <-done:
	case <-time.After(limit):
	}
}

// Release gives back the messages of a response that could not be sent, which counts no attempt. It also works after
// the request has ended.
func (all *Receiver) Release(request context.Context, s *native.Session, q Queue, receipts []Receipt) {
	all.release(request, s, q, spans(receipts))
}

func (all *Receiver) release(request context.Context, s *native.Session, q Queue, list []span) {
	if len(list) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(request), brokerTimeout)
	defer cancel()
	if err := errors.Join(settle(ctx, s, q, list, protocol.SettleItem{Verb: protocol.SettleRelease})...); err != nil {
		all.Log.Debug("leases that no worker holds last until their deadline", "error", err)
	}
}
