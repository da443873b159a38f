package server

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// mayRedriveRun is mayRedrive for a whole PRODUCE run, which begins with h. It passes any run that is no redrive.
func (c *conn) mayRedriveRun(d *handle, h *protocol.Header, run []byte) *protocol.Error {
	if h.RunFlags()&protocol.RunRedrive == 0 {
		return nil
	}
	return c.mayRedrive(d.topic().Name(), run[protocol.HeaderSize:])
}

// mayRedrive refuses frames for one queue or group only, unless the user may take the dead letters of that topic. The
// right to write is not enough, because it would let any publisher hide messages from the topic's other readers. The
// frames need not have been verified.
func (c *conn) mayRedrive(topic string, frames []byte) *protocol.Error {
	if c.gate == nil {
		return nil
	}
	on, name := c.unreadableLetters(topic, c.letterSources(topic, frames))
	if name == "" {
		return nil
	}
	if c.refreshRights() {
		return c.mayRedrive(topic, frames)
	}
	return protocol.AsError(c.gate.Denied("PRODUCE to one queue", protocol.RightRead, on, name))
}

// letterSources returns the dead-letter topics from which redriven frames can come: that of the topic's groups if all
// frames are for groups, and otherwise those of its queues.
func (c *conn) letterSources(topic string, frames []byte) []string {
	ofQueues := c.server.broker.DeadLetterTopics(topic)
	if len(ofQueues) == 0 || onlyForGroups(frames) {
		return []string{topic + protocol.DeadLetterSuffix}
	}
	return ofQueues
}

// onlyForGroups reports whether all frames are intact and redriven to groups.
func onlyForGroups(frames []byte) bool {
	for len(frames) > 0 {
		n, err := protocol.CheckStored(frames, protocol.MaxDataFrame)
		if err != nil {
			return false
		}
		prelude := protocol.Frame(frames[:n]).Prelude()
		if prelude.RedriveMark() != protocol.MarkOnlyGroup {
			return false
		}
		frames = frames[n:]
	}
	return true
}

// unreadableLetters returns what the user must be allowed to read for a redrive to a topic; the name is empty if no right
// is missing. Any of the sources will do. A user who may alter the topic needs none, and so can redrive from a topic
// that the queues have stopped using.
func (c *conn) unreadableLetters(topic string, sources []string) (on access.Resource, name string) {
	view := c.gate.View()
	if !view.Allows(access.ResourceGroup, settingrules.DeadLetterQueue, protocol.RightRead) {
		return access.ResourceGroup, settingrules.DeadLetterQueue
	}
	readable := func(source string) bool { return view.Allows(access.ResourceTopic, source, protocol.RightRead) }
	if slices.ContainsFunc(sources, readable) || view.Allows(access.ResourceTopic, topic, protocol.RightAlter) {
		return access.ResourceTopic, ""
	}
	return access.ResourceTopic, slices.Min(sources)
}
