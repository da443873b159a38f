package kafka

import (
	"cmp"
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/internal/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	consumerProtocol = "consumer"

	// assignor is the leader and the assignor of every group. No client has this member ID, so none assigns partitions.
	assignor = "millrace"

	// shareWait bounds how long JoinGroup waits for other members to release partitions. They learn of a change with
	// their next heartbeat, by default within 3 s.
	shareWait = 5 * time.Second

	maxSubscription = 128 << 10 // bytes of a member's metadata
	maxClientName   = 200       // bytes that the coordinator takes
	maxMemberText   = 255       // bytes of the name of an assignor or an instance
)

// transient reports whether a request to the broker may succeed when it is repeated.
func transient(err error) bool {
	if _, own := errors.AsType[*kerr.Error](err); own || err == nil {
		return false
	}
	if errors.Is(err, native.ErrLinkClosed) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return true
	}
	return slices.Contains([]protocol.Code{protocol.NotLeader, protocol.NoQuorum, protocol.ShuttingDown, protocol.Timeout,
		protocol.UnknownOutcome, protocol.Throttled}, protocol.AsError(err).Code)
}

// groupCode is errorCode for a request about a group.
func groupCode(err error) int16 {
	switch e, _ := errors.AsType[*protocol.Error](err); {
	case transient(err):
		return kerr.NotCoordinator.Code // the one code after which every client repeats every group request
	case errors.Is(err, protocol.NoSpace), errors.Is(err, protocol.StorageFailed), errors.Is(err, protocol.ReadOnly):
		return kerr.NotCoordinator.Code // as in Kafka
	case e != nil && e.Code == protocol.Denied:
		if _, resource, _ := strings.Cut(e.Detail, " on "); !strings.HasPrefix(resource, "topic") {
			return kerr.GroupAuthorizationFailed.Code
		}
	}
	return errorCode(err)
}

func checkGroup(name string) error {
	if err := protocol.ValidGroup(name); err != nil {
		return refuse(kerr.InvalidGroupID, "%v", err)
	}
	return nil
}

// findCoordinator chooses by the name of the group, so that a client which asks again stays where its member is. A client
// asks when its coordinator has just failed, and gives up its partitions if it is sent back there a few times. So the other
// gateways are probed first.
func (c *conn) findCoordinator(ctx context.Context, q *kmsg.FindCoordinatorRequest, r *kmsg.FindCoordinatorResponse) error {
	gateways := c.server.gateways
	native.InParallel(len(gateways.all), 1, func(i int) {
		if g := gateways.all[i]; !g.self && !g.down.Load() {
			gateways.check(ctx, g)
		}
	})
	up, _ := c.nodes()
	find := func(key string) (node, error) {
		switch q.CoordinatorType {
		case 0:
			return up.choose(key, 0), nil
		case 1:
			if !c.named { // KafkaJS discards an error here, but reports that of InitProducerId
				return up.choose(key, 0), nil
			}
			return node{id: -1, port: -1}, refuse(kerr.TransactionalIDAuthorizationFailed, "millrace does not support Kafka transactions")
		}
		return node{id: -1, port: -1}, refuse(kerr.InvalidRequest, "millrace has coordinators only for consumer groups")
	}
	n, err := find(q.CoordinatorKey)
	r.NodeID, r.Host, r.Port, r.ErrorCode, r.ErrorMessage = n.id, n.host, n.port, errorCode(err), errorMessage(err)
	for _, key := range q.CoordinatorKeys {
		n, err := find(key)
		r.Coordinators = append(r.Coordinators, kmsg.FindCoordinatorResponseCoordinator{Key: key, NodeID: n.id, Host: n.host, Port: n.port,
			ErrorCode: errorCode(err), ErrorMessage: errorMessage(err)})
	}
	return nil
}

func (c *conn) joinGroup(ctx context.Context, q *kmsg.JoinGroupRequest, r *kmsg.JoinGroupResponse) error {
	r.Generation, r.Protocol, r.MemberID = -1, new(""), q.MemberID
	err := c.join(ctx, q, r)
	if r.ErrorCode = groupCode(err); err != nil && !kerr.IsRetriable(kerr.ErrorForCode(r.ErrorCode)) && err != kerr.MemberIDRequired {
		// The response has no room for a message.
		c.server.log.Info("refused a member of a Kafka group", "group", q.Group, "client_id", c.clientID, "user", c.user, "error", err)
	}
	return nil
}

func (c *conn) join(ctx context.Context, q *kmsg.JoinGroupRequest, r *kmsg.JoinGroupResponse) error {
	sub, kept, err := c.subscriptionOf(q)
	if err != nil {
		return err
	}
	static := q.InstanceID != nil && *q.InstanceID != ""
	c.removeAbandoned(ctx, q)
	id := memberID(1 + rand.Uint64N(math.MaxUint64-1))
	if q.MemberID != "" {
		if id, err = parseMemberID(q.MemberID); err != nil {
			return err
		}
	} else if !static && q.Version >= 4 { // a join that is repeated then leaves no second member behind
		r.MemberID = id.String()
		return kerr.MemberIDRequired
	}
	if len(sub.topics) == 0 { // the coordinator does not hear of such a member, and so checks no right
		if err := c.broker.mayJoin(ctx, q.Group); err != nil {
			return err
		}
	}
	m := c.server.newMember(memberKey{c.user, q.Group, id}, id.String(), sub)
	if static {
		m.instance, m.restarts = *q.InstanceID, q.MemberID == ""
	}
	if m, err = c.server.addMember(m); err != nil {
		return err
	}
	if static && m.instance != *q.InstanceID {
		return kerr.FencedInstanceID
	}
	m.locked(func() {
		m.joined, m.subscription = m.joined && m.subscription.equal(sub), sub
		m.report(kept)
	})
	if err = m.do(ctx, c.broker, m.beat); err == nil && len(kept) == 0 && len(sub.topics) > 0 {
		c.awaitShare(ctx, m, min(shareWait, sub.session/2))
		err = m.do(ctx, c.broker, m.beat)
	}
	if err != nil {
		if q.MemberID == "" { // the client does not learn this ID
			_ = m.inTurn(ctx, func() error { return m.leave(ctx) }) // otherwise its session ends
		}
		if errors.Is(err, protocol.Quota) {
			return refuse(kerr.GroupMaxSizeReached, "%v", err)
		}
		return err
	}
	m.locked(func() {
		m.report(kept) // again, for the partitions that were granted meanwhile
		m.offer(sub.topics)
		r.Generation = m.generation
	})
	r.ProtocolType, r.Protocol, r.LeaderID, r.MemberID = new(consumerProtocol), &sub.protocol, assignor, id.String()
	return nil
}

// mayJoin checks the right to read a group, with a heartbeat of member 0, which no group has.
func (b *broker) mayJoin(ctx context.Context, group string) error {
	if err := b.ask(ctx, protocol.OpGroupHeartbeat, 0, group, &protocol.GroupHeartbeat{}, nil); !errors.Is(err, protocol.Fenced) {
		return err
	}
	return nil
}

// removeAbandoned removes the member whose ID the client has forgotten after a refused commit, as kafka-python does.
// Otherwise that member would keep its partitions for a session. A static member replaces itself.
func (c *conn) removeAbandoned(ctx context.Context, q *kmsg.JoinGroupRequest) {
	if c.doubted.group != q.Group {
		return
	}
	if m := c.server.members.find(c.doubted); m != nil && q.MemberID == "" && m.instance == m.key.id.String() {
		_ = m.do(ctx, c.broker, m.leave) // otherwise its session ends
	}
	c.doubted = memberKey{}
}

// subscriptionOf checks a JoinGroup, and returns also the partitions that a cooperative client goes on reading.
func (c *conn) subscriptionOf(q *kmsg.JoinGroupRequest) (sub subscription, kept []kmsg.ConsumerMemberMetadataOwnedPartition, err error) {
	if err := checkGroup(q.Group); err != nil {
		return sub, nil, err
	}
	if q.ProtocolType != consumerProtocol || len(q.Protocols) == 0 {
		return sub, nil, refuse(kerr.InconsistentGroupProtocol, "the protocol type is %.40q, and only groups of consumers are supported", q.ProtocolType)
	}
	if ms := q.SessionTimeoutMillis; ms < protocol.MinSession || ms > protocol.MaxSession {
		return sub, nil, refuse(kerr.InvalidSessionTimeout, "the session timeout is %d ms, and must be %d to %d", ms, protocol.MinSession, protocol.MaxSession)
	}
	first := q.Protocols[0]
	if len(first.Metadata) > maxSubscription {
		return sub, nil, refuse(kerr.InvalidRequest, "the subscription has %d bytes, and the limit is %d", len(first.Metadata), maxSubscription)
	}
	if max(len(first.Name), len(*cmp.Or(q.InstanceID, new("")))) > maxMemberText {
		return sub, nil, refuse(kerr.InvalidRequest, "the name of the assignor or the instance has more than %d bytes", maxMemberText)
	}
	var meta kmsg.ConsumerMemberMetadata
	if err := meta.ReadFrom(first.Metadata); err != nil { // some clients put a higher version on the first layout
		if len(first.Metadata) < 2 || meta.ReadFrom(append([]byte{0, 0}, first.Metadata[2:]...)) != nil {
			return sub, nil, refuse(kerr.InconsistentGroupProtocol, "the subscription cannot be read: %v", err)
		}
		meta.OwnedPartitions = nil
	}
	topics := slices.DeleteFunc(meta.Topics, func(name string) bool { return checkTopic(name) != nil }) // Metadata reports those
	slices.Sort(topics)
	if topics = slices.Compact(topics); len(topics) > protocol.MaxGroupTopics {
		return sub, nil, refuse(kerr.InvalidRequest, "the member subscribes to %d topics, and the limit is %d", len(topics), protocol.MaxGroupTopics)
	}
	client := strings.ToValidUTF8(c.clientID[:min(len(c.clientID), maxClientName)], "")
	client = strings.Join(strings.FieldsFunc(client, unicode.IsControl), " ")
	return subscription{strings.Clone(client), slices.Clone(topics), time.Duration(q.SessionTimeoutMillis) * time.Millisecond, first.Name}, meta.OwnedPartitions, nil
}

// awaitShare waits while partitions are on their way to a member, which saves its client a rebalance.
func (c *conn) awaitShare(ctx context.Context, m *kafkaMember, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	defer context.AfterFunc(c.closing, cancel)()
	for pause := 50 * time.Millisecond; ; pause = min(2*pause, time.Second) {
		info, err := c.broker.glance(ctx, m.key.group, m.key.id-1)
		if err != nil || len(info.Members) == 0 {
			return // a heartbeat tells the client of the rest
		}
		var owned int
		m.locked(func() { owned = len(m.owned) })
		if self := info.Members[0]; info.Summary.Phase != protocol.GroupGathering && self.Phase == protocol.GroupStable && int(self.Owned) == owned {
			return
		}
		select {
		case <-m.pushed:
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
	}
}

// memberOf returns the member that a request names by its ID, its instance or both.
func (c *conn) memberOf(ctx context.Context, group, name string, instanceID *string, generation int32) (*kafkaMember, error) {
	if err := checkGroup(group); err != nil {
		return nil, err
	}
	instance := *cmp.Or(instanceID, new(""))
	id, err := parseMemberID(name)
	if err != nil && (name != "" || instance == "") {
		return nil, err
	}
	key := memberKey{c.user, group, id}
	if c.doubted == key { // the client still knows the ID
		c.doubted = memberKey{}
	}
	if m := c.server.members.find(key); m != nil {
		if instance != "" && instance != m.instance {
			return nil, kerr.FencedInstanceID
		}
		return m, nil
	}
	info, err := c.broker.describeGroup(ctx, group, protocol.GroupsRestore)
	if errors.Is(err, protocol.Denied) && name != "" {
		return nil, kerr.RebalanceInProgress // the client joins with its ID, which needs only the right to read
	} else if err != nil {
		return nil, err
	}
	for _, known := range info.Members {
		switch {
		case instance != "" && known.Instance == instance && name != "" && memberID(known.Member) != id:
			return nil, kerr.FencedInstanceID
		case instance != "" && known.Instance == instance, instance == "" && memberID(known.Member) == id:
			return c.resume(info, &known, generation)
		}
	}
	return nil, kerr.UnknownMemberID
}

func (c *conn) syncGroup(ctx context.Context, q *kmsg.SyncGroupRequest, r *kmsg.SyncGroupResponse) error {
	m, err := c.memberOf(ctx, q.Group, q.MemberID, q.InstanceID, q.Generation)
	r.MemberAssignment = []byte{}
	if err == nil {
		m.locked(func() {
			if m.share == nil || m.generation != q.Generation {
				err = kerr.RebalanceInProgress
			} else {
				r.ProtocolType, r.Protocol, r.MemberAssignment = new(consumerProtocol), new(m.protocol), m.share.encode()
			}
		})
	}
	r.ErrorCode = groupCode(err)
	return nil
}

// heartbeat never answers ILLEGAL_GENERATION. Some clients forget their member ID after it, and the abandoned member would
// keep its partitions for a session.
func (c *conn) heartbeat(ctx context.Context, q *kmsg.HeartbeatRequest, r *kmsg.HeartbeatResponse) error {
	m, err := c.memberOf(ctx, q.Group, q.MemberID, q.InstanceID, q.Generation)
	if err == nil {
		err = m.do(ctx, c.broker, m.beat)
	}
	if err == nil {
		m.locked(func() {
			if !m.settled() || m.generation != q.Generation {
				err = kerr.RebalanceInProgress
			}
		})
	}
	r.ErrorCode = groupCode(err)
	return nil
}

func (c *conn) leaveGroup(ctx context.Context, q *kmsg.LeaveGroupRequest, r *kmsg.LeaveGroupResponse) error {
	leave := func(name string, instance *string) int16 {
		m, err := c.memberOf(ctx, q.Group, name, instance, -1)
		if err == nil {
			err = m.do(ctx, c.broker, m.leave)
		} else if err == kerr.RebalanceInProgress {
			err = kerr.GroupAuthorizationFailed
		}
		return groupCode(err)
	}
	if q.Version < 3 {
		r.ErrorCode = leave(q.MemberID, nil)
	}
	for _, k := range q.Members {
		code := leave(k.MemberID, k.InstanceID)
		if code == kerr.NotCoordinator.Code {
			r.ErrorCode = code
		}
		r.Members = append(r.Members, kmsg.LeaveGroupResponseMember{MemberID: k.MemberID, InstanceID: k.InstanceID, ErrorCode: code})
	}
	return nil
}
