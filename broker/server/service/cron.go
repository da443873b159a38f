package service

import (
	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/partition/cron"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/cronwire"
)

// schedules returns the recurring schedules of the request's topic.
func (c *call) schedules() (*cron.Service, error) {
	t, err := c.topic()
	if err != nil {
		return nil, err
	}
	return schedulesOf(t)
}

// schedulesOf returns the recurring schedules of a topic, which one fixed partition keeps for all.
func schedulesOf(t *broker.Topic) (*cron.Service, error) {
	p, err := t.Partition(cron.Partition)
	if err != nil {
		return nil, err
	}
	return p.Cron(), nil
}

// presentCron prepares a schedule's description for the reply. It hides the message from a user who may not read the
// topic, except in the reply to a CRON_PUT, whose sender has just supplied it. The owner and the revision are included
// only if the request's flags ask for them.
func (c *call) presentCron(info *cronwire.Info) {
	var owner string
	info.Spec, owner = cronwire.SplitOwner(info.Spec)
	if c.opcode != protocol.OpCronPut && !c.may(protocol.RightRead, access.ResourceTopic, c.key) {
		info.Hide()
	}
	if c.flags&protocol.CronOwner != 0 {
		info.Spec = cronwire.ToStored(info.Spec, owner)
	}
	if c.flags&protocol.CronRevision != 0 {
		info.Spec = cronwire.WithRevision(info.Spec, info.Revision)
	}
}

var _ = serve(protocol.OpCronPut, func(c *call, m *cronwire.Spec) (Reply, error) {
	schedules, err := c.schedules()
	if err != nil {
		return nil, err
	}
	reply, err := schedules.Put(c.ctx, m, c.scheduleOwner())
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	c.presentCron(&reply.Info)
	return &reply, nil
})

var _ = serve(protocol.OpCronDeclare, func(c *call, m *cronwire.Declaration) (Reply, error) {
	schedules, err := c.schedules()
	if err != nil {
		return nil, err
	}
	reply, err := schedules.Declare(c.ctx, m, c.scheduleOwner())
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	c.presentCron(&reply.Info) // the message can be that of a newer revision, so showing it needs the right read
	return &reply, nil
})

var _ = serve(protocol.OpCronList, func(c *call, m *cronwire.List) (Reply, error) {
	schedules, err := c.schedules()
	if err != nil {
		return nil, err
	}
	page, err := schedules.List(c.ctx, m)
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	for i := range page.Items {
		c.presentCron(&page.Items[i])
	}
	return Counted{&page, len(page.Items)}, nil
})

var _ = serve(protocol.OpCronPause, func(c *call, m *cronwire.Pause) (Reply, error) {
	schedules, err := c.schedules()
	if err != nil {
		return nil, err
	}
	info, err := schedules.Pause(c.ctx, m.Name, m.Paused)
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	c.presentCron(&info)
	return &info, nil
})

var _ = serve(protocol.OpCronDelete, func(c *call, m *cronwire.Delete) (Reply, error) {
	schedules, err := c.schedules()
	if err != nil {
		return nil, err
	}
	return nil, Interrupted(c.ctx, schedules.Delete(c.ctx, m.Name))
})
