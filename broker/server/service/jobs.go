package service

import (
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// jobPartition returns the partition that a request about jobs names, and the ID of its topic. If the request carries
// another topic ID, its jobs are from an earlier topic of that name, whose offsets mean other messages, so it is
// refused.
func (c *call) jobPartition(q jobwire.Queue) (*partition.Core, uint64, error) {
	if err := protocol.ValidGroup(q.Name); err != nil {
		return nil, 0, err
	}
	t, err := c.topic()
	if err != nil {
		return nil, 0, err
	}
	if q.TopicID != 0 && q.TopicID != t.ID() {
		return nil, 0, &protocol.Error{Code: protocol.UnknownJob, Detail: "the job is from another topic, or from before " + t.Name() + " was deleted and created again"}
	}
	p, err := t.Partition(q.Partition)
	if err != nil {
		return nil, 0, err
	}
	return p.Core, t.ID(), nil
}

var _ = serve(protocol.OpJobLookup, func(c *call, m *jobwire.Lookups) (Reply, error) {
	p, topicID, err := c.jobPartition(m.Queue)
	if err != nil {
		return nil, err
	}
	found, err := p.Jobs().LookUp(c.ctx, m)
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	for i := range found {
		found[i].TopicID = topicID
	}
	return &jobwire.Findings{Jobs: found, Detailed: m.Search.Has(jobwire.WithDetails)}, nil
})

var _ = serve(protocol.OpJobWatch, func(c *call, m *jobwire.Watch) (Reply, error) {
	p, _, err := c.jobPartition(m.Queue)
	if err != nil {
		return nil, err
	}
	changes, err := p.Jobs().Watch(c.ctx, m)
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	return &changes, nil
})

var _ = serve(protocol.OpJobFind, func(c *call, m *jobwire.Find) (Reply, error) {
	p, _, err := c.jobPartition(m.Queue)
	if err != nil {
		return nil, err
	}
	reply, err := p.Jobs().FindStep(c.ctx, m)
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	return &reply, nil
})

var _ = serve(protocol.OpJobBranches, func(c *call, m *jobwire.Branches) (Reply, error) {
	p, _, err := c.jobPartition(m.Queue)
	if err != nil {
		return nil, err
	}
	reply, err := p.Jobs().ListBranches(c.ctx, m)
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	return &reply, nil
})

var _ = serve(protocol.OpJobParts, func(c *call, m *jobwire.Parts) (Reply, error) {
	p, _, err := c.jobPartition(m.Queue)
	if err != nil {
		return nil, err
	}
	reply, err := p.Jobs().ListParts(c.ctx, m)
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	return &reply, nil
})

var _ = serve(protocol.OpJobResult, func(c *call, m *jobwire.ResultRead) (Reply, error) {
	p, _, err := c.jobPartition(m.Queue)
	if err != nil {
		return nil, err
	}
	reply, err := p.Jobs().ReadResult(c.ctx, m)
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	return &reply, nil
})

var _ = serve(protocol.OpJobFlows, func(c *call, m *flow.List) (Reply, error) {
	p, _, err := c.jobPartition(jobwire.Queue{Partition: m.Partition, Name: m.Queue})
	if err != nil {
		return nil, err
	}
	reply, err := p.Jobs().ListFlows(c.ctx, m.Queue, m.After, int(m.Limit))
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	return &reply, nil
})
