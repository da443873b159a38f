package service

import (
	"cmp"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/internal/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
)

// SUBSCRIPTION_PURGE appends to every partition before it waits for the first commit. A failure is reported in its
// item, unless the request is for one partition and had no effect.
var _ = serve(protocol.OpSubscriptionPurge, func(c *call, m *protocol.SubscriptionPurge) (Reply, error) {
	if err := protocol.ValidGroup(m.Name); err != nil {
		return nil, err
	}
	parts, err := c.partitions(m.Partition)
	if err != nil {
		return nil, err
	}
	done, errs := make([]partition.Purged, len(parts)), make([]error, len(parts))
	for i, p := range parts {
		done[i], errs[i] = partition.Of(p).Purge(c.ctx, m.Name, c.flags&protocol.PurgeDelayed != 0)
	}
	if len(parts) == 1 && errs[0] != nil && done[0].Index == 0 {
		return nil, Interrupted(c.ctx, errs[0])
	}
	reply := &protocol.CleanupReply{}
	for i, p := range parts {
		it := protocol.CleanupItem{Partition: p.Number()}
		var uncommitted error
		if done[i].Index != 0 {
			uncommitted = partition.Of(p).Served().WaitDurable(c.ctx, done[i].Index)
		}
		if uncommitted == nil {
			it.Records = done[i].Messages
		}
		if err := cmp.Or(uncommitted, errs[i]); err != nil {
			it.Status = broker.CodeOf(Interrupted(c.ctx, err)).Code
		}
		reply.Items = append(reply.Items, it)
	}
	return Counted{reply, len(reply.Items)}, nil
})
