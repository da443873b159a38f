package kafka

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// A native member is a Kafka consumer whose partitions the broker assigns. In a classic group, one of the clients
// assigns them instead (see classic.go).

const (
	consumerProtocol = "consumer"

	// nativeLeaderID is the leader of every native group. No client has this member ID, so none assigns partitions.
	nativeLeaderID = "millrace"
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
	switch {
	case transient(err):
		return kerr.NotCoordinator.Code // the one code after which every client repeats every group request
	case errors.Is(err, protocol.NoSpace), errors.Is(err, protocol.StorageFailed), errors.Is(err, protocol.ReadOnly):
		return kerr.NotCoordinator.Code // as in Kafka
	case errors.Is(err, protocol.Denied): // blameTopic has replaced the denials of topics
		return kerr.GroupAuthorizationFailed.Code
	case errors.Is(err, protocol.Quota):
		return kerr.GroupMaxSizeReached.Code
	case isClassicGroup(err): // the client's next JoinGroup makes it a classic member
		return kerr.RebalanceInProgress.Code
	}
	return errorCode(err)
}

func checkGroup(name string) error {
	if err := protocol.ValidGroup(name); err != nil {
		return refuse(kerr.InvalidGroupID, "%v", err)
	}
	return nil
}

// findCoordinator names the gateway that serves a group or a transactional ID. It chooses by the name, so that a client
// that asks again returns to the gateway that has its member.
//
// A client asks when its coordinator has just failed, and gives up its partitions if it is sent back there a few times.
// So the other gateways are probed first.
func (c *conn) findCoordinator(ctx context.Context, q *kmsg.FindCoordinatorRequest, r *kmsg.FindCoordinatorResponse) error {
	c.server.gateways.checkAll(ctx)
	up, _ := c.nodes()
	checking, cancel := context.WithTimeout(ctx, findGroupTimeout)
	defer cancel()
	find := func(key string) (node, error) {
		switch q.CoordinatorType {
		case 0: // a group
			if err := c.refuseGroup(checking, key); err != nil {
				return node{id: -1, port: -1}, err
			}
			return up.choose(key, 0), nil
		case 1: // a transactional ID
			if err := c.refuseTransactions(ctx, key); err != nil {
				return node{id: -1, port: -1}, err
			}
			return up.choose(key, 0), nil
		}
		return node{id: -1, port: -1}, refuse(kerr.InvalidRequest, "millrace has coordinators only for consumer groups and transactions")
	}
	if q.Version < 4 {
		n, err := find(q.CoordinatorKey)
		r.NodeID, r.Host, r.Port, r.ErrorCode, r.ErrorMessage = n.id, n.host, n.port, errorCode(err), errorMessage(err)
	}
	for _, key := range q.CoordinatorKeys {
		n, err := find(key)
		r.Coordinators = append(r.Coordinators, kmsg.FindCoordinatorResponseCoordinator{Key: key, NodeID: n.id, Host: n.host, Port: n.port,
			ErrorCode: errorCode(err), ErrorMessage: errorMessage(err)})
	}
	return nil
}

// memberOf returns the native member that a request names. One that this gateway does not know is looked up at the
// coordinator, because UNKNOWN_MEMBER_ID would make its client drop the progress since its last commit.
func (c *conn) memberOf(ctx context.Context, group, name string, instanceID *string, generation int32) (*kafkaMember, error) {
	caller, err := callerOf(group, name, instanceID, generation)
	if err != nil {
		return nil, err
	}
	id, instance := memberID(caller.Member), caller.Instance
	key := memberKey{c.user, group, id}
	// The client still knows its member ID, so the member was not abandoned after its refused commit.
	if c.refusedCommitter == key {
		c.refusedCommitter = memberKey{}
	}
	if m := c.server.members.find(key); m != nil {
		if err := c.mayActAs(ctx, m); err != nil {
			return nil, err
		}
		if instance != "" && instance != m.instance {
			return nil, kerr.FencedInstanceID
		}
		return m, nil
	}
	info, err := c.broker.describeGroup(ctx, group, protocol.GroupsRestore)
	// The user may not describe the group. Make the client join again with its ID, which needs only the right to read.
	if errors.Is(err, protocol.Denied) && name != "" {
		return nil, kerr.RebalanceInProgress
	} else if err != nil {
		return nil, err
	}
	for _, known := range info.Members {
		switch {
		case instance != "" && known.Instance == instance && name != "" && memberID(known.Member) != id:
			// Another process has taken over the instance name of this static member.
			return nil, kerr.FencedInstanceID
		// A static member is found by its instance name, and any other by its ID.
		case instance != "" && known.Instance == instance, instance == "" && memberID(known.Member) == id:
			return c.resume(info, &known, generation)
		}
	}
	return nil, kerr.UnknownMemberID
}

// syncGroup serves SyncGroup, which gives a member its assignment. For a member whose partitions the broker assigns,
// that was already decided during JoinGroup and is only encoded here. If the member has begun another join since, the
// client is told to join again.
func (c *conn) syncGroup(ctx context.Context, q *kmsg.SyncGroupRequest, r *kmsg.SyncGroupResponse) error {
	if isClassicID(q.MemberID) {
		r.ErrorCode = groupCode(c.syncClassic(ctx, q, r))
		return nil
	}
	m, err := c.memberOf(ctx, q.Group, q.MemberID, q.InstanceID, q.Generation)
	r.MemberAssignment = []byte{}
	if err == nil {
		m.locked(func() {
			if m.offered == nil || m.generation != q.Generation {
				err = kerr.RebalanceInProgress
			} else {
				r.ProtocolType, r.Protocol, r.MemberAssignment = new(consumerProtocol), new(m.protocol), m.offered.encode()
			}
		})
	}
	r.ErrorCode = groupCode(err)
	return nil
}

// heartbeat serves Heartbeat. The form of the member ID tells who assigns the partitions: the heartbeat of a classic
// member, whose group leader assigns them, is passed to the coordinator, and any other goes to heartbeatNative.
func (c *conn) heartbeat(ctx context.Context, q *kmsg.HeartbeatRequest, r *kmsg.HeartbeatResponse) error {
	if isClassicID(q.MemberID) {
		r.ErrorCode = groupCode(c.tellGroup(ctx, kafkawire.Heartbeat, q.Group, q.MemberID, q.InstanceID, q.Generation))
	} else {
		r.ErrorCode = groupCode(c.heartbeatNative(ctx, q))
	}
	return nil
}

// heartbeatNative serves the Heartbeat of a native member. It answers REBALANCE_IN_PROGRESS if the client must join
// again: because its partitions have changed, its own assignor can now take effect, or it has gained the right to a
// subscribed topic.
//
// It never answers ILLEGAL_GENERATION. Some clients forget their member ID after that, and the abandoned member would
// keep its partitions for a session.
func (c *conn) heartbeatNative(ctx context.Context, q *kmsg.HeartbeatRequest) error {
	m, err := c.memberOf(ctx, q.Group, q.MemberID, q.InstanceID, q.Generation)
	if err != nil {
		return err
	}
	if err := m.do(ctx, c.broker, m.heartbeat); err != nil {
		return err
	}
	var rejoin bool
	var flags uint16
	var hidden []string
	m.locked(func() {
		rejoin, flags = !m.converged() || m.generation != q.Generation, m.flags
		hidden = m.hidden
		// The member need not rejoin, so an earlier warning is cleared. It was for a late heartbeat, or for a change that
		// was undone.
		if !rejoin {
			m.warned = time.Time{}
		}
	})
	// A member whose assignor is not in effect rejoins as soon as it can be. After an error, the next heartbeat asks again.
	switch {
	case rejoin && m.overdue():
		// The client has ignored this answer for too long, and keeps other members from getting its partitions.
		return cmp.Or(m.do(ctx, c.broker, m.leave), error(kerr.UnknownMemberID))
	case rejoin:
	case flags&protocol.GroupYields != 0:
		// The member prefers a custom assignor. Ask whether the native members would now make way for that.
		rejoin = c.tellGroup(ctx, kafkawire.MayJoin, q.Group, q.MemberID, nil, 0) == nil
	}
	// The member subscribes to topics that its user could not see. It rejoins if one of them has become visible.
	if !rejoin && len(hidden) > 0 {
		still, err := c.broker.hiddenTopics(ctx, hidden)
		rejoin = err == nil && len(still) < len(hidden)
	}
	if rejoin {
		return kerr.RebalanceInProgress
	}
	return nil
}

// leave removes a member from a group, at its own request or an operator's. A member that this gateway holds leaves
// through its own session. A classic member, or one that is unknown here, is removed by the coordinator. So is
// any member if more follow, because only that call can leave the wait for the disk to the last one.
func (c *conn) leave(ctx context.Context, group, name string, instance *string, more bool) error {
	// A client of the consumer protocol chooses its own ID. Convert that to the broker's number of the member.
	if isConsumerID(name) {
		name = consumerID(name).String()
	}
	caller, err := callerOf(group, name, instance, noGeneration)
	if err != nil {
		return err
	}
	held := c.server.members.find(memberKey{c.user, group, memberID(caller.Member)})
	onlyHere := false // the coordinator does not know it
	if held != nil {
		held.locked(func() { onlyHere = held.lacksTopics() })
	}
	if held == nil || isClassicID(name) || more && !onlyHere {
		_, err = c.callGroup(ctx, group, kafkawire.GroupCall{Verb: kafkawire.Remove, Caller: caller, More: more})
		return err
	}
	m, err := c.memberOf(ctx, group, name, instance, noGeneration)
	// memberOf answers so if the user may not see the group or its topics. A client that is leaving will not rejoin.
	if err == kerr.RebalanceInProgress {
		return kerr.GroupAuthorizationFailed
	} else if err != nil {
		return err
	}
	return m.do(ctx, c.broker, m.leave)
}

// leaveGroup removes the member that a request names, or from version 3 on, each of a list. NOT_COORDINATOR is also
// reported for the whole request, so that the client repeats it.
func (c *conn) leaveGroup(ctx context.Context, q *kmsg.LeaveGroupRequest, r *kmsg.LeaveGroupResponse) error {
	if q.Version < 3 {
		r.ErrorCode = groupCode(c.leave(ctx, q.Group, q.MemberID, nil, false))
	}
	for i, k := range q.Members {
		more := i < len(q.Members)-1
		code := groupCode(c.leave(ctx, q.Group, k.MemberID, k.InstanceID, more))
		if code == kerr.NotCoordinator.Code {
			r.ErrorCode = code
		}
		r.Members = append(r.Members, kmsg.LeaveGroupResponseMember{MemberID: k.MemberID, InstanceID: k.InstanceID, ErrorCode: code})
	}
	return nil
}
