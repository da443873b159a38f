package lease

import (
	"cmp"
	"context"
	"errors"
	"math"
	"time"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

// leaseShare is the share of a lease, as a divisor, that may pass before the worker gets the message. A receive spends
// no more than that on other partitions, and renews a lease that is older.
const leaseShare = 10

// leases are the messages that a fetcher has leased.
//
// A lease runs from the moment it is granted, and costs the message an attempt if it runs out. So each one must either
// reach the worker with most of its time left, or be released, which costs no attempt.
//
// Leases start with the queue's visibility, or as protocol.QueueWillExtend says. An extend then sets the requested one,
// which also commits them. So a lease that reaches no response does not hide its message for the requested time.
type leases struct {
	taken       []Receipt       // in the response
	surplus     []span          // not in the response
	interrupted []*subscription // those that ended while grants may have been on their way

	since       time.Time          // no lease of taken began earlier
	aging       *time.Timer        // calls cancelWaits after leaseShare; nil while taken is empty
	cancelWaits context.CancelFunc // ends the waits for other partitions

	unfinished func(context.Context) error // waits for subscriptions that had not ended when the response was closed
	releasing  bool                        // releaseSurplus may still be running in the background
}

// finish ends the subscriptions, sets or renews the leases and releases the surplus. It returns an error or nil for each
// message that was taken; if there are none to answer with, it returns only err or the reason for that.
func (f *fetcher) finish(request context.Context, err error, check func() error) ([]error, error) {
	f.unsubscribe(request)
	if f.aging != nil {
		f.aging.Stop()
	}
	if gone := cmp.Or(request.Err(), check()); gone != nil {
		f.surplus, f.taken, err = append(f.surplus, spans(f.taken)...), nil, gone
	}
	if len(f.taken) == 0 {
		limit := time.Duration(math.MaxInt64)
		if f.picker.severalLeaders { // the next fetcher may find messages at other leaders
			limit = silentMargin
		}
		f.releaseSurplusWithin(request, limit)
		return nil, err
	}
	errs := f.extend(request)
	// This follows the extend, because it may wait for a new leader.
	f.releaseSurplusWithin(request, min(f.visibility()/leaseShare, time.Second))
	if err := cmp.Or(request.Err(), f.checkLeasesLast()); err != nil {
		f.receiver.Release(request, f.session, f.Queue, f.taken)
		return nil, err
	}
	return errs, nil
}

// extend gives the leases of the response their full length, if they need that, and returns an error or nil for each.
func (f *fetcher) extend(request context.Context) []error {
	if f.Visibility == 0 && time.Since(f.since) < f.queueVisibility/leaseShare {
		return make([]error, len(f.taken))
	}
	ctx, cancel := detach(request)
	defer cancel()
	f.since = time.Now()
	millis := uint32((f.Visibility + time.Millisecond - 1) / time.Millisecond)
	errs := Settle(ctx, f.session, f.Queue, f.taken, protocol.SettleItem{Verb: protocol.SettleExtend, Millis: millis})
	var first error
	for i, err := range errs {
		first = cmp.Or(first, err)
		if f.KeyBatches { // the message may have the key of one that is left out, and must not overtake it
			errs[i] = cmp.Or(err, first)
		}
		if errs[i] != nil && !errors.Is(err, protocol.LeaseLost) { // the extend may have taken effect
			f.surplus = append(f.surplus, spans(f.taken[i:i+1])...)
		}
	}
	return errs
}

// checkLeasesLast fails if the leases may have ended while the broker's answers were on their way. A request for the
// shortest lease only looks at messages, as one for none does in SQS, so it gets them in any case.
func (f *fetcher) checkLeasesLast() error {
	shortest := time.Duration(protocol.SettingVisibility.Spec().Min) * time.Millisecond
	onlyLooks := f.Visibility != 0 && f.Visibility <= shortest
	if onlyLooks || time.Since(f.since) < f.visibility() {
		return nil
	}
	return protocol.LeaseLost
}

// detach returns a context for one step that is needed even if the request has ended.
func detach(request context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(request), brokerTimeout)
}

// unsubscribe ends the subscriptions and closes the response. A partition that does not answer before the leases of the
// others have aged is left to releaseSurplus.
func (f *fetcher) unsubscribe(request context.Context) {
	if f.queue == nil {
		return
	}
	var awaited, idle []*native.Subscription
	f.subscribing.Wait() // collect has cancelled them, but one may still succeed
	for _, sub := range f.started {
		idle = append(idle, sub.Subscription)
	}
	mustHurry := f.picker.severalLeaders || len(f.taken) > 0 // a leader may be slow, or leases are running
	for i := range f.picker.partitions {
		switch part := &f.picker.partitions[i]; {
		case part.phase == unsubscribed || f.subs[i] == nil:
		case mustHurry && !part.asking: // it can deliver nothing more
			idle = append(idle, f.subs[i].Subscription)
		default:
			awaited = append(awaited, f.subs[i].Subscription)
		}
	}
	native.Unsubscribe(idle...)
	if len(awaited) > 0 {
		f.unsubscribeAndWait(request, awaited)
	}
	f.handleDeliveries(f.inbox.Take())
	f.queue.update(func() {
		f.picker.end()
		f.queue.cache.leave()
	})
}

// unsubscribeAndWait ends subscriptions that may still deliver messages.
func (f *fetcher) unsubscribeAndWait(request context.Context, subs []*native.Subscription) {
	limit := brokerTimeout
	if len(f.taken) > 0 {
		limit = min(limit, f.queueVisibility/leaseShare)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(request), limit)
	defer cancel()
	if wait := native.StartUnsubscribe(subs); wait(ctx) != nil && len(f.taken) > 0 && ctx.Err() != nil {
		f.unfinished = wait
	}
}

// releaseSurplus releases what was leased and is not in the response. It may wait for a new leader.
func (f *fetcher) releaseSurplus(request context.Context) {
	f.receiver.release(request, f.session, f.Queue, f.surplus)
	if f.unfinished != nil {
		ctx, cancel := detach(request)
		defer cancel()
		if err := f.unfinished(ctx); err != nil {
			f.receiver.Log.Debug("leases of a receive may last until their deadline", "error", err)
		}
		f.surplus = nil
		f.handleDeliveries(f.inbox.Take())
		f.receiver.release(request, f.session, f.Queue, f.surplus)
	}
	ctx, cancel := detach(request)
	defer cancel()
	for _, old := range f.interrupted { // a new subscription makes the partition release what it granted after old.arrived
		m := protocol.PoolSubscribe{Lease: old.arrived.Lease, Offset: old.arrived.End()}
		m.Consumer, m.Holder = f.consumer, f.Holder
		sub, _, err := subscribeDetached(ctx, f.session, f.Queue, uint32(old.partition.number), native.NewInbox(), protocol.OpPoolSubscribe, m)
		native.Unsubscribe(sub)
		if err != nil {
			f.receiver.Log.Debug("leases that no worker holds may last until their deadline", "error", err)
		}
	}
}

// releaseSurplusWithin lets releaseSurplus continue in the background after limit, so that the response does not wait.
func (f *fetcher) releaseSurplusWithin(request context.Context, limit time.Duration) {
	if len(f.surplus) == 0 && f.unfinished == nil && len(f.interrupted) == 0 {
		return
	}
	done := make(chan struct{})
	f.session.Go(func() {
		defer close(done)
		f.releaseSurplus(request)
	})
	select {
	case <-done:
	case <-time.After(limit):
		f.releasing = true
	}
}

// Release gives back the messages of a response that could not be sent, which counts no attempt. It also works after
// the request has ended.
func (rc *Receiver) Release(request context.Context, s *native.Session, q Queue, receipts []Receipt) {
	rc.release(request, s, q, spans(receipts))
}

func (rc *Receiver) release(request context.Context, s *native.Session, q Queue, list []span) {
	if len(list) == 0 {
		return
	}
	ctx, cancel := detach(request)
	defer cancel()
	if err := errors.Join(settle(ctx, s, q, list, protocol.SettleItem{Verb: protocol.SettleRelease})...); err != nil {
		rc.Log.Debug("leases that no worker holds last until their deadline", "error", err)
	}
}

// ReleaseIfDelayed guards the messages of a response that waits for something else. If that takes a noticeable part of
// their visibility, they are released, so that they lose no attempt. The request must call keep once; it reports whether
// they are still leased.
func (rc *Receiver) ReleaseIfDelayed(request context.Context, s *native.Session, q Queue, receipts []Receipt, visibility time.Duration) (keep func() bool) {
	if len(receipts) == 0 {
		return func() bool { return true }
	}
	started, began := make(chan struct{}), time.Now()
	timer := time.AfterFunc(visibility/leaseShare, func() {
		s.Go(func() {
			close(started)
			rc.Release(request, s, q, receipts)
		})
	})
	return func() bool {
		if time.Since(began) < visibility/leaseShare && timer.Stop() { // in a process that was paused, the timer may be late
			return true
		}
		<-started // the session now outlasts the request
		return false
	}
}
