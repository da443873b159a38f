package broker

import (
	"context"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/match"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// NarrowsFilter reports whether spec would give an existing queue a filter that refuses messages which it takes now. It
// takes no lock, and uses what this node knows.
func (t *Topic) NarrowsFilter(spec *protocol.SubscriptionSpec) (narrows bool) {
	t.subs.byGen.Range(func(_, v any) bool {
		s := v.(*subscription)
		if s.name == spec.Name {
			narrows = match.Narrows(*s.filter.Load(), spec.Match)
		}
		return s.name != spec.Name
	})
	return narrows
}

// LabelBacklog records whether a queue keeps its waiting jobs, before spec narrows its filter. It uses a label because
// a partition may learn of the change much later, and on another node.
func (t *Topic) LabelBacklog(ctx context.Context, spec *protocol.SubscriptionSpec, keeps bool) error {
	namesFilter := spec.Match != "" && spec.Match != protocol.NoFilter
	if !namesFilter || settingrules.CheckFilter(spec.Name) != nil {
		return nil
	}
	relabels := false
	err := t.broker.catalog.edit(t, func() error { return t.broker.catalog.sync(ctx) }, func() error {
		s := t.subs.byName[spec.Name]
		if s == nil || s.outdates(spec) || !match.Narrows(s.spec.Match, spec.Match) {
			return nil
		}
		relabels = keeps != t.keepsBacklog(s)
		return t.checkScope(ctx, s)
	})
	if err != nil || !relabels {
		return err
	}
	change := &settingrules.LabelChange{Name: spec.Name}
	if keeps {
		change.Set = settingrules.Labels{settingrules.KeepsBacklog: "yes"}
	} else {
		change.Remove = []string{settingrules.KeepsBacklog}
	}
	return t.broker.catalog.labelSubscription(ctx, t, change)
}

func (t *Topic) keepsBacklog(s *subscription) bool {
	return t.labelTable()[s.labelKey()][settingrules.KeepsBacklog] != ""
}

// KeepsBacklog implements partition.Topic.
func (t topicHooks) KeepsBacklog(generation uint32) bool {
	s := t.subscriptionOf(generation)
	return s != nil && t.keepsBacklog(s)
}
