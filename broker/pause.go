package broker

import (
	"context"

	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
)

// PauseSubscription stops or resumes the leasing of a subscription's messages in all partitions. Existing leases can
// still be settled. It is idempotent.
//
// Durability: durable when it returns nil. Errors: protocol.UnknownSubscription, those of the log.
func (b *Broker) PauseSubscription(ctx context.Context, topic, name string, paused bool) error {
	t, err := b.Topic(topic)
	if err != nil {
		return err
	}
	if b.member != nil {
		err = b.member.pauseSubscription(ctx, t, name, paused)
	} else {
		err = t.pauseSubscription(ctx, name, paused)
	}
	if err == nil {
		b.log.Info(map[bool]string{true: "subscription paused", false: "subscription resumed"}[paused], "topic", topic, "subscription", name)
	}
	return err
}

// pauseSubscription is the standalone PauseSubscription. If it fails or is interrupted, the subscription counts as
// paused, as it does at the next start if any partition says so.
func (t *Topic) pauseSubscription(ctx context.Context, name string, paused bool) error {
	t.subs.mu.Lock()
	defer t.subs.mu.Unlock()
	s := t.subs.byName[name]
	if s == nil {
		return partition.NoSubscription(t.name, name)
	}
	if !paused && !s.spec.Settings.Paused() {
		return nil
	}
	if err := t.broker.store.RaiseFormat(); err != nil {
		return err
	}
	s.setPaused(true)
	r := protocol.SubscriptionRecord{Action: protocol.SubscriptionAltered, Generation: s.generation, At: s.created, Spec: s.spec}
	r.Spec.Settings = s.spec.Settings.WithPaused(paused)
	if err := t.record(ctx, t.served(), r); err != nil {
		return err
	}
	s.setPaused(paused)
	s.used.Store(t.broker.Steady())
	return nil
}

// completePause pauses s in every partition if it is paused in any. has is what the partitions' logs say. mu is held.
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

// pauseSubscription commits the change to the metadata and has the leaders append it.
func (m *member) pauseSubscription(ctx context.Context, t *Topic, name string, paused bool) error {
	if err := m.sync(ctx); err != nil {
		return err
	}
	s := t.meta.Load().Subscription(name)
	if s == nil {
		return partition.NoSubscription(t.name, name)
	}
	err := m.propose(ctx, t.name, meta.Command{PauseSubscription: &meta.PauseSubscription{Topic: t.id, Generation: s.Generation, Paused: paused}})
	if err == nil {
		m.awaitLeaders(ctx, t, &leaderRequest{Op: opReconcile, Sync: true})
	}
	return err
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

// setPaused changes the table only. The table's mu is held.
func (s *subscription) setPaused(paused bool) {
	s.spec.Settings = s.spec.Settings.WithPaused(paused)
	s.paused.Store(paused)
}
