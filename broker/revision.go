package broker

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// outdates reports whether the topic has a newer revision than a request declares. Such a request comes from an older
// deployment, and must not undo the newer settings.
func (t *Topic) outdates(declared protocol.TopicSettings) bool {
	return settingrules.CompareTopicRevision(declared, t.Settings().List()).Outdated()
}

func (s *subscription) revision() uint64 { return s.spec.Settings.Get(protocol.SettingRevision) }

// outdates reports whether the subscription has a newer revision than a request declares.
func (s *subscription) outdates(declared *protocol.SubscriptionSpec) bool {
	return settingrules.CompareQueueRevision(declared.Settings, s.spec.Settings).Outdated()
}

// declareSubscription creates a subscription, or changes it unless spec has an older revision, and reports whether it
// did either. If another node changes the subscription first, it reads it again and retries. It is called within an
// edit, after a sync. complete says that spec is the whole definition.
func (t *Topic) declareSubscription(ctx context.Context, spec *protocol.SubscriptionSpec, complete bool) (changed bool, err error) {
	for {
		s := t.broker.catalog.subscription(t, spec.Name)
		if s == nil {
			if created, err := t.createIfMissing(ctx, spec); created || err != nil {
				return created, err
			}
			continue
		}
		if err := t.checkScope(ctx, s); err != nil || s.outdates(spec) {
			return false, err
		}
		alter := t.alterSubscription
		if complete {
			alter = t.redefineSubscription
		}
		err := alter(ctx, s, spec)
		if overtaken := t.broker.catalog.replicated() && errors.Is(err, protocol.Fenced); !overtaken {
			return err == nil, err
		}
		if err := t.broker.catalog.sync(ctx); err != nil {
			return false, err
		}
	}
}

// redefineSubscription is alterSubscription for a complete declaration, which can also remove stored settings.
func (t *Topic) redefineSubscription(ctx context.Context, s *subscription, declared *protocol.SubscriptionSpec) error {
	next, err := t.queueRules().ChangedQueue(&s.spec, declared, true)
	if err == nil {
		err = t.requireLevelFor(&next)
	}
	if err != nil {
		return err
	}
	return t.broker.catalog.alterSubscription(ctx, t, s, next, true)
}

// differsForConsumer returns an error if a consumer asks for other settings than its queue has. The revision itself
// need not match, and a consumer with an older revision is always accepted, so that it keeps working during a rollout.
// mu is held.
func (t *Topic) differsForConsumer(s *subscription, spec *protocol.SubscriptionSpec) error {
	if s.outdates(spec) {
		return nil
	}
	unnumbered := *spec
	unnumbered.Settings = slices.DeleteFunc(slices.Clone(spec.Settings), func(v protocol.Setting) bool { return v.ID == protocol.SettingRevision })
	refusal := settingrules.RequireSameQueue(t.name, new(t.specInForce(s)), &unnumbered)
	if refusal == nil {
		return nil
	}
	refusal.Hint = cmp.Or(settingrules.CompareQueueRevision(spec.Settings, s.spec.Settings).WorkerHint(), refusal.Hint)
	return refusal
}
