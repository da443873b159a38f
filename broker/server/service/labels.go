package service

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

var _ = serve(protocol.OpSubscriptionLabel, func(c *call, m *settingrules.LabelChange) (Reply, error) {
	if c.key == kafkawire.ConfigTopic { // the coordinator acts on these labels without checking rights again
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "only the broker sets labels in topic " + c.key, Hint: "change group configs with a Kafka admin client"}
	}
	_, setsBacklog := m.Set[settingrules.KeepsBacklog]
	if setsBacklog || slices.Contains(m.Remove, settingrules.KeepsBacklog) { // it records the rights of another request
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "only the broker changes the label " + settingrules.KeepsBacklog}
	}
	return nil, Interrupted(c.ctx, c.Broker.LabelSubscription(c.ctx, c.key, m.Name, m.Remove, m.Set))
})

var _ = serve(protocol.OpSubscriptionLabels, func(c *call, m *protocol.SubscriptionName) (Reply, error) {
	if err := protocol.ValidGroup(m.Name); err != nil {
		return nil, err
	}
	t, err := c.topic()
	if err != nil {
		return nil, err
	}
	set, created, err := t.SubscriptionLabels(m.Name)
	if err != nil {
		return nil, err
	}
	return &settingrules.LabelReply{Created: created, Labels: set}, nil
})
