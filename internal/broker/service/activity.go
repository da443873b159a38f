package service

import "github.com/millrace-mq/millrace/protocol"

var _ = serve(protocol.OpSubscriptionActivity, func(c *call, m *protocol.SubscriptionName) (Reply, error) {
	t, info, err := c.subscription(m)
	if err != nil {
		return nil, err
	}
	return new(c.Monitor.Queue(c.ctx, t, info.Generation)), nil
})

var _ = serve(protocol.OpSubscriptionHistory, func(c *call, m *protocol.SubscriptionName) (Reply, error) {
	t, info, err := c.subscription(m)
	if err != nil {
		return nil, err
	}
	return new(c.Monitor.QueueHistory(c.ctx, t, info.Generation)), nil
})

var _ = serveKey(protocol.OpOverview, func(c *call) (Reply, error) {
	user := ""
	if c.gate != nil {
		user = c.gate.User()
	}
	overview, err := c.Monitor.Overview(c.ctx, user)
	if err != nil {
		return nil, err
	}
	return &overview, nil
})

var _ = serveKey(protocol.OpOverviewHistory, func(c *call) (Reply, error) { return new(c.Monitor.History(c.ctx)), nil })
