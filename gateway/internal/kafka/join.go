package kafka

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
)

// A native member is a Kafka consumer whose partitions the broker assigns. In a classic group, one of the clients
// assigns them instead (see classic.go).

const (
	// assignmentWait bounds how long JoinGroup waits for other members to release partitions. They learn of a change with
	// their next heartbeat, by default within 3 s.
	assignmentWait = 5 * time.Second

	maxMemberName   = 200    // bytes of a client's or an instance's name that the coordinator takes
	maxAssignorName = 255    // bytes
	maxOwnedEntries = 10_000 // in a subscription: one for each partition of the largest group

	// decodeGrowth is the memory that decoding a subscription or an assignment can take for each of its bytes. The
	// decoder allocates a list as soon as the count does not exceed the remaining bytes.
	decodeGrowth = 64
)

// assignorFlag returns the flag with which the broker runs a standard assignor, or 0 for a custom one.
func assignorFlag(p kmsg.JoinGroupRequestProtocol) uint16 {
	switch p.Name {
	case "range":
		return protocol.GroupRange
	case "roundrobin", "RoundRobinAssigner": // the second is KafkaJS's
		return protocol.GroupRoundRobin
	case "sticky", "cooperative-sticky":
		return protocol.GroupSticky
	}
	return 0
}

// standardAssignors returns the assignors in a JoinGroup that the broker can run itself, as flags of GROUP_JOIN, in the
// client's order of preference. Several of Kafka's names map to the same flag, which is listed once.
func standardAssignors(q *kmsg.JoinGroupRequest) (flags []uint16) {
	for _, p := range q.Protocols {
		if flag := assignorFlag(p); flag != 0 && !slices.Contains(flags, flag) {
			flags = append(flags, flag)
		}
	}
	return flags
}

// joinGroup serves JoinGroup (see join). The response has an error code but no message, so the reason of a refusal that
// the client will not retry is logged for the operator.
func (c *conn) joinGroup(ctx context.Context, q *kmsg.JoinGroupRequest, r *kmsg.JoinGroupResponse) error {
	// These values stay if the join fails.
	r.Generation, r.Protocol, r.MemberID = -1, new(""), q.MemberID
	err := c.join(ctx, q, r)
	r.ErrorCode = groupCode(err)
	if r.ErrorCode == kerr.GroupMaxSizeReached.Code {
		c.warn("refused a member of a Kafka group at a limit", "group", q.Group, err)
	} else if err != nil && !kerr.IsRetriable(kerr.ErrorForCode(r.ErrorCode)) && err != kerr.MemberIDRequired {
		// The response has no room for a message.
		c.server.log.Info("refused a member of a Kafka group", "group", q.Group, "client_id", c.clientID, "user", c.user, "error", err)
	}
	return nil
}

// join serves JoinGroup. A client with a standard assignor becomes a native member, whose partitions the broker
// assigns. A client with a custom assignor or another protocol type becomes a classic member (see classic.go).
//
// The client's first assignor decides. If the group is of the other kind, the client joins with another of its
// assignors, so that an application can change its assignor one process at a time.
func (c *conn) join(ctx context.Context, q *kmsg.JoinGroupRequest, r *kmsg.JoinGroupResponse) error {
	if err := checkJoin(q); err != nil {
		return err
	}
	if err := c.broker.mayJoin(ctx, q.Group); err != nil {
		return err
	}
	// Share groups and consumer groups cannot have the same name. Only a first join needs to check that.
	if q.MemberID == "" {
		switch err := c.refuseShareGroup(ctx, q.Group); {
		case err == errShareGroup:
			return refuse(kerr.InconsistentGroupProtocol, "%v", err)
		case err != nil:
			return err
		}
	}
	// custom says that the broker cannot run the client's first assignor, so the client needs a classic group.
	custom := q.ProtocolType != consumerProtocol || assignorFlag(q.Protocols[0]) == 0
	sub, kept, err := c.subscriptionOf(ctx, q, q.Protocols[0])
	// A subscription that cannot be decoded is acceptable with a custom assignor, because only that assignor has to read
	// it.
	customFormat := custom && errors.Is(err, kerr.InconsistentGroupProtocol)
	if err != nil && !customFormat {
		return err
	}
	c.removeAbandoned(ctx, q)
	id, err := identifyMember(q, r, custom)
	if err != nil {
		return err
	}
	// A client that already has the ID of a classic member also tries that kind first.
	classicFirst := custom || isClassicID(q.MemberID)
	if !classicFirst {
		if c.hasExpired(ctx, q, id, sub.session) {
			return kerr.UnknownMemberID
		}
		// Go on to the classic join only if the native one was refused because the group is classic.
		if err := c.joinNative(ctx, q, r, id, sub, kept); !isClassicGroup(err) {
			return err
		}
	}
	err = c.joinClassic(ctx, q, r, id, sub)
	// If the group turns out to be native, join it with one of the client's standard assignors.
	fallback, ok := nativeFallback(q, err)
	if !ok {
		return err
	}
	if sub, kept, err = c.subscriptionOf(ctx, q, fallback); err != nil {
		return err
	}
	if custom {
		// The client prefers its custom assignor, and will make way for a classic group once the other members can.
		sub.flags |= protocol.GroupYields
	}
	return c.joinNative(ctx, q, r, id, sub, kept)
}

// identifyMember returns the ID with which a client joins. From version 4, a new dynamic member first gets its ID in r
// with MEMBER_ID_REQUIRED, so that a repeated join leaves no second member behind.
func identifyMember(q *kmsg.JoinGroupRequest, r *kmsg.JoinGroupResponse, customAssignor bool) (memberID, error) {
	if q.MemberID != "" {
		return parseMemberID(q.MemberID)
	}
	id := newMemberID()
	if isStatic(q) || q.Version < 4 {
		return id, nil
	}
	r.MemberID = id.String()
	if customAssignor {
		r.MemberID = id.classic()
	}
	return id, kerr.MemberIDRequired
}

// nativeFallback decides whether a client that joinClassic has refused with err should instead join as a native member,
// whose partitions the broker assigns. That applies to a consumer whose group already has such members. It returns the
// client's first protocol with a standard assignor, or false if the result of joinClassic is final.
func nativeFallback(q *kmsg.JoinGroupRequest, err error) (kmsg.JoinGroupRequestProtocol, bool) {
	needsNative := err == errNativeGroup || err == errNativeAbsent
	if !needsNative || q.ProtocolType != consumerProtocol {
		return kmsg.JoinGroupRequestProtocol{}, false
	}
	for _, p := range q.Protocols {
		if assignorFlag(p) != 0 {
			return p, true
		}
	}
	return kmsg.JoinGroupRequestProtocol{}, false
}

// hasExpired reports whether a client joins with the ID of a native member that the group no longer has. The client must
// learn that others may have read its partitions. If the group cannot be described, the client may join: its old epochs
// are fenced in any case.
func (c *conn) hasExpired(ctx context.Context, q *kmsg.JoinGroupRequest, id memberID, session time.Duration) bool {
	if q.MemberID == "" || id.issuedWithin(session) || c.server.members.find(memberKey{c.user, q.Group, id}) != nil {
		return false
	}
	info, err := c.broker.describeGroup(ctx, q.Group, protocol.GroupsRestore)
	return err == nil && !slices.ContainsFunc(info.Members, func(m protocol.GroupMember) bool {
		return memberID(m.Member) == id || isStatic(q) && m.Instance == *q.InstanceID // the join fences a replaced instance
	})
}

func isStatic(q *kmsg.JoinGroupRequest) bool { return q.InstanceID != nil && *q.InstanceID != "" }

// checkJoin refuses a JoinGroup whose group, protocols, session timeout or instance name the coordinator would not
// accept.
func checkJoin(q *kmsg.JoinGroupRequest) error {
	if err := checkGroup(q.Group); err != nil {
		return err
	}
	instance := *cmp.Or(q.InstanceID, new(""))
	switch ms := q.SessionTimeoutMillis; {
	case q.ProtocolType == "" || len(q.Protocols) == 0:
		return refuse(kerr.InconsistentGroupProtocol, "the member has no protocol")
	case ms < protocol.MinSession || ms > protocol.MaxSession:
		return refuse(kerr.InvalidSessionTimeout, "the session timeout is %d ms, and must be %d to %d", ms, protocol.MinSession, protocol.MaxSession)
	case len(q.Protocols[0].Name) > maxAssignorName:
		return refuse(kerr.InvalidRequest, "the name of the assignor has more than %d bytes", maxAssignorName)
	case len(instance) > maxMemberName || strings.ContainsFunc(instance, func(r rune) bool { return r < ' ' || r == 0x7F }):
		return refuse(kerr.InvalidRequest, "group.instance.id has a control character or more than %d bytes", maxMemberName)
	}
	return nil
}

// subscriptionOf builds a joining member's subscription from p, one of the protocols (assignors) that its JoinGroup
// offers. kept lists the partitions that a client with a cooperative assignor goes on reading during the rebalance.
//
// Only a consumer's protocol lists topics. Those that the user may not see are moved to sub.hidden instead of failing
// the join. If the list cannot be decoded, the error is INCONSISTENT_GROUP_PROTOCOL and the rest of sub is still valid,
// because a member with a custom assignor may use a format of its own.
func (c *conn) subscriptionOf(ctx context.Context, q *kmsg.JoinGroupRequest, p kmsg.JoinGroupRequestProtocol) (sub subscription, kept []kmsg.ConsumerMemberMetadataOwnedPartition, err error) {
	sub = subscription{client: c.clientName(), session: time.Duration(q.SessionTimeoutMillis) * time.Millisecond, protocol: p.Name}
	sub.host, sub.rebalance = c.host(), sub.session
	// Version 0 has no rebalance timeout, and the session timeout stands in.
	if q.Version > 0 {
		sub.rebalance = time.Duration(max(q.RebalanceTimeoutMillis, 0)) * time.Millisecond
	}
	sub.flags, sub.assignors = assignorFlag(p), standardAssignors(q)
	if q.ProtocolType != consumerProtocol {
		return sub, nil, nil
	}
	if err := c.request.reserve(ctx, decodeGrowth*len(p.Metadata)); err != nil {
		return sub, nil, err
	}
	defer c.request.unreserve(decodeGrowth * len(p.Metadata))
	var meta kmsg.ConsumerMemberMetadata
	// Some clients put a higher version number on the first layout, so after a failure the bytes are read as version 0.
	if err := meta.ReadFrom(p.Metadata); err != nil {
		if len(p.Metadata) < 2 || meta.ReadFrom(append([]byte{0, 0}, p.Metadata[2:]...)) != nil {
			return sub, nil, refuse(kerr.InconsistentGroupProtocol, "the subscription cannot be read: %v", err)
		}
		meta.OwnedPartitions = nil
	}
	topics := validTopics(meta.Topics)
	if len(topics) > protocol.MaxGroupTopicsInParts {
		return sub, nil, refuse(kerr.InvalidRequest, "the member subscribes to %d topics, and the limit is %d", len(topics), protocol.MaxGroupTopicsInParts)
	}
	if n := len(meta.OwnedPartitions); n > maxOwnedEntries {
		return sub, nil, refuse(kerr.InvalidRequest, "the member's list of owned partitions has %d entries, and the limit is %d", n, maxOwnedEntries)
	}
	// Kafka admits the member, and its client reports the refusal of Metadata. Java's expects none from JoinGroup.
	if sub.hidden, err = c.broker.hiddenTopics(ctx, topics); err != nil {
		return sub, nil, err
	}
	sub.topics = slices.DeleteFunc(topics, func(topic string) bool {
		_, hidden := slices.BinarySearch(sub.hidden, topic)
		return hidden
	})
	return sub, meta.OwnedPartitions, nil
}

// clientName returns the client's ID in a form that the coordinator accepts.
func (c *conn) clientName() string {
	client := strings.ToValidUTF8(c.clientID[:min(len(c.clientID), maxMemberName)], "")
	client = strings.Join(strings.FieldsFunc(client, unicode.IsControl), " ")
	return strings.Clone(client)
}

// validTopics returns the valid names among a client's topics, sorted and without duplicates. It overwrites the
// elements of names. An invalid name is dropped silently, because the client learns of it from Metadata.
func validTopics(names []string) []string {
	names = slices.DeleteFunc(names, func(name string) bool { return checkTopic(name) != nil })
	slices.Sort(names)
	return slices.Clone(slices.Compact(names))
}

// joinNative completes a JoinGroup for a member whose partitions the broker assigns. It registers the member with this
// gateway and the coordinator, waits briefly for other members to release partitions, and fixes the assignment that
// SyncGroup will return. kept lists the partitions that the client goes on reading.
func (c *conn) joinNative(ctx context.Context, q *kmsg.JoinGroupRequest, r *kmsg.JoinGroupResponse, id memberID, sub subscription, kept []kmsg.ConsumerMemberMetadataOwnedPartition) (err error) {
	static := isStatic(q)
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
		// If the subscription has changed, the member must join the coordinator again.
		m.joined, m.subscription = m.joined && m.subscription.equal(sub), sub
		m.rejoin(kept)
	})
	// A cooperative client that keeps partitions does not wait, because it cannot commit them during a JoinGroup.
	if err = m.do(ctx, c.broker, m.heartbeat); err == nil && len(kept) == 0 && len(sub.topics) > 0 {
		c.awaitAssignment(ctx, m, min(assignmentWait, sub.session/2))
		err = m.do(ctx, c.broker, m.heartbeat)
	}
	if err != nil {
		// The client will not learn the new ID, so the member leaves.
		if q.MemberID == "" {
			_ = m.withCallLock(ctx, func() error { return m.leave(ctx) }) // if that fails, its session ends in time
		}
		return err
	}
	m.locked(func() {
		// Apply kept again, for the partitions that were granted meanwhile.
		m.report(kept)
		m.offer(sub.topics)
		r.Generation, m.warned = m.generation, time.Time{}
	})
	r.ProtocolType, r.Protocol, r.LeaderID, r.MemberID = new(consumerProtocol), &sub.protocol, nativeLeaderID, id.String()
	return nil
}

// removeAbandoned removes the member whose ID the client has forgotten after a refused commit, as kafka-python does.
// Otherwise that member would keep its partitions for a session. A static member replaces itself.
func (c *conn) removeAbandoned(ctx context.Context, q *kmsg.JoinGroupRequest) {
	if c.refusedCommitter.group != q.Group {
		return
	}
	// An empty ID shows that the client has forgotten its own. Only a dynamic member has its ID as its instance name.
	if m := c.server.members.find(c.refusedCommitter); m != nil && q.MemberID == "" && m.instance == m.key.id.String() {
		_ = m.do(ctx, c.broker, m.leave) // otherwise its session ends
	}
	c.refusedCommitter = memberKey{}
}

// awaitAssignment delays the answer to a JoinGroup while other members are still releasing partitions for this one, for
// at most limit. Otherwise the client would get only a part of its partitions, and need another rebalance for the rest.
func (c *conn) awaitAssignment(ctx context.Context, m *kafkaMember, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	defer context.AfterFunc(c.waits, cancel)()
	for pause := 50 * time.Millisecond; ; pause = min(2*pause, time.Second) {
		// The list starts after the given number, so its first entry is this member.
		info, err := c.broker.groupSummary(ctx, m.key.group, m.key.id-1)
		if err != nil || len(info.Members) == 0 {
			return // a heartbeat tells the client of the rest
		}
		var owned int
		m.locked(func() { owned = len(m.owned) })
		// The assignment is complete when no new one is being prepared, and the pushes have brought all that the member
		// owns.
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
