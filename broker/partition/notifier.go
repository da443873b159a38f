package partition

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/wait"
)

// notifier tells the idle consumers of a queue that new messages have arrived. If each consumer waited for the log
// itself, one message would wake them all. So only the notifier waits for the log, and it wakes one consumer, which
// wakes the next if it leaves messages behind.
type notifier struct {
	queue  *queueHandle
	waiter wait.Waiter   // parked in the partition
	seen   atomic.Uint64 // the highest visible offset that a consumer has seen
	armed  atomic.Bool   // waiter is parked, or about to be

	// The pool consumers that want to hear when a higher lane has messages. See PoolConsumer.
	watching wait.Turns
}

// saw records that some consumer has looked at the log up to offset, so that park wakes nobody for those messages.
// Consumers call it concurrently, so the loop makes sure that the value only rises.
func (n *notifier) saw(offset uint64) {
	for {
		old := n.seen.Load()
		if offset <= old || n.seen.CompareAndSwap(old, offset) {
			return
		}
	}
}

// park makes the notifier wait for the log, unless it already does. Whenever it finds messages that no consumer has
// seen, it wakes one consumer. So a consumer that was woken and cannot lease does not keep later messages from the
// others.
func (n *notifier) park() {
	p := n.queue.part
	for n.armed.CompareAndSwap(false, true) {
		seen := p.tracker.Stable()
		if p.logHasEnded() {
			n.queue.waiting.End()
			return // armed stays set: no more messages will come
		}
		if seen.Offset > n.seen.Load() && !n.queue.filtered.Load() { // with a filter, the scanner wakes them
			n.saw(seen.Offset)
			n.queue.waiting.Wake()
			n.watching.Wake() // it finds out for all of them whether a higher lane has messages now
		}
		parked, err := p.AwaitVisible(&n.waiter, seen)
		if parked {
			return
		}
		n.armed.Store(false)
		if err != nil {
			p.rt.Log.Warn("a queue waits without a place", "error", p.partLog.At(err))
			return
		}
	}
}

// wake is called by the log when its end has moved or the partition has failed. If any consumer needs to know, park
// finds out what has happened, and waits again.
func (n *notifier) wake() {
	n.armed.Store(false)
	if n.queue.waiting.Len() > 0 || n.watching.Len() > 0 || n.queue.part.logHasEnded() {
		n.park()
	}
}

// logHasEnded reports whether the log will get no more messages.
func (p *Core) logHasEnded() bool { return p.partLog.Gone() != nil || p.partLog.DiskFailed() }

// stop ends the notifier's wait for new messages when its queue is removed, so that the log no longer refers to it.
func (n *notifier) stop() { n.queue.part.partLog.LeaveVisible(&n.waiter) }

// wakeNext wakes the next consumer if messages are ready, and parks the notifier while consumers wait. Every woken
// consumer must call it, or the others would keep waiting.
func (h *queueHandle) wakeNext(ready bool) {
	if ready {
		h.waiting.Wake()
	}
	watched := h.notifier.watching.Len() > 0
	if watched {
		h.wakeWatchers()
	}
	if watched || h.waiting.Len() > 0 {
		h.notifier.park()
	}
}

// hasReady reports whether there is something to lease.
func (h *queueHandle) hasReady() bool {
	st := h.part.lockState()
	defer st.Unlock()
	q := h.locked.In(st)
	return !q.removed && q.machine.Ready() > 0
}
