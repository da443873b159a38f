package lease

import (
	"container/list"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

// maxActive is how many waiting receives of a queue look out for messages in all of its partitions.
const maxActive = 8

// longWait is the wait from which a receive may be parked without looking for messages first. A shorter one could end
// before it is woken, although messages are ready.
const longWait = time.Second

// errMustPark means that a receive found nothing, and that its waitList has enough active receives.
var errMustPark = errors.New("enough receives are waiting for the queue's partitions")

// waitList limits how many receives of one queue wait for its partitions.
//
// A receive that waits for partitions keeps state for each of them, so thousands of idle workers would need memory in
// proportion to workers times partitions. Instead, a few waiting receives are active, and the others are parked until an
// active one gets messages or ends.
//
// While any receive is parked, maxActive are active.
type waitList struct {
	receives atomic.Int32 // in progress, whether they wait or not

	mu     sync.Mutex
	active map[*waiter]bool
	parked list.List // of *waiter, the oldest first
}

func (l *waitList) init(uint32) { l.active = map[*waiter]bool{} }

// waiter is one receive in a waitList. It is active, parked, or neither. The receive ends it with deactivate.
type waiter struct {
	list *waitList

	// guarded by list.mu
	element *list.Element // from the last park
	woken   chan struct{} // closed when it is taken out of list.parked
}

// mustPark reports whether activate would fail.
func (w *waiter) mustPark() bool {
	w.list.mu.Lock()
	defer w.list.mu.Unlock()
	return !w.list.active[w] && len(w.list.active) == maxActive
}

// activate makes the receive active, unless enough others are.
func (w *waiter) activate() bool {
	w.list.mu.Lock()
	defer w.list.mu.Unlock()
	return w.activateLocked()
}

func (w *waiter) activateLocked() bool {
	if len(w.list.active) < maxActive {
		w.list.active[w] = true
	}
	return w.list.active[w]
}

// park returns a channel that is closed when the receive should look for messages. unpark must follow.
func (w *waiter) park() <-chan struct{} {
	w.list.mu.Lock()
	defer w.list.mu.Unlock()
	w.element, w.woken = w.list.parked.PushBack(w), make(chan struct{})
	if w.activateLocked() { // an active receive has ended since mustPark
		w.list.wake(w.element)
	}
	return w.woken
}

// unpark ends park. The receive may have become active.
func (w *waiter) unpark() {
	w.list.mu.Lock()
	defer w.list.mu.Unlock()
	w.list.parked.Remove(w.element) // does nothing if it was woken
}

// gotMessages replaces a receive that has got messages with the one that has waited longest. If the messages were ready
// without a wait, there may be a backlog, so two are woken. Their number then doubles until one finds nothing.
func (w *waiter) gotMessages(waited bool) {
	l := w.list
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.active, w)
	l.wake(l.parked.Front())
	if !waited {
		l.wake(l.parked.Front())
	}
}

// deactivate replaces an active receive with the newest parked one, whose wait lasts longest. An idle queue thus rarely
// changes its active receives.
func (w *waiter) deactivate() {
	l := w.list
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.active[w] {
		delete(l.active, w)
		l.wake(l.parked.Back())
	}
}

// wake wakes the receive of an element of parked, which may be nil. mu is held.
func (l *waitList) wake(e *list.Element) {
	if e == nil {
		return
	}
	next := l.parked.Remove(e).(*waiter)
	next.activateLocked()
	close(next.woken)
}

// park waits in the queue's waitList, and reports whether the receive was woken before its wait ended.
//
// Keep the stack frames of its callers small. Below about 3 KiB in all, the runtime shrinks the goroutine's stack to
// 8 KiB, which clientmem.HTTPConnection relies on. A test of package httpapi checks that.
func (r *receive) park(ctx context.Context) (woken bool, err error) {
	sub, err := r.register(ctx)
	if ofOnePartition(err) { // the other partitions may have messages
		return true, nil
	}
	if err != nil {
		return false, err
	}
	defer func() { native.Unsubscribe(sub) }()
	r.mayCreate = false // a queue that is deleted during the wait stays deleted
	wakeUp := r.waiter.park()
	defer r.waiter.unpark()
	for {
		select {
		case <-wakeUp:
			return true, nil
		case <-r.timer.C:
			return false, nil
		case <-r.Stop:
			return false, nil
		case <-ctx.Done():
			return false, ctx.Err()
		case <-sub.Inbox.Ready():
			for _, d := range sub.Inbox.Take() {
				if d.Err != nil {
					return false, d.Err
				}
			}
		}
	}
}

// register subscribes to one partition without credit. The broker then lists the worker, checks its rights, and tells
// it if the queue is deleted.
func (r *receive) register(ctx context.Context) (*native.Subscription, error) {
	ctx, cancel := context.WithTimeout(ctx, brokerTimeout)
	defer cancel()
	facts, err := r.inspect(ctx)
	if err != nil {
		return nil, err
	}
	var m protocol.PoolSubscribe
	m.Consumer, m.Holder = newConsumer(), r.Holder
	sub, reply, err := subscribeDetached(ctx, r.session, r.Queue, facts.Led.InTurn(0, facts.Partitions), native.NewInbox(), protocol.OpQueueSubscribe, m)
	r.queueVisibility = time.Duration(reply.VisibilityMillis) * time.Millisecond
	return sub, err
}
