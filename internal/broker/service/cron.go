package service

import (
	"github.com/millrace-mq/millrace/internal/broker/partition"
	"github.com/millrace-mq/millrace/internal/message/cronwire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// cronPartition returns the partition that stores the recurring schedules of the request's topic.
func (c *call) cronPartition() (*partition.Partition, error) {
	t, err := c.topic()
	if err != nil {
		return nil, err
	}
	return t.Cron()
}

// presentCron removes a schedule's message unless the user may read the topic, and its owner unless the request asks
// for it.
func (c *call) presentCron(info *cronwire.Info) {
	var owner string
	info.Spec, owner = cronwire.SplitOwner(info.Spec)
	if c.opcode != protocol.OpCronPut && !c.may(protocol.RightRead, access.ResourceTopic, c.key) {
		info.Hide()
	}
	if c.flags&protocol.CronOwner != 0 {
		info.Spec = cronwire.ToStored(info.Spec, owner) // a leader of version 0.2.0 replies in this form too
	}
}

var _ = serve(protocol.OpCronPut, func(c *call, m *cronwire.Spec) (Reply, error) {
	p, err := c.cronPartition()
	if err != nil {
		return nil, err
	}
	reply, err := partition.Cron(p).Put(c.ctx, m, c.user())
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	c.presentCron(&reply.Info)
	return &reply, nil
})

var _ = serve(protocol.OpCronList, func(c *call, m *cronwire.List) (Reply, error) {
	p, err := c.cronPartition()
	if err != nil {
		return nil, err
	}
	page, err := p.Crons(c.ctx, m)
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	for i := range page.Items {
		c.presentCron(&page.Items[i])
	}
	return Counted{&page, len(page.Items)}, nil
})

var _ = serve(protocol.OpCronPause, func(c *call, m *cronwire.Pause) (Reply, error) {
	p, err := c.cronPartition()
	if err != nil {
		return nil, err
	}
	info, err := p.PauseCron(c.ctx, m.Name, m.Paused)
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	c.presentCron(&info)
	return &info, nil
})

var _ = serve(protocol.OpCronDelete, func(c *call, m *cronwire.Delete) (Reply, error) {
	p, err := c.cronPartition()
	if err != nil {
		return nil, err
	}
	return nil, Interrupted(c.ctx, p.DeleteCron(c.ctx, m.Name))
})
