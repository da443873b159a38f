package service

import (
	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

var _ = serve(protocol.OpPeek, func(c *call, m *protocol.Peek) (Reply, error) {
	if err := protocol.ValidGroup(m.Name); err != nil {
		return nil, err
	}
	p, err := c.partition(m.Partition)
	if err != nil {
		return nil, err
	}
	reply, err := p.Peek(m)
	if err != nil {
		return nil, err
	}
	return Counted{&reply, len(reply.Items)}, nil
})

var _ = serve(protocol.OpSubscriptionCreate, func(c *call, m *protocol.SubscriptionSpec) (Reply, error) {
	if err := m.Check(); err != nil {
		return nil, err
	}
	discards := c.flags&protocol.SubscriptionDiscard != 0
	if discards && !c.mayRemoveJobs(m.Name) {
		return nil, c.gate.Denied(c.opcode.String(), protocol.RightDelete, access.ResourceGroup, m.Name)
	}
	// A missing topic is created, so that a worker can start before the first producer. That needs only the
	// rights for the subscription, but deny rules and the user's quota apply.
	topic := c.key
	if c.denied(protocol.RightCreate, topic) && !c.TopicExists(topic) {
		return nil, c.gate.Denied(c.opcode.String(), protocol.RightCreate, access.ResourceTopic, topic)
	}
	if err := c.obtain(); err != nil {
		return nil, err
	}
	if t, err := c.Broker.Topic(topic); err == nil && c.flags&protocol.SubscriptionAlter != 0 {
		if err := t.LabelBacklog(c.ctx, m, discards); err != nil {
			return nil, Interrupted(c.ctx, err)
		}
	}
	info, err := c.Broker.CreateSubscription(c.ctx, topic, m, c.flags)
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	return &info, nil
})

func (s Session) mayRemoveJobs(queue string) bool {
	return s.may(protocol.RightDelete, access.ResourceGroup, queue)
}

var _ = serve(protocol.OpSubscriptionDelete, func(c *call, m *protocol.SubscriptionName) (Reply, error) {
	if err := protocol.ValidGroup(m.Name); err != nil {
		return nil, err
	}
	return nil, Interrupted(c.ctx, c.Broker.RetireSubscription(c.ctx, c.key, m.Name))
})

// On one node, the partial requests are the ordinary ones.
var (
	_ = serve(protocol.OpSubscriptionList, listSubscriptions)
	_ = serve(protocol.OpSubscriptionListPartial, listSubscriptions)
	_ = serve(protocol.OpSubscriptionShow, showSubscription)
	_ = serve(protocol.OpSubscriptionShowPartial, showSubscription)
)

func listSubscriptions(c *call, m *protocol.SubscriptionList) (Reply, error) {
	t, err := c.topic()
	if err != nil {
		return nil, err
	}
	page := t.Subscriptions(m, c.visible(access.ResourceGroup))
	return Counted{&page, len(page.Items)}, nil
}

func showSubscription(c *call, m *protocol.SubscriptionName) (Reply, error) {
	_, info, err := c.subscription(m)
	if err != nil {
		return nil, err
	}
	return &info, nil
}

var _ = serve(protocol.OpQueueOutcomes, func(c *call, m *settingrules.OutcomesQuery) (Reply, error) {
	if m.ByPartition && len(m.Generations) > 1 { // the reply might not fit in a frame
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "outcomes by partition need a single queue"}
	}
	parts, err := c.partitions(protocol.AllPartitions)
	if err != nil {
		return nil, err
	}
	var reply settingrules.OutcomesReply
	for _, p := range parts {
		for name, outcomes := range p.QueueOutcomes(m.Generations) {
			if !m.ByPartition {
				outcomes.Partition = protocol.AllPartitions
			}
			if c.may(protocol.RightDescribe, access.ResourceGroup, name) {
				reply.Add(outcomes)
			}
		}
	}
	return &reply, nil
})

// subscription describes a subscription of the request's topic, in the partitions that this node leads.
func (c *call) subscription(m *protocol.SubscriptionName) (t *broker.Topic, info protocol.SubscriptionInfo, err error) {
	if err = protocol.ValidGroup(m.Name); err == nil {
		t, err = c.topic()
	}
	if err == nil {
		info, err = t.Subscription(m)
	}
	return t, info, err
}

// DEAD_LETTER_LIST tells a reader of the topic only what TRACE also does: which letters are unsettled.
var _ = serve(protocol.OpDeadLetterList, func(c *call, m *protocol.Peek) (Reply, error) {
	if m.Name != settingrules.DeadLetterQueue || m.State != protocol.StateAny {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "DEAD_LETTER_LIST takes only the queue dead-letters and the state any"}
	}
	p, err := c.partition(m.Partition)
	if err != nil {
		return nil, err
	}
	reply, err := p.Peek(m)
	if err != nil {
		return nil, err
	}
	for i, it := range reply.Items {
		reply.Items[i] = protocol.PeekItem{Offset: it.Offset}
	}
	return Counted{&reply, len(reply.Items)}, nil
})
