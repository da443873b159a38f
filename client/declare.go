package client

import (
	"cmp"
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// Revision numbers the settings, filter and dead-letter topic that the other options declare, from 1. Raise it whenever
// they change, so that an older instance of the program cannot undo them. It implies Complete, which
// resets nothing while the number is the one in force. See docs/applications/events.md.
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

// Complete says that the other options are the queue's whole definition, as Revision does. Queue.Ensure then returns every
// other setting to its default, and removes a filter or a dead-letter topic that they do not name. Use it in the one
// program that owns the queue.
func Complete() QueueOption {
	return func(c *queue.Config) error {
		queue.MarkComplete(c)
		return nil
	}
}

// TopicComplete is Complete for EnsureTopic: other settings return to the broker's defaults. See
// docs/applications/events.md for those that stay.
func TopicComplete() TopicOption { return TopicOption{complete: true} }

// DeclareSubscription is AlterSubscription for a spec that is the whole definition, as with Complete.
func (c *Client) DeclareSubscription(ctx context.Context, topic string, spec protocol.SubscriptionSpec) (protocol.SubscriptionInfo, error) {
	return c.changeSubscription(ctx, topic, &spec, true)
}

// changeSubscription creates or changes a subscription.
func (c *Client) changeSubscription(ctx context.Context, topic string, spec *protocol.SubscriptionSpec, complete bool) (protocol.SubscriptionInfo, error) {
	flags := protocol.SubscriptionAlter
	if complete {
		flags |= protocol.SubscriptionComplete
	}
	return c.makeSubscription(ctx, topic, spec, flags)
}

// TopicDefaults returns the settings that the broker would give the topic if it were created now without any. The topic
// must exist. Settings that are missing from the list have their built-in defaults.
func (c *Client) TopicDefaults(ctx context.Context, topic string) (protocol.TopicSettings, error) {
	if err := protocol.ValidTopic(topic); err != nil {
		return nil, err
	}
	var reply settingrules.TopicLabelReply
	err := c.link.Ask(ctx, protocol.OpTopicLabels, topic, nil, &reply)
	return reply.Defaults, err
}

// completeTopic gives an existing topic the declared settings and the defaults of the others. It sends no change if there
// is none, which needs the right alter.
func (c *Client) completeTopic(ctx context.Context, info protocol.TopicInfo, declared protocol.TopicSettings) (protocol.TopicInfo, error) {
	if settingrules.CompareTopicRevision(declared, info.Settings).Outdated() {
		return info, nil
	}
	defaults, err := c.TopicDefaults(ctx, info.Name)
	if err != nil {
		return info, fmt.Errorf("a complete declaration needs the broker's defaults: %w", err)
	}
	change := settingrules.CompleteTopic(info.Settings, declared, defaults)
	if settingrules.ChangesTopic(info.Settings, change) {
		if info, err = c.alterAsDeclared(ctx, info.Name, change); err != nil {
			return info, err
		}
	}
	c.warnOfKept(settingrules.KeptInTopic(info.Settings, declared, defaults), "topic", info.Name)
	return info, nil
}

// alterAsDeclared is AlterTopic by the rule of settingrules.AlterAsDeclared.
func (c *Client) alterAsDeclared(ctx context.Context, topic string, change protocol.TopicSettings) (protocol.TopicInfo, error) {
	info, warning, err := settingrules.AlterAsDeclared(change, func(s protocol.TopicSettings) (protocol.TopicInfo, error) {
		return c.AlterTopic(ctx, topic, s)
	})
	if warning != "" {
		c.peer.Log.Warn(warning, "topic", topic)
	}
	return info, err
}

// declare creates the queue, or changes it to what its options say.
func (q *Queue) declare(ctx context.Context) (protocol.SubscriptionInfo, error) {
	topic, declared := q.cfg.Topic, &q.cfg.Spec
	complete := queue.IsComplete(&q.cfg) || settingrules.HasRevision(declared.Settings)
	info, err := q.c.changeSubscription(ctx, topic, declared, complete)
	if err == nil && complete {
		q.c.warnOfKept(settingrules.KeptInQueue(topic, &info.Spec, declared), "topic", topic, "subscription", declared.Name)
	}
	return info, err
}

// warnOfKept logs settingrules.KeptWarning. subject is the log attributes that name the topic or queue.
func (c *Client) warnOfKept(kept []string, subject ...any) {
	if warning := settingrules.KeptWarning(kept); warning != "" {
		c.peer.Log.Warn(warning, subject...)
	}
}
