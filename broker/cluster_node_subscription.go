package broker

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/match"
)

// In a cluster the metadata defines a topic's subscriptions, and each partition's leader appends the SUBSCRIPTION
// records that its log lacks. Generations only rise, so a leader with old metadata can safely create and remove
// queues. It alters one only after a sync, because its log may be newer than its metadata.

// applySubscriptions makes the topic's table of subscriptions equal to the metadata. A subscription that is new or has
// just been resumed counts as used now, so that it does not expire as idle. subs.mu is held.
func (t *Topic) applySubscriptions(mt *meta.Topic) {
	listed := make(map[uint32]bool, len(mt.Subscriptions))
	for i := range mt.Subscriptions {
		listed[mt.Subscriptions[i].Generation] = true
	}
	for _, s := range t.subs.byName {
		if !listed[s.generation] {
			t.subs.remove(s)
		}
	}
	for _, ms := range mt.Subscriptions {
		s := t.subscriptionOf(ms.Generation)
		if s == nil {
			s = subscriptionFrom(&ms)
			s.used.Store(t.broker.Steady())
			t.subs.add(s)
		}
		s.setSpec(ms.Spec)
		// The queue was paused, and has now been resumed.
		if paused := s.spec.Settings.Paused(); s.paused.Swap(paused) && !paused {
			s.used.Store(t.broker.Steady())
		}
	}
}

// reconcile makes the queues of a partition that this node leads match the metadata. It appends a record for each queue
// to create, remove or alter, and does not wait for their commit.
//
// Altering needs synced, which says that the metadata is current; stale metadata could undo a newer change in the log.
// If anything is left to do, it sets p.unreconciled. subs.mu is held.
func (p *Partition) reconcile(synced bool) (err error) {
	if _, alone := p.topic.broker.catalog.(standalone); alone {
		return p.reconcileWithTable()
	}
	if !p.PartLog().Replicated() {
		return nil
	}
	mt, leftToDo := p.topic.meta.Load(), false
	live, removed, _ := p.Subscriptions()
	var records []protocol.SubscriptionRecord
	// Remove the queues that the log has (live) and the metadata no longer has.
	for g, r := range live {
		// A higher generation belongs to a queue that this node's metadata does not have yet, and must stay.
		if g <= mt.Generation && p.topic.subscriptionOf(g) == nil {
			r.Action = protocol.SubscriptionRemoved
			records = append(records, r)
		}
	}
	// Create the queues that the log lacks, and alter those whose settings differ.
	for _, s := range mt.Subscriptions {
		r := protocol.SubscriptionRecord{Action: protocol.SubscriptionCreated, Generation: s.Generation, At: s.Created, Spec: s.Spec}
		switch have, ok := live[s.Generation]; {
		case !ok && !slices.Contains(removed, s.Generation):
			r.Start = max(s.Start(p.number), p.PartLog().Start())
			records = append(records, r)
		// Nothing is to be done, because a newer leader has removed the queue, or its settings are already equal.
		case !ok || sameSettings(&have.Spec, &s.Spec):
		case synced:
			r.Action = protocol.SubscriptionAltered
			records = append(records, r)
		default:
			leftToDo = true
		}
	}
	for i := 0; i < len(records) && err == nil; i++ {
		_, err = p.ApplySubscription(&records[i])
	}
	p.unreconciled.Store(leftToDo || err != nil)
	return err
}

// FilterOutdated implements partition.Topic. It reports whether a queue's filter may have been replaced in the
// metadata, which changes before the partitions do. A node that has just started cannot tell until it has caught up,
// and so reports true.
func (t topicHooks) FilterOutdated(generation uint32, filter string) bool {
	m, inCluster := t.broker.catalog.(*clusterNode)
	if !inCluster {
		return false
	}
	if node, ok := m.cluster.(interface{ CaughtUp() bool }); ok && !node.CaughtUp() {
		return true
	}
	s := t.subscriptionOf(generation)
	return s != nil && *s.filter.Load() != filter
}

// finishReconciling completes what reconcile has left undone, after it has caught up with the metadata. Maintenance
// calls it.
func (p *Partition) finishReconciling(ctx context.Context) error {
	if !p.unreconciled.Load() {
		return nil
	}
	if err := p.topic.broker.catalog.sync(ctx); err != nil {
		return err
	}
	p.topic.subs.mu.Lock()
	defer p.topic.subs.mu.Unlock()
	return p.reconcile(true)
}

// Reconcile applies to a partition that this node leads any change of the topic's queues that its log still lacks; see
// finishReconciling.
func (m *clusterNode) Reconcile(ctx context.Context, id meta.PartitionID) error {
	t := m.topics.withID(id.Topic)
	if t == nil || int(id.Partition) >= len(t.Partitions()) {
		return clusterapi.ErrNotLeader
	}
	return t.Partitions()[id.Partition].finishReconciling(ctx)
}

// edit calls change without subs.mu, because change waits for the cluster, and applying the result takes that lock.
func (m *clusterNode) edit(t *Topic, change, read func() error) error {
	if err := change(); err != nil || read == nil {
		return err
	}
	t.subs.mu.Lock()
	defer t.subs.mu.Unlock()
	return read()
}

// subscriptionFrom returns a new subscription with the definition that the cluster's metadata has.
func subscriptionFrom(s *meta.Subscription) *subscription {
	return &subscription{generation: s.Generation, name: s.Spec.Name, created: s.Created, spec: s.Spec}
}

// subscription returns a copy of the queue of that name from the cluster's metadata, or nil. The topic's own table is
// not used, because the caller does not hold its lock.
func (m *clusterNode) subscription(t *Topic, name string) *subscription {
	if s := t.meta.Load().Subscription(name); s != nil {
		return subscriptionFrom(s)
	}
	return nil
}

// subscriptions yields a copy of each queue of t from the cluster's metadata, which needs no lock.
func (m *clusterNode) subscriptions(t *Topic) iter.Seq[*subscription] {
	return func(yield func(*subscription) bool) {
		for _, s := range t.meta.Load().Subscriptions {
			if !yield(subscriptionFrom(&s)) {
				return
			}
		}
	}
}

// createSubscription creates a queue in a cluster. Unless the queue begins at the start of the log, it first asks each
// partition's leader for the start offset, so that the metadata fixes those offsets for all later leaders. It then
// commits the queue to the metadata, and waits for the leaders to append it to their logs.
func (m *clusterNode) createSubscription(ctx context.Context, t *Topic, full protocol.SubscriptionSpec, at startOffsets) error {
	c := meta.CreateSubscription{Topic: t.id, Created: uint64(m.Now()), Spec: full}
	if from := at.position(&full); from.Kind != protocol.PositionStart {
		replies, err := m.callAll(ctx, t, &leaderRequest{Op: opResolve, Position: from})
		if err != nil {
			return err
		}
		for n, r := range replies {
			c.Starts = append(c.Starts, at.limit(n, r.Offset))
		}
	}
	if err := m.propose(ctx, t.name, meta.Command{CreateSubscription: &c}); err != nil {
		return err
	}
	m.log.Info("queue created", "topic", t.name, "subscription", full.Name)
	m.awaitLeaders(ctx, t, &leaderRequest{Op: opReconcile, Generation: t.meta.Load().Generation})
	return nil
}

// awaitLeaders waits until the leaders have committed a change of the subscriptions. The change is already in the
// metadata, so a partition without a leader is not an error: its next leader appends the record. That is too late only for
// a filter; see confirmFilter.
func (m *clusterNode) awaitLeaders(ctx context.Context, t *Topic, r *leaderRequest) {
	if _, err := m.callAll(ctx, t, r); err != nil && ctx.Err() == nil {
		m.log.Warn("a change of queues has not reached every partition yet", "topic", t.name, "error", code.Of(err))
	}
}

// commitChange commits a change of an existing subscription, and has the leaders append it.
func (m *clusterNode) commitChange(ctx context.Context, t *Topic, c meta.Command) error {
	err := m.propose(ctx, t.name, c)
	if err == nil {
		m.awaitLeaders(ctx, t, &leaderRequest{Op: opReconcile, Sync: true})
	}
	return err
}

// alterSubscription commits a queue's new definition to the metadata. The command names the filter only if that
// changes. It waits for the partitions' leaders, unless confirmFilter will do that afterwards.
func (m *clusterNode) alterSubscription(ctx context.Context, t *Topic, s *subscription, full protocol.SubscriptionSpec, namesFilter bool) error {
	c := meta.AlterSubscription{Topic: t.id, Generation: s.generation, Spec: full, Revision: s.revision()}
	changesText := full.Match != s.spec.Match
	// An empty filter in the command leaves the queue's as it is, so that a concurrent change of it is not undone.
	c.Spec.Match = ""
	if changesText {
		c.Spec.Match = cmp.Or(full.Match, protocol.NoFilter)
	}
	// Any change of the text needs a confirmation, because even another order of the values can undo a concurrent change.
	if changesText {
		c.Unconfirmed = randomID()
	}
	changesFilter := !match.Same(full.Match, s.spec.Match)
	if changesFilter || namesFilter && awaitsConfirmation(t.meta.Load().Subscription(s.name)) {
		// confirmFilter waits for the leaders. After two such waits, the client would have given up before it gets the reason.
		return m.propose(ctx, t.name, meta.Command{AlterSubscription: &c})
	}
	return m.commitChange(ctx, t, meta.Command{AlterSubscription: &c})
}

// dropSubscription removes a queue from the cluster's metadata, and waits for the partitions' leaders to append the
// removal to their logs.
func (m *clusterNode) dropSubscription(ctx context.Context, t *Topic, s *subscription) error {
	err := m.commitChange(ctx, t, meta.Command{DeleteSubscription: &meta.DeleteSubscription{Topic: t.id, Generation: s.generation}})
	if err == nil {
		m.log.Info("queue removed", "topic", t.name, "subscription", s.name, "generation", s.generation)
	}
	return err
}

// idle reports whether the queue s has had no consumer for limit, so that it may be removed. A consumer may be
// connected to any node, so the leader of every partition must agree. Only the metadata leader asks, so that the nodes
// do not all remove the same queue.
func (m *clusterNode) idle(ctx context.Context, t *Topic, s *subscription, limit time.Duration) (bool, error) {
	if !m.cluster.Coordinates() {
		return false, nil
	}
	replies, err := m.callAll(ctx, t, &leaderRequest{Op: opIdle, Generation: s.generation})
	return !slices.ContainsFunc(replies, func(r leaderReply) bool { return r.Idle < limit }), err
}

// idleFor returns how long the queue with that generation has had no consumer on this node. The result is 0, which
// keeps the queue from being removed, while it has a consumer in the partition, is not known here, or the clock is in
// doubt.
func (p *Partition) idleFor(generation uint32) time.Duration {
	s := p.topic.subscriptionOf(generation)
	info, ok := p.QueueInfo(generation, map[uint64]int{})
	if s == nil || !ok || info.Consumers > 0 || p.topic.broker.agePaused() {
		return 0
	}
	return time.Duration(p.topic.broker.Steady() - s.used.Load())
}
