package broker

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// A standalone broker changes a queue with one record in each partition, so a failed write or a crash can leave the
// change in only some of them. The topic's table decides, because that is what operators are shown.

// markUnreconciled makes maintenance, or the next consumer, compare each partition with the table.
func (t *Topic) markUnreconciled() {
	for _, p := range t.Partitions() {
		p.unreconciled.Store(true)
	}
}

// reconcileWithTable completes a change of queues that has reached only some partitions of a standalone broker. It
// makes this partition's log match the topic's table of queues: it removes those that the table lacks, and gives the
// others the table's settings. subs.mu is held.
func (p *Partition) reconcileWithTable() error {
	if p.PartLog().Unavailable() != nil { // it stays marked until it is served
		return nil
	}
	live, _, _ := p.Subscriptions()
	for generation, r := range live {
		switch s := p.topic.subscriptionOf(generation); {
		case s == nil:
			r.Action = protocol.SubscriptionRemoved
		case sameSettings(&r.Spec, &s.spec):
			continue
		default:
			r.Action = protocol.SubscriptionAltered
			r.Spec = s.spec
		}
		if _, err := p.ApplySubscription(&r); err != nil {
			return err
		}
	}
	p.unreconciled.Store(false)
	return nil
}

// mostCommonSpec returns the spec that most partitions have for a queue; in a tie, that of the lowest partition. The records
// do not say which is newer, and one partition that was not served must not undo a change in all others.
func (t *Topic) mostCommonSpec(generation uint32, has map[*Partition]map[uint32]protocol.SubscriptionRecord) protocol.SubscriptionSpec {
	var specs []protocol.SubscriptionSpec
	var counts []int
	for _, p := range t.Partitions() {
		r, ok := has[p][generation]
		if !ok {
			continue
		}
		i := slices.IndexFunc(specs, func(s protocol.SubscriptionSpec) bool { return sameSettings(&s, &r.Spec) })
		if i < 0 {
			specs = append(specs, r.Spec)
			counts = append(counts, 1)
		} else {
			counts[i]++
		}
	}
	return specs[slices.Index(counts, slices.Max(counts))]
}

func sameSettings(a, b *protocol.SubscriptionSpec) bool {
	return a.DeadLetter == b.DeadLetter && a.Match == b.Match && slices.Equal(a.Settings, b.Settings)
}
