package client

import (
	"cmp"
	"context"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// Revision numbers the settings, filter and dead-letter topic that the other options declare, from 1. Raise it whenever
// they change, so that an older instance of the program cannot undo them. It implies Complete, which
// resets nothing while the number is the one in force. See docs/reference/revisions.md.
func Revision(n uint64) QueueOption {
	return func(c *queue.Config) error {
		if err := settingrules.CheckRevision(n); err != nil {
			return err
		}
		return setting(protocol.SettingRevision, n)(c)
	}
}

// TopicRevision is Revision for EnsureTopic, whose result has the number in force as protocol.SettingTopicRevision.
// It implies TopicComplete.
func TopicRevision(n uint64) TopicOption {
	return TopicOption{setting: protocol.Setting{ID: protocol.SettingTopicRevision, Value: n}, err: settingrules.CheckRevision(n)}
}

// DeleteCronAtRevision removes a recurring schedule, unless it has a higher revision. The name keeps the number, so that
// PutCron with a lower one does not create the schedule again; DeleteCron clears it. The schedule need not exist, so
// every instance of a service can call this at startup. It returns the revision in force.
//
// Errors: protocol.UnknownTopic, BadName, BadRequest, Quota.
func (c *Client) DeleteCronAtRevision(ctx context.Context, topic, name string, number uint64) (inForce uint64, err error) {
	reply, err := c.declareCron(ctx, topic, &cronwire.Declaration{Spec: cronwire.Spec{Name: name}, Revision: number, Remove: true})
	return reply.Revision, err
}

// declareCron creates, updates or removes a schedule under a revision, and logs a warning if a newer one is in force.
func (c *Client) declareCron(ctx context.Context, topic string, m *cronwire.Declaration) (reply cronwire.DeclareReply, err error) {
	if err := cmp.Or(protocol.ValidTopic(topic), cronwire.ValidName(m.Spec.Name), settingrules.CheckRevision(m.Revision)); err != nil {
		return reply, err
	}
	payload, err := c.link.Request(ctx, protocol.OpCronDeclare, protocol.CronOwner|protocol.CronRevision, topic, m.AppendTo(nil))
	if err == nil {
		err = reply.Decode(payload)
	}
	c.warnIfOutdated(settingrules.RevisionComparison{Declared: m.Revision, InForce: reply.Revision}, "topic", topic, "schedule", m.Spec.Name)
	return reply, err
}

// warnIfOutdated logs a warning if the broker ignored a change because a higher revision is in force. subject is the
// log attributes that name the topic, queue or schedule.
func (c *Client) warnIfOutdated(compared settingrules.RevisionComparison, subject ...any) {
	if compared.Outdated() {
		c.peer.Log.Warn(compared.Warning(), subject...)
	}
}
