package settingrules

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/match"
	"github.com/millrace-mq/millrace/protocol/settings"
)

// This file turns a request into the definition that a queue stores. The broker does that, and a client can predict it.

// MaxQueues is the limit of one topic.
const MaxQueues = 1000

// CheckQueueCount refuses that many queues in one topic.
func CheckQueueCount(topic string, n int) error {
	if n <= MaxQueues {
		return nil
	}
	return &protocol.Error{Code: protocol.Quota, Detail: "queues of topic " + topic,
		Actual: uint64(n), Limit: MaxQueues, Setting: "subscriptions"}
}

// QueueTopic is what the definition of a queue depends on.
type QueueTopic struct {
	Name string
	TTL  time.Duration
}

// NewQueue returns the definition of a queue that is created with spec.
//
// Errors: protocol.BadRequest, BadName.
func (t QueueTopic) NewQueue(spec *protocol.SubscriptionSpec) (protocol.SubscriptionSpec, error) {
	if err := CheckNewFilter("", spec.Match); err != nil {
		return *spec, err
	}
	return t.withDefaults(spec)
}

// ChangedQueue returns the definition of a queue after a change. What that omits stays, unless it is a complete
// declaration that does not repeat the revision in force. A pause stays in either case.
//
// Errors: protocol.BadRequest, BadName.
func (t QueueTopic) ChangedQueue(
	queue, change *protocol.SubscriptionSpec, isComplete bool,
) (protocol.SubscriptionSpec, error) {
	next := *queue
	if err := CheckNewFilter(queue.Match, change.Match); err != nil {
		return next, err
	}
	if isComplete && !CompareQueueRevision(change.Settings, queue.Settings).Repeats() {
		next.Settings = SettingsAfterComplete(t.Name, queue, change)
		next.DeadLetter, next.Match = change.DeadLetter, change.Match
	} else {
		next.Settings = ApplyToQueue(queue.Settings, change.Settings)
		next.DeadLetter = cmp.Or(change.DeadLetter, queue.DeadLetter)
		next.Match = cmp.Or(change.Match, queue.Match)
	}
	next, err := t.withDefaults(&next)
	next.Settings = next.Settings.WithPaused(queue.Settings.Paused())
	return next, err
}

// withDefaults validates spec, and fills in the default settings and dead-letter topic.
func (t QueueTopic) withDefaults(spec *protocol.SubscriptionSpec) (protocol.SubscriptionSpec, error) {
	full := *spec
	if err := full.Check(); err != nil {
		return full, err
	}
	// Whether a queue is paused is not part of its definition.
	full.Settings = spec.Settings.WithPaused(false)
	for i := range protocol.QueueSettings {
		id := protocol.QueueSettings[i].ID
		if _, named := protocol.TopicSettings(spec.Settings).Get(id); !named && !settings.Of(id).AsNamed {
			full.Settings = append(full.Settings, protocol.Setting{ID: id, Value: spec.Settings.Get(id)})
		}
	}
	if err := CheckQueue(full.Name, full.Settings, t.TTL); err != nil {
		return full, err
	}
	if full.Match == protocol.NoFilter {
		full.Match = ""
	}
	if full.Match != "" {
		full.Match = match.Stored(full.Match)
		if err := CheckFilter(full.Name); err != nil {
			return full, err
		}
	}
	// Most settings are stored only while they are in use.
	isOmitted := func(s protocol.Setting) bool { return settings.Of(s.ID).Omitted(s.Value) }
	full.Settings = slices.DeleteFunc(full.Settings, isOmitted)
	slices.SortFunc(full.Settings, func(a, b protocol.Setting) int { return cmp.Compare(a.ID, b.ID) })
	full.DeadLetter = cmp.Or(full.DeadLetter, DefaultDeadLetter(t.Name))
	switch {
	case full.DeadLetter == t.Name:
		return full, &protocol.Error{Code: protocol.BadRequest, Setting: "dead_letter",
			Detail: "the dead letters of topic " + t.Name + " cannot go to the same topic"}
	case full.DeadLetter != protocol.NoDeadLetter:
		err := cmp.Or(protocol.ValidClientTopic(full.DeadLetter), kafkawire.RefuseConfigTopic(full.DeadLetter))
		if err != nil {
			return full, fmt.Errorf("dead letters: %w", err)
		}
	}
	return full, nil
}
