package broker

import (
	"context"
	"fmt"

	"github.com/cespare/xxhash/v2"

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

// LabelBacklog records whether a queue may discard its waiting jobs, before spec narrows its filter. It uses a label
// because a partition may learn of the change much later, and on another node.
func (t *Topic) LabelBacklog(ctx context.Context, spec *protocol.SubscriptionSpec, discards bool) error {
	namesFilter := spec.Match != "" && spec.Match != protocol.NoFilter
	if !namesFilter || settingrules.CheckFilter(spec.Name) != nil {
		return nil
	}
	value := "yes"
	if discards {
		value = exceptionFor(spec.Match)
	}
	relabels := false
	err := t.broker.catalog.edit(t, func() error { return t.broker.catalog.sync(ctx) }, func() error {
		s := t.subs.byName[spec.Name]
		if s == nil || s.outdates(spec) || !match.Narrows(s.spec.Match, spec.Match) {
			return nil
		}
		relabels = value != t.backlogLabel(s)
		return t.checkScope(ctx, s)
	})
	if err != nil || !relabels {
		return err
	}
	change := &settingrules.LabelChange{Name: spec.Name, Set: settingrules.Labels{settingrules.KeepsBacklog: value}}
	return t.broker.catalog.labelSubscription(ctx, t, change)
}

// exceptionFor returns the value of settingrules.KeepsBacklog that lets one filter discard jobs. It names the filter,
// because an earlier one may still be in force, and another change may overtake the confirmed one.
func exceptionFor(filter string) string {
	return fmt.Sprintf("except for %016x", xxhash.Sum64String(match.Stored(filter)))
}

func (t *Topic) backlogLabel(s *subscription) string {
	return t.labelTable()[s.labelKey()][settingrules.KeepsBacklog]
}

// DiscardsBacklog implements partition.Topic.
func (t topicHooks) DiscardsBacklog(generation uint32, filter string) bool {
	s := t.subscriptionOf(generation)
	return s != nil && t.backlogLabel(s) == exceptionFor(filter)
}
