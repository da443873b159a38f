package kafka

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// This file finds or creates the members of Kafka's consumer protocol (KIP-848), in which heartbeats carry the
// subscription and the assignment. A member's epoch is a checksum of the partitions that its client may be reading.

// joinConsumer serves the first heartbeat of a client of the consumer protocol. It checks the user's right, and creates
// the member or finds the one with the same ID. A joining client reads no partitions, so whatever the member was
// reading is forgotten.
func (c *conn) joinConsumer(ctx context.Context, q *kmsg.ConsumerGroupHeartbeatRequest) (*kafkaMember, error) {
	if err := c.broker.mayJoin(ctx, q.Group); err != nil {
		return nil, err
	}
	if err := c.refuseShareGroup(ctx, q.Group); err != nil {
		return nil, err
	}
	sub, err := c.amend(ctx, subscription{}, q)
	if err != nil {
		return nil, err
	}
	key := c.consumerKey(q.Group, q.MemberID)
	instance := *cmp.Or(q.InstanceID, new(key.id.String()))
	joining := c.server.newMember(key, instance, sub)
	joining.restarts = q.InstanceID != nil
	m, err := c.server.addMember(joining)
	if err != nil {
		return nil, err
	}
	if m.instance != instance {
		return nil, refuse(kerr.FencedInstanceID, "the member has joined with another group.instance.id")
	}
	m.locked(func() {
		m.rejoin(nil)
		m.stopReading()
	})
	return m, m.resubscribe(sub)
}

// continueConsumer finds the member for a heartbeat that is not a join, and applies any change of subscription in it.
// If this gateway did not give out the heartbeat's epoch, the client has come from another gateway, and the member is
// restored from the coordinator.
func (c *conn) continueConsumer(ctx context.Context, q *kmsg.ConsumerGroupHeartbeatRequest) (m *kafkaMember, err error) {
	if m = c.localConsumer(q.Group, q.MemberID, q.InstanceID, q.MemberEpoch); m == nil {
		if m, err = c.resumeConsumer(ctx, q); err != nil {
			return nil, err
		}
	}
	if err := c.mayActAs(ctx, m); err != nil {
		return nil, err
	}
	var sub subscription
	m.locked(func() { sub, m.heard = m.subscription, time.Now() })
	if sub, err = c.amend(ctx, sub, q); err != nil {
		return nil, err
	}
	return m, m.resubscribe(sub)
}

// resumeConsumer restores, from the coordinator, a member that joined through another gateway or through this one
// before a restart. An epoch is a checksum of the member's partitions, so the client's epoch shows whether it reads
// what the coordinator has granted. If it does not match, even for the partitions that the client lists, the client is
// fenced and joins again.
func (c *conn) resumeConsumer(ctx context.Context, q *kmsg.ConsumerGroupHeartbeatRequest) (*kafkaMember, error) {
	m, err := c.remoteConsumer(ctx, q.Group, q.MemberID, q.InstanceID)
	if err != nil {
		return nil, err
	}
	if !m.epochs.isCurrent(q.MemberEpoch) && len(q.Topics) > 0 { // the client may not have heard of its latest grants
		ids, err := c.broker.topicIDs(ctx, m.owned.topics())
		if err != nil {
			return nil, err
		}
		listed := ids.resolve(q.Topics)
		maps.DeleteFunc(m.reading, func(p partitionName, _ uint32) bool { return !listed[p] })
		m.epochs.advance(m.reading)
	}
	switch {
	case !m.isConsumer():
		return nil, refuse(kerr.FencedMemberEpoch, "the member's subscription was lost when its gateway and its coordinator restarted")
	case m.declared.Released || !m.epochs.isCurrent(q.MemberEpoch):
		return nil, refuse(kerr.FencedMemberEpoch, "the epoch %d does not match the member's assignment", q.MemberEpoch)
	}
	return c.server.replaceMember(m)
}

// releaseInstance keeps a static member's partitions for a session, during which its next process may take them.
func (c *conn) releaseInstance(ctx context.Context, q *kmsg.ConsumerGroupHeartbeatRequest) error {
	m, err := c.remoteConsumer(ctx, q.Group, q.MemberID, q.InstanceID)
	if err != nil {
		return err
	}
	sub := m.subscription
	sub.declared.ID, sub.declared.Released = q.MemberID, true
	if m, err = c.server.addMember(m); err != nil {
		return err
	}
	m.locked(m.stopReading)
	if err := m.resubscribe(sub); err != nil {
		return err
	}
	return m.do(ctx, c.broker, m.heartbeat)
}

func (c *conn) consumerKey(group, name string) memberKey {
	return memberKey{c.user, group, consumerID(name)}
}

// localConsumer returns the member if this gateway has recently given it the epoch, and otherwise nil.
func (c *conn) localConsumer(group, name string, instance *string, epoch int32) *kafkaMember {
	m := c.server.members.find(c.consumerKey(group, name))
	if m == nil || instance != nil && *instance != m.instance {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if !slices.Contains(m.epochs.recent, epoch) {
		return nil
	}
	return m
}

// remoteConsumer returns a member as the coordinator knows it, without adding it to this gateway.
func (c *conn) remoteConsumer(ctx context.Context, group, name string, instance *string) (*kafkaMember, error) {
	key := c.consumerKey(group, name)
	caller := kafkawire.Caller{Member: uint64(key.id), Instance: *cmp.Or(instance, new(""))}
	reply, err := c.callGroup(ctx, group, kafkawire.GroupCall{Verb: kafkawire.Find, Caller: caller})
	if err != nil {
		return nil, err
	}
	if len(reply.Members) != 1 {
		return nil, kerr.UnknownMemberID
	}
	known := reply.Members[0]
	m := c.server.newMember(key, known.Instance, c.consumerSubscription(known.Consumer, namedTopics(known), known.Topics))
	for _, p := range known.Owned {
		m.owned[partitionName{p.Topic, int32(p.Partition)}] = p.Epoch
	}
	// Assume that the client reads all that the member owns, which gives the epoch that it should have. A released
	// member is a static one whose process has left, and reads nothing.
	if !known.Consumer.Released {
		m.reading = maps.Clone(m.owned)
		m.epochs.advance(m.reading)
	}
	return m, nil
}

// replaceMember is addMember that first ends this gateway's member with the same key, which is out of date because its
// client has used another gateway since.
func (s *Server) replaceMember(m *kafkaMember) (*kafkaMember, error) {
	if old := s.members.find(m.key); old != nil {
		old.locked(func() { old.end(kerr.NotCoordinator) })
	}
	return s.addMember(m)
}

// resubscribe sets the subscription, which the coordinator learns with the next call of do. It ends a member for which
// there is no memory.
func (m *kafkaMember) resubscribe(sub subscription) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.charge(sub); err != nil {
		m.end(err)
		return err
	}
	// For a while after a join or a change, assign asks the client for more frequent heartbeats.
	if m.offered == nil || !m.subscription.equal(sub) {
		m.changed = time.Now()
	}
	// Clearing joined makes reconcile send GROUP_JOIN again.
	m.joined, m.subscription = m.joined && m.subscription.equal(sub), sub
	return nil
}

const (
	memberSize = 4 << 10 // bytes of a member without topics

	// membersShare divides the budget into the memory of all members. They do not compete with conn.keep, because
	// read-ahead would keep them from joining.
	membersShare = 4
)

// charge updates the memory that a member of the consumer protocol counts against the gateway's budget, for the
// subscription sub and the partitions that it owns. It refuses growth beyond the share of all members, but always lets
// a member shrink. The caller holds mu.
func (m *kafkaMember) charge(sub subscription) error {
	// An ended member has already returned its memory, and would never return more.
	if m.endedBy != nil {
		return nil
	}
	size := memberSize + len(sub.declared.Pattern) + itemSize*(len(sub.topics)+len(m.owned))
	growth, limit := size-m.charged, m.server.memory.limit/membersShare
	t := &m.server.members
	t.mu.Lock()
	defer t.mu.Unlock()
	if growth > 0 && t.charged+growth > limit {
		return refuse(kerr.GroupMaxSizeReached, "the members of groups would use more than %d bytes; raise --kafka-memory", limit)
	}
	t.charged += growth
	m.charged = size
	m.server.memory.add(growth)
	return nil
}
