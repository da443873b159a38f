package wire

import (
	"context"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// Led lists the partitions of a topic that a node can serve.
type Led = adminwire.Led

// AskLed asks which partitions of a topic have a leader that c's node can reach, so that the caller can open one
// without waiting for an election. then must not block. It gets an empty list if the broker is standalone or gives no
// answer.
func (c *Conn) AskLed(topic string, then func(Led)) {
	if c.Hello.Features&protocol.FeatureRoutes == 0 {
		then(nil)
		return
	}
	c.Start(&Call{Then: func(k *Call) {
		var routes adminwire.Routes
		if k.Err != nil || routes.Decode(k.Payload) != nil {
			then(nil)
			return
		}
		then(adminwire.LedIn(&routes))
	}}, protocol.OpRoutes, 0, topic, nil)
}

// Inspect returns what OPEN reports about a topic, and creates the topic if flags and the broker allow. It opens a partition
// that has a leader, and releases the handle.
func (c *Conn) Inspect(ctx context.Context, topic string, flags uint8) (reply protocol.OpenReply, rules TopicRules, led Led, err error) {
	answer := make(chan Led, 1)
	c.AskLed(topic, func(led Led) { answer <- led })
	select {
	case led = <-answer:
	case <-ctx.Done():
		return reply, rules, nil, ctx.Err()
	}
	k := c.Open(NewCall(), topic, protocol.Open{Partition: led.First(), Flags: flags})
	if reply, err = k.AwaitOpened(ctx); err == nil {
		rules = k.Rules()
		c.Release(reply.Handle)
	}
	return reply, rules, led, err
}
