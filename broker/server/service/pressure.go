package service

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// subscriptionPause executes SUBSCRIPTION_PAUSE and SUBSCRIPTION_RESUME.
func (c *call) subscriptionPause(m *protocol.SubscriptionName) (Reply, error) {
	if err := protocol.ValidGroup(m.Name); err != nil {
		return nil, err
	}
	return nil, Interrupted(c.ctx, c.Broker.PauseSubscription(c.ctx, c.key, m.Name, c.opcode == protocol.OpSubscriptionPause))
}

var _, _ = serve(protocol.OpSubscriptionPause, (*call).subscriptionPause), serve(protocol.OpSubscriptionResume, (*call).subscriptionPause)

// hiddenName replaces the name of a subscription or group that the user may not describe.
const hiddenName = "?"

var _ = serveKey(protocol.OpTopicBacklog, func(c *call) (Reply, error) {
	t, err := c.topic()
	if err != nil {
		return nil, err
	}
	b := t.Backlog(nil)
	c.hideNames(&b.Subscription, &b.Group)
	return &b, nil
})

// hideNames replaces the names of the groups and queues that the user may not describe.
func (c *call) hideNames(names ...*string) {
	for _, name := range names {
		if *name != "" && !c.may(protocol.RightDescribe, access.ResourceGroup, *name) {
			*name = hiddenName
		}
	}
}
