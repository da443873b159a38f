package service

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

var _ = serve(protocol.OpOtherReaders, func(c *call, m *jobwire.OtherReaders) (Reply, error) {
	p, err := c.partition(m.Partition)
	if err == nil {
		err = p.PartLog().Unavailable()
	}
	if err != nil {
		return nil, err
	}
	var readers jobwire.Readers
	subscriptions, _, _ := p.Subscriptions()
	for _, s := range subscriptions {
		if name := s.Spec.Name; name != m.Name && name != settingrules.DeadLetterQueue {
			readers.Subscription = max(readers.Subscription, name)
		}
	}
	for _, entry := range p.Groups().Entries() {
		if p.Groups().Knows(entry.Group()) {
			readers.Group = max(readers.Group, entry.Group())
		}
	}
	c.hideNames(&readers.Subscription, &readers.Group)
	return &readers, nil
})
