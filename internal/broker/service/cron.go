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

// hideMessage removes a schedule's message unless the user may read the topic.
func (c *call) hideMessage(info *cronwire.Info) {
	if !c.may(protocol.RightRead, access.ResourceTopic, c.key) {
		info.Hide()
	}
}

var _ = serve(protocol.OpCronPut, func(c *call, m *cronwire.Spec) (Reply, error) {
	p, err := c.cronPartition()
	if err != nil {
		return nil, err
	}
	reply, err := p.PutCron(c.ctx, m)
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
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
		c.hideMessage(&page.Items[i])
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
	c.hideMessage(&info)
	return &info, nil
})

var _ = serve(protocol.OpCronDelete, func(c *call, m *cronwire.Delete) (Reply, error) {
	p, err := c.cronPartition()
	if err != nil {
		return nil, err
	}
	return nil, Interrupted(c.ctx, p.DeleteCron(c.ctx, m.Name))
})
