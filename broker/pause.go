package broker

import (
	"context"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
)

// PauseSubscription stops or resumes the leasing of a subscription's messages in all partitions. Existing leases can
// still be settled. It is idempotent.
//
// Durability: durable when it returns nil. Errors: protocol.UnknownSubscription, those of the log.
func (b *Broker) PauseSubscription(ctx context.Context, topic, name string, paused bool) error {
	err := b.changeSubscription(ctx, topic, name, func(ctx context.Context, t *Topic, s *subscription) error {
		return b.catalog.pauseSubscription(ctx, t, s, paused)
	})
	if err == nil {
		b.log.Info(map[bool]string{true: "queue paused", false: "queue resumed"}[paused], "topic", topic, "subscription", name)
	}
	return err
}

// pauseSubscription writes the pause or the resume to every partition. If that fails or is interrupted, s stays paused.
// That agrees with a restart, which pauses a queue that is paused in any partition.
func (standalone) pauseSubscription(ctx context.Context, t *Topic, s *subscription, paused bool) error {
	if !paused && !s.spec.Settings.Paused() {
		return nil
	}
	s.setPaused(true)
	r := protocol.SubscriptionRecord{Action: protocol.SubscriptionAltered, Generation: s.generation, At: s.created, Spec: s.spec}
	r.Spec.Settings = s.spec.Settings.WithPaused(paused)
	if err := t.record(ctx, t.availablePartitions(), r); err != nil {
		return err
	}
	s.setPaused(paused)
	s.used.Store(t.broker.Steady())
	return nil
}

// completePause finishes a pause or resume that a crash interrupted: if s is paused in any partition, it is paused in
// all. has holds the subscriptions in each partition's log. mu is held.
func (t *Topic) completePause(ctx context.Context, s *subscription, has map[*Partition]map[uint32]protocol.SubscriptionRecord) error {
	running, paused := make(map[*Partition]uint64), false
	for p, records := range has {
		if records[s.generation].Spec.Settings.Paused() {
			paused = true
		} else {
			running[p] = 0
		}
	}
	if !paused {
		return nil
	}
	s.setPaused(true)
	return t.record(ctx, running, protocol.SubscriptionRecord{Action: protocol.SubscriptionAltered, Generation: s.generation, At: s.created, Spec: s.spec})
}

// pauseSubscription commits the pause or the resume of a queue to the cluster's metadata, and waits for the partitions'
// leaders to apply it.
func (m *clusterNode) pauseSubscription(ctx context.Context, t *Topic, s *subscription, paused bool) error {
	return m.commitChange(ctx, t, meta.Command{PauseSubscription: &meta.PauseSubscription{Topic: t.id, Generation: s.generation, Paused: paused}})
}

// EachPaused calls f with the name of each paused subscription. It does not wait for a change that is being written.
func (t *Topic) EachPaused(f func(subscription string)) {
	t.subs.byGen.Range(func(_, v any) bool {
		if s := v.(*subscription); s.paused.Load() {
			f(s.name)
		}
		return true
	})
}

// setPaused marks the queue as paused or running in the topic's table, and writes nothing to the logs. The table's mu
// is held.
func (s *subscription) setPaused(paused bool) {
	s.spec.Settings = s.spec.Settings.WithPaused(paused)
	s.paused.Store(paused)
}
