// Package lease receives and settles the messages of a queue for workers that keep no connection, whatever protocol
// they speak.
//
// The broker gives each message of such a worker a lease of its own, and counts the worker as a consumer while it holds
// one. This package has the rules that span partitions, which no single broker can apply: it chooses lanes strictly or
// by weight, serves partitions in turn, and hands out a retry that is on its last attempt alone, so that it is neither
// lost with a job that kills its worker nor takes others with it. The smaller sets that a partition delivers near
// the limit are not filled up.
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

// growthInterval is how often a waiting receive in a gateway looks for new partitions.
const growthInterval = 2 * time.Second

// slack is the share of a lease, as a divisor, that a receive may spend on other partitions, or let pass without
// renewing the lease.
const slack = 10

// Queue names a subscription.
type Queue struct{ Topic, Name string }

// Receiver is what the receives of one process share. Log is required. It is safe for concurrent use.
type Receiver struct {
	Log    *slog.Logger
	queues native.Table[Queue, partitionScheduler]
}

// Request describes one receive.
type Request struct {
	Queue      Queue
	Max        int             // messages; at least 1
	Wait       time.Duration   // for the first message
	Visibility time.Duration   // 0 = the queue's setting
	Holder     string          // the worker's name in traces and dead letters
	Create     bool            // create a missing queue and topic
	LedOnly    bool            // leave out the partitions whose leader is missing, instead of waiting for one
	LateAcks   bool            // the receipts are for SettleLate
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
	until, timer := time.Now().Add(in.Wait), time.NewTimer(in.Wait)
	defer timer.Stop()
	for mayCreate, first, pause := in.Create, true, time.Millisecond; ; first, pause = false, min(2*pause, time.Second) {
		var messages []M
		c := &collector{Request: &in, all: all, session: s, consumer: rand.Uint64() | 1, inbox: native.NewInbox(), full: out.Full,
			encode: func(m Message) { messages = append(messages, out.Encode(m)) }, inspect: s.Inspect}
		if first {
			c.inspect = s.Recent
		}
		errs, err := c.finish(ctx, c.collect(ctx, timer.C), out.Check)
		timer.Reset(time.Until(until)) // collect may have taken its only value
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
		case errors.Is(err, native.ErrGrown), first && errors.Is(err, protocol.UnknownPartition): // the next collector asks again
		case errors.Is(err, protocol.LeaseLost): // the leases ended before their extend, so nothing was received
			select {
			case <-timer.C:
			case <-in.Stop:
			default:
				if in.Wait > 0 {
					continue
				}
			}
			return nil, cmp.Or(in.Visibility, c.visibility), nil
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

// finish ends the subscriptions, sets or renews the leases and releases the surplus. It returns an error or nil for each
// message that was taken; if there are none to answer with, it returns only err or the reason for that.
func (c *collector) finish(request context.Context, err error, check func() error) ([]error, error) {
	c.unsubscribe(request)
	if c.overdue != nil {
		c.overdue.Stop()
	}
	if gone := cmp.Or(request.Err(), check()); gone != nil {
		c.surplus, c.taken, err = append(c.surplus, spans(c.taken)...), nil, gone
	}
	if len(c.taken) == 0 {
		c.giveBack(request)
		return nil, err
	}
	errs := make([]error, len(c.taken))
	if c.Visibility != 0 || time.Since(c.since) >= c.visibility/slack {
		ctx, cancel := detach(request)
		errs = Settle(ctx, c.session, c.Queue, c.taken, protocol.SettleItem{Verb: protocol.SettleExtend, Millis: c.millis()})
		cancel()
	}
	for i, err := range errs {
		if err != nil && !errors.Is(err, protocol.LeaseLost) { // the extend may have taken effect
			c.surplus = append(c.surplus, spans(c.taken[i:i+1])...)
		}
	}
	c.giveBackWithin(request, min(cmp.Or(c.Visibility, c.visibility)/slack, time.Second)) // after the extend, because this may wait for a new leader
	if err := request.Err(); err != nil {
		c.all.Release(request, c.session, c.Queue, c.taken)
		return nil, err
	}
	return errs, nil
}

// detach returns a context for one step that is needed even if the request has ended.
func detach(request context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(request), brokerTimeout)
}

// unsubscribe ends the subscriptions and closes the response. A partition that does not answer before the leases of the
// others have aged is left to giveBack.
func (c *collector) unsubscribe(request context.Context) {
	var subs []*native.Subscription
	for i := range c.parts {
		if sub := c.parts[i].sub; sub != nil {
			subs = append(subs, sub)
		}
	}
	limit := brokerTimeout
	if len(c.taken) > 0 {
		limit = min(limit, c.visibility/slack)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(request), limit)
	defer cancel()
	if wait := native.UnsubscribeAll(subs); wait(ctx) != nil && len(c.taken) > 0 && ctx.Err() != nil {
		c.unfinished = wait
	}
	c.take(c.inbox.Take())
	if c.scheduler != nil {
		c.scheduler.end(c.parts)
	}
	c.closed = true
}

// giveBack releases what was leased and is not in the response. It may wait for a new leader.
func (c *collector) giveBack(request context.Context) {
	c.all.release(request, c.session, c.Queue, c.surplus)
	if c.unfinished != nil {
		ctx, cancel := detach(request)
		defer cancel()
		if err := c.unfinished(ctx); err != nil {
			c.all.Log.Debug("leases of a receive may last until their deadline", "error", err)
		}
		c.surplus = nil
		c.take(c.inbox.Take())
		c.all.release(request, c.session, c.Queue, c.surplus)
	}
	if !c.wasCut() {
		return
	}
	ctx, cancel := detach(request)
	defer cancel()
	for i := range c.parts {
		if p := &c.parts[i]; p.cut {
			c.reclaim(ctx, p)
		}
	}
}

func (c *collector) wasCut() bool {
	return slices.ContainsFunc(c.parts, func(p part) bool { return p.cut })
}

// giveBackWithin lets giveBack continue in the background after limit, because the response's leases are running.
func (c *collector) giveBackWithin(request context.Context, limit time.Duration) {
	if len(c.surplus) == 0 && c.unfinished == nil && !c.wasCut() {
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
	ctx, cancel := detach(request)
	defer cancel()
	if err := errors.Join(settle(ctx, s, q, list, protocol.SettleItem{Verb: protocol.SettleRelease})...); err != nil {
		all.Log.Debug("leases that no worker holds last until their deadline", "error", err)
	}
}
