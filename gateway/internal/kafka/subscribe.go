package kafka

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// A cursor is a connection's subscription to one partition, with the frames that it has read ahead for the next Fetch
// (see cursor.go).

// maxStarting is how many subscriptions a connection starts at a time.
const maxStarting = 64

// starter starts subscriptions in the background, so that a partition without a leader does not hold up the others.
type starter struct {
	slots    chan struct{} // capacity maxStarting
	finished chan struct{} // capacity 1: a result is ready
	running  sync.WaitGroup
}

// subscribing is an attempt to start the subscription of a cursor. It may outlast its Fetch.
type subscribing struct {
	result chan *cursor // capacity 1; the receiver owns the subscription
	cancel func()       // ends the subscription too, unless the result was received
}

// subscribe starts a subscription for each cursor that has none, or whose subscription was interrupted. If a delivery
// was dropped for lack of memory and no cursor has anything to serve, it first waits for a loan (see readAhead).
func (c *conn) subscribe(ctx context.Context, cursors []*cursor) error {
	k := c.consumer
	// A subscription that an earlier Fetch began has started only now. Its offsets may be older than this Fetch, so they
	// are refreshed.
	if late := k.adoptStarted(cursors); len(late) > 0 {
		c.refreshCursors(ctx, late)
	}
	var due []*cursor
	needsLoan, allEmpty := false, true
	for _, cur := range cursors {
		allEmpty = allEmpty && cur.queued == 0
	}
	for _, cur := range cursors {
		// The right was denied before this Fetch and may be back, so the subscription is tried again.
		revoked := cur.sub != nil && errors.Is(cur.err, protocol.Denied)
		// A cursor that has waited long for memory stops yielding to the others as soon as there is room.
		overdue := cur.starved() && cur.queued == 0 && k.memory.hasRoom()
		// A cursor that lacks memory yields while others have queued frames, because serving those may free the memory.
		yields := cur.err == errNoMemory && !allEmpty && !overdue
		// After a change of leader the queue is read again, because no subscription would report a revoked right.
		if revoked || cur.interrupted() && !yields {
			needsLoan = needsLoan || cur.err == errNoMemory && allEmpty
			k.stop(cur)
		}
		if cur.err == nil && cur.sub == nil && cur.starting == nil {
			due = append(due, cur)
		}
	}
	if needsLoan {
		// First free the memory of the cursors that this Fetch does not name.
		k.dropOmitted(true)
		if err := k.memory.borrow(c.ctx, c.request); err != nil {
			return err
		}
	}
	if len(due) == 0 {
		return nil
	}
	retries := c.retrier(ctx, int32(subscribeTimeout.Milliseconds()))
	for _, cur := range due {
		cur.starting = c.startSubscription(&cursor{key: cur.key, name: cur.name, isolation: cur.isolation, next: cur.next}, retries)
	}
	k.awaitStarted(due, c.broker.waitForLeaders(leaderWait))
	return nil
}

// startSubscription subscribes in the background, with a temporary cursor that nothing else uses. adoptStarted takes
// over the result. If the attempt is canceled first, the goroutine ends the subscription itself.
func (c *conn) startSubscription(cur *cursor, retries retrier) *subscribing {
	k, result := c.consumer, make(chan *cursor, 1)
	wanted, cancel := context.WithCancel(context.Background())
	k.starter.running.Go(func() {
		ctx, stop := context.WithTimeout(c.ctx, requestTimeout)
		defer stop()
		defer context.AfterFunc(wanted, stop)()
		select {
		case k.starter.slots <- struct{}{}:
			cur.err = retries.retry(func() error { return cur.subscribe(ctx, c.broker, k.inbox) })
			<-k.starter.slots
		case <-ctx.Done():
			cur.err = ctx.Err()
		}
		result <- cur
		concurrent.Wake(k.starter.finished)
		<-wanted.Done()
		select {
		case unused := <-result:
			unused.stop()
		default:
		}
	})
	return &subscribing{result, cancel}
}

// awaitStarted returns when all the cursors have their results, or none has arrived for the given time.
func (k *consumer) awaitStarted(cursors []*cursor, wait time.Duration) {
	defer concurrent.Wake(k.starter.finished) // a signal may have been for another cursor
	timer := time.NewTimer(wait)
	defer timer.Stop()
	for slices.ContainsFunc(cursors, func(cur *cursor) bool { return cur.starting != nil }) {
		select {
		case <-k.starter.finished:
			k.adoptStarted(cursors)
			timer.Reset(wait)
		case <-timer.C:
			return
		}
	}
}

// adoptStarted moves the subscriptions that were started in the background, or their errors, into the cursors that
// asked for them. Attempts that are still running are left alone. It returns the cursors that got a subscription.
func (k *consumer) adoptStarted(cursors []*cursor) (started []*cursor) {
	for _, cur := range cursors {
		if cur.starting == nil || len(cur.starting.result) == 0 {
			continue
		}
		result := <-cur.starting.result
		cur.starting.cancel()
		cur.starting, cur.err = nil, result.err
		if result.sub == nil {
			continue
		}
		cur.partition, cur.sub = result.partition, result.sub
		cur.received, cur.start, cur.ends = result.received, result.start, result.ends
		cur.err = cur.sub.Err() // accept has ignored the subscription until now
		k.bySub[cur.sub] = cur
		started = append(started, cur)
	}
	return started
}

// waitForLeaders returns how long a request waits for slow partitions before it goes on with the others. In a cluster
// that is the short time wait, because one partition may have no leader. A standalone broker is equally slow for all
// partitions, so the request waits for the whole subscribeTimeout.
func (b *broker) waitForLeaders(wait time.Duration) time.Duration {
	if b.clustered() {
		return wait
	}
	return subscribeTimeout
}
