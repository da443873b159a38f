package partition

import (
	"errors"

	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/message/reclaim"
	"github.com/millrace-mq/millrace/protocol"
)

// mayReclaim reports whether an item that was refused with err asks to take its message back.
func (h *Consumer) mayReclaim(it *protocol.SettleItem, err error) bool {
	asks := it.Lease != protocol.AnyLease && reclaim.Is(it.Lease, it.Base)
	return asks && errors.Is(err, protocol.LeaseLost) && h.queue.part.served.Allows(meta.LevelReclaim)
}

// reclaim applies an item whose lease ran out, unless another consumer has taken the message.
func (c *consumerState) reclaim(it *protocol.SettleItem, now int64) error {
	machine := c.queue.machine
	st := c.queue.state
	defer st.closeReader()
	if done := machine.Reclaim(c.leaseRequest(), it, now, &st.leases, &st.record); done {
		return nil
	}
	if len(st.leases.Grants) > 0 {
		st.collect() // earlier decisions come first in the log
		st.collectLeases()
	}
	return c.queue.settleLeased(c.options.Consumer, it, now)
}
