package service

import (
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

var _ = serve(protocol.OpSubscriptionRewind, func(c *call, m *protocol.SubscriptionRewind) (Reply, error) {
	countUntil := c.Broker.Runtime().RewindCountDeadline()
	return c.changeRewind(m.Partition, m.Name, func(p *partition.Core, preview bool) (protocol.CleanupItem, uint64, error) {
		done, err := p.Rewind(c.ctx, m.Name, m.To, preview, countUntil)
		return protocol.CleanupItem{Start: done.From, Records: done.Messages, Dirty: done.Waiting}, done.Index, err
	})
})

var _ = serve(protocol.OpRewindWithdraw, func(c *call, m *protocol.RewindWithdraw) (Reply, error) {
	return c.changeRewind(m.Partition, m.Name, func(p *partition.Core, preview bool) (protocol.CleanupItem, uint64, error) {
		done, err := p.WithdrawRewind(c.ctx, m.Name, preview)
		item := protocol.CleanupItem{Records: done.Messages}
		if done.Waited {
			item.State = protocol.CleanupQueued
		}
		if done.Index != 0 { // a refusal would say that nothing has changed
			err = rpc.UnknownOutcome(err)
		}
		return item, done.Index, err
	})
})

// rewindChange changes one partition, and returns its result and the index of its last record, or 0.
type rewindChange func(p *partition.Core, preview bool) (item protocol.CleanupItem, index uint64, err error)

// changeRewind serves a request that rewinds a queue or withdraws a rewind, by calling change for each requested
// partition. It appends to all of them before it waits for the first commit, so that the waits overlap. A partition's
// failure is reported in its item of the reply, unless the request is for one partition.
func (c *call) changeRewind(number uint32, queue string, change rewindChange) (Reply, error) {
	if err := protocol.ValidGroup(queue); err != nil {
		return nil, err
	}
	parts, err := c.partitions(number)
	if err != nil {
		return nil, err
	}
	items, indexes, errs := make([]protocol.CleanupItem, len(parts)), make([]uint64, len(parts)), make([]error, len(parts))
	for i, p := range parts {
		items[i], indexes[i], errs[i] = change(p.Core, c.flags&protocol.CleanupPreview != 0)
	}
	if len(parts) == 1 && errs[0] != nil {
		return nil, Interrupted(c.ctx, errs[0])
	}
	for i, p := range parts {
		if errs[i] == nil && indexes[i] != 0 {
			errs[i] = p.PartLog().WaitDurable(c.ctx, indexes[i])
		}
		if errs[i] != nil {
			items[i] = protocol.CleanupItem{Status: code.Of(Interrupted(c.ctx, errs[i])).Code}
		}
		items[i].Partition = p.Number()
	}
	return Counted{&protocol.CleanupReply{Items: items}, len(items)}, nil
}
