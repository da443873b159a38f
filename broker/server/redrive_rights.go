package server

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// mayRedrive refuses messages for one queue only, unless the user may take the dead letters of that topic. The right to
// write is not enough, because it would let any publisher hide messages from the topic's other readers.
func (c *conn) mayRedrive(topic string) *protocol.Error {
	if c.gate == nil {
		return nil
	}
	on, name := c.unreadableLetters(topic)
	if name == "" {
		return nil
	}
	if c.refreshRights() {
		return c.mayRedrive(topic)
	}
	return protocol.AsError(c.gate.Denied("PRODUCE to one queue", protocol.RightRead, on, name))
}

// unreadableLetters returns what the user must be allowed to read for a redrive to a topic; the name is empty if no right
// is missing. The dead-letter topic of its groups or of any of its queues will do. A user who may alter the topic needs
// none, and so can redrive from a topic that the queues have stopped using.
func (c *conn) unreadableLetters(topic string) (on access.Resource, name string) {
	view := c.gate.View()
	if !view.Allows(access.ResourceGroup, settingrules.DeadLetterQueue, protocol.RightRead) {
		return access.ResourceGroup, settingrules.DeadLetterQueue
	}
	sources := c.server.broker.DeadLetterTopics(topic)
	if len(sources) == 0 {
		sources = []string{topic + protocol.DeadLetterSuffix}
	}
	readable := func(source string) bool { return view.Allows(access.ResourceTopic, source, protocol.RightRead) }
	mayReadLetters := slices.ContainsFunc(sources, readable) || readable(topic+protocol.DeadLetterSuffix)
	if mayReadLetters || view.Allows(access.ResourceTopic, topic, protocol.RightAlter) {
		return access.ResourceTopic, ""
	}
	return access.ResourceTopic, slices.Min(sources)
}
