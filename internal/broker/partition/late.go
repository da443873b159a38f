package partition

import (
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
)

// provisionalLease is how long the leases of a consumer with protocol.QueueWillExtend last at least, ms.
const provisionalLease = 5000

// ExpectExtensions applies protocol.QueueWillExtend to a consumer that has not leased yet, and to its reply.
func ExpectExtensions(h *Consumer, reply *protocol.QueueSubscribeReply) {
	st := h.queue.part.lockState()
	defer st.Unlock()
	c := h.locked.In(st)
	c.lengthen = reply.VisibilityMillis < provisionalLease
	reply.VisibilityMillis = max(reply.VisibilityMillis, provisionalLease)
}

// lengthenLeases extends the leases in state.leases to provisionalLease.
func (c *consumerState) lengthenLeases() {
	st := c.queue.state
	for _, g := range st.leases.Grants {
		extend := protocol.SettleItem{Verb: protocol.SettleExtend, Lease: g.Lease, Millis: provisionalLease}
		_ = c.queue.machine.Settle(c.options.Consumer, &extend, st.now, &st.record) // the lease was just granted
	}
	st.collect()
}

// settleAnyLease applies a valid item with protocol.AnyLease.
func (c *consumerState) settleAnyLease(it protocol.SettleItem, now int64) error {
	q := c.queue
	record := &q.state.record
	if it.Verb == protocol.SettleExtend {
		c.restoreLease(it.Base, now)
	}
	switch q.machine.State(it.Base) {
	case protocol.StateLeased:
		lease, holder := q.machine.LeaseOf(it.Base)
		// With a limit for each key, ending another worker's lease would start the key's next message beside it.
		if holder == c.options.Consumer || !q.machine.LimitsKeys() {
			it.Lease = lease
			return q.settleLeased(holder, &it, now)
		}
	case protocol.StateReady, protocol.StateRetrying:
		if it.Verb == protocol.SettleAck && q.machine.AckUnleased(it.Base, now, record) {
			return nil
		}
	}
	return &protocol.Error{Code: protocol.LeaseLost, Detail: fmt.Sprintf("%s of message %d: the lease has ended", it.Verb, it.Base)}
}

// restoreLease leases a message to c if it is ready.
func (c *consumerState) restoreLease(offset uint64, now int64) {
	st := c.queue.state
	defer st.closeReader()
	if c.queue.machine.Relet(c.leaseRequest(), offset, now, &st.leases) {
		st.collect() // earlier decisions come first in the log
		st.collectLeases()
	}
}
