package service

import (
	"slices"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/rpc"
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

// define creates the request's topic with the settings and labels of m, within the user's quota of topics, and returns
// it. If the topic cannot be found after its creation, the error is UNKNOWN_OUTCOME, because a plain refusal would say
// that nothing has changed.
func (c *call) define(m *settingrules.TopicDefinition) (*broker.Topic, error) {
	return c.createWithinQuota(c.key, func(name string) (*broker.Topic, error) {
		if err := c.Broker.Define(c.ctx, name, m); err != nil {
			return nil, err
		}
		t, err := c.Broker.Topic(name)
		return t, rpc.UnknownOutcome(err) // it was created
	})
}

var _ = serve(protocol.OpTopicDefine, func(c *call, m *settingrules.TopicDefinition) (Reply, error) {
	t, err := c.define(m)
	if err != nil {
		return nil, err
	}
	return &protocol.TopicInfo{Name: t.Name(), ID: t.ID(), Settings: t.Settings().List()}, nil
})

var _ = serve(protocol.OpTopicRedefine, func(c *call, m *settingrules.TopicDefinition) (Reply, error) {
	// Only the route of TOPIC_ALTER asks the leaders whether keys and message IDs may move to other partitions.
	if _, set := m.Settings.Get(protocol.SettingKeyHash); set {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "TOPIC_REDEFINE cannot change key_hash", Setting: "key_hash", Hint: "use TOPIC_ALTER"}
	}
	if _, set := m.Settings.Get(protocol.SettingPartitions); set {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "TOPIC_REDEFINE cannot add partitions", Setting: "partitions", Hint: "use TOPIC_ALTER"}
	}
	return nil, c.Broker.Redefine(c.ctx, c.key, m)
})

var _ = serveKey(protocol.OpTopicLabels, func(c *call) (Reply, error) {
	return c.Broker.TopicLabels(c.key)
})
