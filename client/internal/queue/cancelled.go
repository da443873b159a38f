package queue

import (
	"slices"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// findCancelled finds out whether jobs were cancelled while they run here. Normally a failed extension shows that. But
// the extension of a lease with several deliveries succeeds while any of them is left, so findCancelled asks the broker
// for the state of each message of those leases. After an error, the next extension asks again.
func (c *consumer) findCancelled(leases []*lease) {
	if len(leases) == 0 {
		return
	}
	type target struct {
		part *queuePart
		conn *wire.Conn
	}
	// Group the unsettled deliveries of those leases by partition and connection.
	held := map[target][]*Delivery{}
	c.mu.Lock()
	for _, d := range c.held {
		to := target{d.lease.part, d.lease.part.conn}
		if to.conn != nil && d.state < settling && slices.Contains(leases, d.lease) {
			held[to] = append(held[to], d)
		}
	}
	c.mu.Unlock()
	for to, all := range held {
		for list := range slices.Chunk(all, jobwire.MaxSelected) {
			m := jobwire.Selection{Partition: to.part.number, Name: c.cfg.Spec.Name}
			for _, d := range list {
				m.Offsets = append(m.Offsets, d.base)
			}
			call := &wire.Call{Then: func(call *wire.Call) { c.dropCancelled(list, call) }}
			to.conn.Start(call, protocol.OpMessageInspect, 0, c.cfg.Topic, m.AppendTo(nil))
		}
	}
}

// dropCancelled handles the answer to findCancelled. A delivery that the broker reports as settled, although this
// consumer has not settled it, was cancelled or removed. Its handler's context is cancelled, or it is dropped if it has
// not started. A failed request is ignored.
func (c *consumer) dropCancelled(list []*Delivery, call *wire.Call) {
	var report jobwire.Report
	if call.Err != nil || report.Decode(call.Payload) != nil || len(report.Items) != len(list) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, d := range list {
		if report.Items[i].State != protocol.StateSettled || d.freed || d.state >= settling {
			continue
		}
		// The state seen means that the application has received the delivery.
		if d.state == seen {
			d.expired = true // counts as lost, although its lease goes on
			err := &protocol.Error{Code: protocol.LeaseLost, Detail: "the job was cancelled or removed"}
			c.callbacks = append(c.callbacks, callback{d: d, err: err, cancel: d.cancel})
		} else {
			d.state = settled
		}
		c.free(d)
		concurrent.Wake(c.wake)
	}
}
