package service

import (
	"cmp"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

var _ = serve(protocol.OpSubscriptionPurge, func(c *call, m *protocol.SubscriptionPurge) (Reply, error) {
	return c.endJobs(m, func(p *partition.Core) (partition.Purged, error) {
		return p.Purge(c.ctx, m.Name, c.flags&protocol.PurgeDelayed != 0)
	})
})

var _ = serve(protocol.OpQueueContent, func(c *call, m *settingrules.QueueContentQuery) (Reply, error) {
	if err := protocol.ValidGroup(m.Name); err != nil {
		return nil, err
	}
	p, err := c.partition(m.Partition)
	if err != nil {
		return nil, err
	}
	content, err := p.QueueContent(c.ctx, m.Name, m.Batches)
	return &content, err
})

var _ = serve(protocol.OpBacklogFilter, func(c *call, m *protocol.SubscriptionPurge) (Reply, error) {
	return c.endJobs(m, func(p *partition.Core) (partition.Purged, error) {
		return p.FilterBacklog(c.ctx, m.Name, c.flags&protocol.CleanupPreview != 0)
	})
})

// endJobs serves a request that ends a queue's waiting jobs, a purge or a backlog filter, by calling end for each
// requested partition. It appends to all of them before it waits for the first commit, so that the waits overlap. A
// partition's failure is reported in its item of the reply, unless the request is for one partition and had no effect.
func (c *call) endJobs(m *protocol.SubscriptionPurge, end func(*partition.Core) (partition.Purged, error)) (Reply, error) {
	if err := protocol.ValidGroup(m.Name); err != nil {
		return nil, err
	}
	parts, err := c.partitions(m.Partition)
	if err != nil {
		return nil, err
	}
	done, errs := make([]partition.Purged, len(parts)), make([]error, len(parts))
	for i, p := range parts {
		done[i], errs[i] = end(p.Core)
	}
	if len(parts) == 1 && errs[0] != nil && done[0].Index == 0 {
		return nil, Interrupted(c.ctx, errs[0])
	}
	reply := &protocol.CleanupReply{}
	for i, p := range parts {
		it := protocol.CleanupItem{Partition: p.Number()}
		var uncommitted error
		if done[i].Index != 0 {
			uncommitted = p.PartLog().WaitDurable(c.ctx, done[i].Index)
		}
		if uncommitted == nil {
			it.Records = done[i].Messages
		}
		if err := cmp.Or(uncommitted, errs[i]); err != nil {
			it.Status = code.Of(Interrupted(c.ctx, err)).Code
		}
		reply.Items = append(reply.Items, it)
	}
	return Counted{reply, len(reply.Items)}, nil
}
