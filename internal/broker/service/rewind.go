package service

import (
	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/internal/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
)

// SUBSCRIPTION_REWIND appends to every partition before it waits for the first commit. A failure is reported in its
// item, unless the request is for one partition and had no effect.
var _ = serve(protocol.OpSubscriptionRewind, func(c *call, m *protocol.SubscriptionRewind) (Reply, error) {
	if err := protocol.ValidGroup(m.Name); err != nil {
		return nil, err
	}
	parts, err := c.partitions(m.Partition)
	if err != nil {
		return nil, err
	}
	done, errs := make([]partition.Rewound, len(parts)), make([]error, len(parts))
	for i, p := range parts {
		done[i], errs[i] = partition.Of(p).Rewind(c.ctx, m.Name, m.To, c.flags&protocol.CleanupPreview != 0)
	}
	if len(parts) == 1 && errs[0] != nil {
		return nil, Interrupted(c.ctx, errs[0])
	}
	reply := &protocol.CleanupReply{}
	for i, p := range parts {
		it := protocol.CleanupItem{Partition: p.Number(), Start: done[i].From, Records: done[i].Messages}
		if done[i].Index != 0 {
			errs[i] = partition.Of(p).Served().WaitDurable(c.ctx, done[i].Index)
		}
		if errs[i] != nil {
			it = protocol.CleanupItem{Partition: p.Number(), Status: broker.CodeOf(Interrupted(c.ctx, errs[i])).Code}
		}
		reply.Items = append(reply.Items, it)
	}
	return Counted{reply, len(reply.Items)}, nil
})
