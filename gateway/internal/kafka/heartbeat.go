package kafka

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// In Kafka's consumer protocol (KIP-848), heartbeats carry the subscription and the assignment. Its members are native
// members, like those with a standard assignor.

const (
	consumerSession = 45 * time.Second // librdkafka assumes this value

	// consumerInterval is well below the 10 s for which a new coordinator waits for a member.
	consumerInterval = 3 * time.Second
	// joiningInterval applies for assignmentWait after a change of subscription, while the others give up partitions.
	joiningInterval = 500 * time.Millisecond
)

// The epochs with which a member joins and leaves.
const (
	epochJoin    = 0
	epochLeave   = -1
	epochRelease = -2 // a static member stops, and its next process gets its partitions
)

// consumerGroupHeartbeat serves the one request with which a member of the consumer protocol joins, stays and leaves.
// If the group cannot use that protocol, it picks the error code with which the client falls back to the classic one,
// where it can.
func (c *conn) consumerGroupHeartbeat(ctx context.Context, q *kmsg.ConsumerGroupHeartbeatRequest, r *kmsg.ConsumerGroupHeartbeatResponse) error {
	err := c.serveHeartbeat(ctx, q, r)
	if isClassicGroup(err) {
		code := kerr.GroupIDNotFound
		// After this code the client may change to the classic protocol, with which it can join the group.
		if c.mayFallBack() {
			code = kerr.UnsupportedVersion
		}
		err = refuse(code, "group %s has members with a custom assignor; use group.protocol=classic", q.Group)
	}
	r.ErrorCode, r.ErrorMessage = groupCode(err), errorMessage(err)
	if r.ErrorCode == kerr.GroupMaxSizeReached.Code || r.ErrorCode == kerr.UnsupportedVersion.Code {
		c.warn("refused a member with group.protocol=consumer", "group", q.Group[:min(len(q.Group), protocol.MaxGroup)], err)
	}
	return nil
}

// mayFallBack reports whether the client may use the classic protocol after UNSUPPORTED_VERSION. Java and librdkafka
// stop instead.
func (c *conn) mayFallBack() bool { return !c.java && !c.librdkafka }

// serveHeartbeat lets a member join, continue or leave, as the request's epoch says, and answers a member that stays
// with its assignment.
func (c *conn) serveHeartbeat(ctx context.Context, q *kmsg.ConsumerGroupHeartbeatRequest, r *kmsg.ConsumerGroupHeartbeatResponse) (err error) {
	// In version 0 the server chooses the ID of a new member. Later versions leave that to the client.
	generated := q.Version == 0 && q.MemberEpoch == epochJoin && q.MemberID == ""
	if generated {
		q.MemberID = rand.Text()
	}
	if err := checkHeartbeat(q); err != nil {
		return err
	}
	// The lower epochs mean that the member leaves, which needs no right on its topics.
	if q.MemberEpoch >= epochJoin {
		if err := c.broker.maySubscribe(ctx, q.Group, q.SubscribedTopicNames); err != nil {
			return err
		}
	}
	r.MemberID, r.MemberEpoch = &q.MemberID, q.MemberEpoch
	var m *kafkaMember
	switch q.MemberEpoch {
	case epochLeave:
		return c.leave(ctx, q.Group, q.MemberID, q.InstanceID, false)
	case epochRelease:
		return c.releaseInstance(ctx, q)
	case epochJoin:
		m, err = c.joinConsumer(ctx, q)
	default:
		m, err = c.continueConsumer(ctx, q)
	}
	if err != nil {
		return err
	}
	err = m.do(ctx, c.broker, m.heartbeat)
	if err == nil {
		err = c.assign(ctx, m, q, r)
	}
	// The client will not learn the generated ID, so the member leaves.
	if err != nil && generated {
		_ = m.withCallLock(ctx, func() error { return m.leave(ctx) }) // if that fails, its session ends in time
	}
	return err
}

// checkHeartbeat refuses a ConsumerGroupHeartbeat with invalid names or an invalid epoch, or one that joins without the
// fields that a join needs.
func checkHeartbeat(q *kmsg.ConsumerGroupHeartbeatRequest) error {
	invalid := func(name *string) bool {
		return name != nil && (strings.TrimSpace(*name) == "" || len(*name) > kafkawire.MaxConsumerName ||
			!utf8.ValidString(*name) || strings.ContainsFunc(*name, unicode.IsControl))
	}
	switch joins := q.MemberEpoch == epochJoin; {
	case q.Group == "":
		return refuse(kerr.InvalidRequest, "the group ID is empty")
	case invalid(&q.MemberID), invalid(q.InstanceID), invalid(q.RackID):
		return refuse(kerr.InvalidRequest, "the IDs of a member, an instance and a rack must be 1 to %d bytes of printable text", kafkawire.MaxConsumerName)
	case !isConsumerID(q.MemberID):
		return refuse(kerr.InvalidRequest, "the member ID belongs to the classic protocol")
	case q.MemberEpoch < epochRelease, q.MemberEpoch == epochRelease && q.InstanceID == nil:
		return refuse(kerr.InvalidRequest, "the epoch %d is invalid for this member", q.MemberEpoch)
	case joins && (q.RebalanceTimeoutMillis < 0 || q.SubscribedTopicNames == nil && q.SubscribedTopicRegex == nil):
		return refuse(kerr.InvalidRequest, "a joining member needs a rebalance timeout, and topics or a pattern")
	case joins && (q.Topics == nil || len(q.Topics) > 0):
		return refuse(kerr.InvalidRequest, "a joining member needs an empty list of owned partitions")
	case q.ServerAssignor != nil && serverAssignors[*q.ServerAssignor] == nil:
		return refuse(kerr.UnsupportedAssignor, "the assignor %.40q is neither uniform nor range", *q.ServerAssignor)
	}
	return checkGroup(q.Group)
}

// assign answers the heartbeat of a joined member. It repeats the assignment until the client has listed it. It removes
// a member that keeps revoked partitions beyond its rebalance timeout, or for which the gateway has no memory.
func (c *conn) assign(ctx context.Context, m *kafkaMember, q *kmsg.ConsumerGroupHeartbeatRequest, r *kmsg.ConsumerGroupHeartbeatResponse) error {
	var unchanged, overdue bool
	var topics []string
	var partitions int
	m.locked(func() {
		r.HeartbeatIntervalMillis = int32(consumerInterval.Milliseconds())
		// A member that has just joined or changed its topics polls faster, to learn of its partitions sooner.
		if time.Since(m.changed) < assignmentWait {
			r.HeartbeatIntervalMillis = int32(joiningInterval.Milliseconds())
		}
		// The client needs no new assignment if it lists no partitions, has confirmed the last assignment, and has the
		// current epoch.
		unchanged = q.Topics == nil && m.confirmed && m.converged() && m.epochs.isCurrent(q.MemberEpoch)
		if !unchanged {
			topics, partitions = append(m.owned.topics(), m.reading.topics()...), len(m.owned)
		}
	})
	if unchanged {
		return nil
	}
	if err := c.request.reserveItems(ctx, len(topics)+partitions, 0); err != nil {
		return err
	}
	ids, err := c.broker.topicIDs(ctx, topics)
	if err != nil {
		return err
	}
	var share []kmsg.AssignmentTopicPartition
	var noMemory error
	m.locked(func() {
		if err = m.exchange(q.MemberEpoch, ids.resolve(q.Topics), m.topics, ids); err != nil {
			return
		}
		// A client that reads more than it is offered still has revoked partitions. warned is when it was first told.
		if len(m.reading) == len(m.offered) {
			m.warned = time.Time{}
		} else if m.warned.IsZero() {
			m.warned = time.Now()
		} else {
			overdue = time.Since(m.warned) > m.rebalance
		}
		// share is the client's assignment. noMemory is set if the gateway has no memory for the member.
		r.MemberEpoch, share, noMemory = m.epochs.recent[0], ids.byTopic(m.offered), m.charge(m.subscription)
	})
	if err != nil {
		return err
	}
	if overdue || noMemory != nil {
		return cmp.Or(m.do(ctx, c.broker, m.leave), noMemory, refuse(kerr.UnknownMemberID, "the member kept revoked partitions beyond its rebalance timeout"))
	}
	// Partitions are released before the client learns its epoch, so that another gateway would compute the same one.
	if err := m.do(ctx, c.broker, func(context.Context) error { return nil }); err != nil {
		return err
	}
	r.Assignment = &kmsg.ConsumerGroupHeartbeatResponseAssignment{}
	for _, t := range share {
		r.Assignment.Topics = append(r.Assignment.Topics, kmsg.ConsumerGroupHeartbeatResponseAssignmentTopic{TopicID: t.TopicID, Partitions: t.Partitions})
	}
	return nil
}

// topicIDs returns the IDs of topics, whose names may be repeated. It leaves out topics that do not exist or that the
// user may not see.
func (b *broker) topicIDs(ctx context.Context, topics []string) (topicIDs, error) {
	topics = slices.Compact(slices.Sorted(slices.Values(topics)))
	found, errs := make([]uint64, len(topics)), make([]error, len(topics))
	native.InParallel(len(topics), 1, func(i int) { found[i], errs[i] = b.topicID(ctx, topics[i]) })
	ids := topicIDs{}
	for i, err := range errs {
		switch {
		case err == nil:
			ids[topics[i]] = topicUUID(found[i])
		case !errors.Is(err, protocol.UnknownTopic) && !errors.Is(err, protocol.Denied):
			return nil, err
		}
	}
	return ids, nil
}
