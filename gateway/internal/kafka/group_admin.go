package kafka

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// A native member is a Kafka consumer whose partitions the broker assigns. In a classic group, one of the clients
// assigns them instead (see classic.go).

// describeGroup returns all pages of a group's description. Without protocol.GroupsComplete, it may lack topics that no
// member reads.
func (b *broker) describeGroup(ctx context.Context, group string, flags uint16) (*protocol.GroupInfo, error) {
	if err := checkGroup(group); err != nil {
		return nil, err
	}
	var info protocol.GroupInfo
	for next := (protocol.GroupDescribe{}); ; {
		var page protocol.GroupInfo
		if err := b.ask(ctx, protocol.OpGroupDescribe, flags, group, &next, &page); err != nil {
			return nil, err
		}
		info.Summary, info.Members, info.Partitions = page.Summary, append(info.Members, page.Members...), append(info.Partitions, page.Partitions...)
		// The pages list all members first, and then the partitions. Member: NoStop asks for partitions only.
		switch members, partitions := len(page.Members), len(page.Partitions); {
		case !page.More || members+partitions == 0:
			return &info, nil
		case partitions > 0:
			last := page.Partitions[partitions-1]
			next = protocol.GroupDescribe{Member: protocol.NoStop, Topic: last.Topic, Partition: last.Partition + 1}
		default:
			next.Member = page.Members[members-1].Member
		}
	}
}

// groupSummary returns a group's summary and its first member after the given one, without the cost of its lags.
func (b *broker) groupSummary(ctx context.Context, group string, after memberID) (info protocol.GroupInfo, err error) {
	request := protocol.GroupDescribe{Member: uint64(after), Limit: 1, Topic: "\x7f"} // every topic sorts before this
	err = b.ask(ctx, protocol.OpGroupDescribe, 0, group, &request, &info)
	return info, err
}

// checkEmpty returns the error otherwise if the group has members, and nil if it has none.
func (b *broker) checkEmpty(ctx context.Context, group string, otherwise error) error {
	info, err := b.groupSummary(ctx, group, 0)
	if err == nil && info.Summary.Members > 0 {
		return otherwise
	}
	return err
}

// stateDead is the state of a group that does not exist.
const stateDead = "Dead"

// groupState returns Kafka's name for the state of a group. The broker does not know members that subscribe to no
// topic, so a group that it calls empty is reported as Stable if this gateway has such members.
func groupState(s protocol.GroupSummary, membersWithoutTopics int) string {
	switch {
	case s.Phase == protocol.GroupEmpty && membersWithoutTopics == 0:
		return "Empty"
	case s.Phase == protocol.GroupEmpty, s.Phase == protocol.GroupStable:
		return "Stable"
	}
	return "PreparingRebalance"
}

// describeGroups describes each named group. A group that does not exist has the state Dead, and from version 6 also an
// error.
func (c *conn) describeGroups(ctx context.Context, q *kmsg.DescribeGroupsRequest, r *kmsg.DescribeGroupsResponse) error {
	idle := c.server.members.withoutTopics()
	for name := range distinct(q.Groups, func(name string) string { return name }) { // repeating a name must not multiply the response
		out := kmsg.NewDescribeGroupsResponseGroup()
		out.Group = name
		err := c.describe(ctx, &out, idle[name])
		if err == nil && q.IncludeAuthorizedOperations {
			out.AuthorizedOperations, err = c.broker.operations(ctx, access.ResourceGroup, name)
		}
		if out.State == stateDead && q.Version >= 6 {
			err = refuse(kerr.GroupIDNotFound, "group %s does not exist", name)
		}
		out.ErrorCode, out.ErrorMessage = groupCode(err), errorMessage(err)
		r.Groups = append(r.Groups, out)
	}
	return nil
}

// inspect asks a group's coordinator for the Kafka details that GROUP_DESCRIBE lacks, such as the state of a classic
// group and the members' hosts and subscriptions.
func (c *conn) inspect(ctx context.Context, group string) (kafkawire.GroupReply, error) {
	if err := checkGroup(group); err != nil {
		return kafkawire.GroupReply{State: kafkawire.Empty}, err
	}
	return c.callGroup(ctx, group, kafkawire.GroupCall{Verb: kafkawire.Describe})
}

// describe fills in the state and members of the classic or native group out.Group. idle is its members without topics,
// which only this gateway knows.
func (c *conn) describe(ctx context.Context, out *kmsg.DescribeGroupsResponseGroup, idle []idleMember) error {
	details, err := c.inspect(ctx, out.Group)
	if err != nil {
		return err
	}
	// The state is that of the classic group of this name. Empty means that the group is native or has no members.
	if details.State != kafkawire.Empty {
		describeClassic(details, out)
		return nil
	}
	info, err := c.broker.describeGroup(ctx, out.Group, 0)
	// The group seems not to exist. It counts as dead only if every partition says so, so ask again for a complete
	// answer.
	if err == nil && len(info.Members)+len(info.Partitions) == 0 {
		info, err = c.broker.describeGroup(ctx, out.Group, protocol.GroupsComplete)
	}
	if err != nil {
		return err
	}
	if len(info.Members)+len(info.Partitions)+len(idle) == 0 {
		return c.describeHidden(ctx, out)
	}
	if err := c.request.reserveItems(ctx, len(info.Members)+len(info.Partitions), len(info.Members)*2*maxMemberName); err != nil {
		return err
	}
	out.State, out.ProtocolType = groupState(info.Summary, len(idle)), consumerProtocol
	for _, m := range idle {
		out.Protocol, out.Members = m.assignor, append(out.Members, m.description)
	}
	// The coordinator's details add what the broker's description lacks, such as a member's host and topics.
	byID := map[uint64]kafkawire.Member{}
	for _, m := range details.Members {
		byID[m.ID] = m
	}
	for _, k := range info.Members {
		out.Protocol = cmp.Or(details.Protocol, nativeLeaderID)
		out.Members = append(out.Members, describeMember(k, byID[k.Member], ownedBy(info, k.Member)))
	}
	return nil
}

// describeHidden fills in a group of which the user sees nothing. It may have offsets in topics that the user may not
// describe, and ListGroups shows it then.
func (c *conn) describeHidden(ctx context.Context, out *kmsg.DescribeGroupsResponseGroup) error {
	var g kafkawire.ShareReply
	var err error
	if c.broker.transport.NeedsAuth() {
		g, err = c.inspectShare(ctx, out.Group)
	}
	switch {
	case transient(err):
		return err
	case g.Taken:
		// The reply about share groups also says whether a consumer group has this name, whatever its topics.
		out.State, out.ProtocolType = string(kafkawire.Empty), consumerProtocol
	default:
		out.State = stateDead
	}
	return nil
}

// describeClassic fills in the description of a classic group from the coordinator's reply. As in Kafka, the protocol
// and the members' assignments are shown only while the group is stable, because a rebalance is about to replace them.
func describeClassic(details kafkawire.GroupReply, out *kmsg.DescribeGroupsResponseGroup) {
	out.State, out.ProtocolType = string(details.State), details.Type
	for _, m := range details.Members {
		member := kmsg.DescribeGroupsResponseGroupMember{MemberID: memberID(m.ID).classic(), InstanceID: nullIfEmpty(m.Instance), ClientID: m.Client, ClientHost: clientHost(m)}
		if details.State == kafkawire.Stable {
			out.Protocol, member.ProtocolMetadata, member.MemberAssignment = details.Protocol, m.Metadata, m.Assignment
		}
		out.Members = append(out.Members, member)
	}
}

// clientHost returns a member's host as Kafka writes it.
func clientHost(m kafkawire.Member) string {
	if m.Host == "" {
		return ""
	}
	return "/" + m.Host
}

// describeMember describes a member whose partitions the broker assigns, in the encoding that Kafka's tools expect of a
// consumer. If the coordinator did not report the member's subscription, the topics of its partitions stand in. A
// member without a group.instance.id has its own ID as its instance name, which is not shown.
func describeMember(k protocol.GroupMember, details kafkawire.Member, owned grants) kmsg.DescribeGroupsResponseGroupMember {
	topics := details.Topics
	if topics == nil {
		topics = owned.topics()
	}
	meta := kmsg.ConsumerMemberMetadata{Topics: topics, UserData: []byte{}}
	out := kmsg.DescribeGroupsResponseGroupMember{MemberID: memberID(k.Member).String(), ClientID: k.Client, ClientHost: clientHost(details),
		ProtocolMetadata: meta.AppendTo(nil), MemberAssignment: owned.encode()}
	if k.Instance != "" && k.Instance != out.MemberID {
		out.InstanceID = &k.Instance
	}
	out.MemberID = cmp.Or(details.Consumer.ID, out.MemberID)
	return out
}

// deleteGroups deletes each named group. Kafka has one request for both kinds, so a name that is no consumer group is
// tried as a share group.
func (c *conn) deleteGroups(ctx context.Context, q *kmsg.DeleteGroupsRequest, r *kmsg.DeleteGroupsResponse) error {
	idle := c.server.members.withoutTopics()
	for _, name := range q.Groups {
		err := c.broker.deleteGroup(ctx, name, len(idle[name]))
		if errors.Is(err, kerr.GroupIDNotFound) {
			err = c.deleteShareGroup(ctx, name)
		}
		r.Groups = append(r.Groups, kmsg.DeleteGroupsResponseGroup{Group: name, ErrorCode: groupCode(err)})
	}
	return nil
}

// deleteGroup deletes a consumer group that has no members. membersWithoutTopics counts those that only this gateway
// knows.
func (b *broker) deleteGroup(ctx context.Context, group string, membersWithoutTopics int) error {
	if err := checkGroup(group); err != nil {
		return err
	}
	if membersWithoutTopics > 0 {
		// The broker takes the group for empty and would delete it. It is asked only about the right, since a denial
		// comes first.
		return cmp.Or(b.mayRequest(ctx, protocol.OpGroupDelete, group), error(kerr.NonEmptyGroup))
	}
	n, err := b.deleteOffsets(ctx, protocol.OpGroupDelete, group, nil, kerr.NonEmptyGroup)
	if err == nil && n == 0 {
		return kerr.GroupIDNotFound
	}
	return err
}

// deleteOffsets sends GROUP_DELETE or OFFSET_DELETE, and returns in how many partitions the group had offsets. It
// returns inUse if the group has members or has just committed. It waits while the partitions of a member that has left
// are still being released.
func (b *broker) deleteOffsets(ctx context.Context, op protocol.Opcode, key string, m native.Message, inUse error) (uint32, error) {
	for {
		var deleted protocol.GroupDeleted
		err := b.ask(ctx, op, 0, key, m, &deleted)
		refused, ok := errors.AsType[*protocol.Error](err)
		// The group has committed since the request arrived.
		if ok && refused.Code == protocol.Fenced {
			return 0, inUse
		}
		if !ok || refused.Code != protocol.Exists {
			return deleted.Partitions, err
		}
		// Actual is the group's number of members.
		if refused.Actual > 0 {
			return 0, inUse
		}
		// There is no member, so the partitions of the last one are still being released. Wait and try again.
		if err := concurrent.Sleep(ctx, rejoinPause); err != nil {
			return 0, err
		}
	}
}

// offsetDelete removes a group's offsets in the named partitions. An error about the group or its coordinator fails the
// whole request, and other errors only their topic.
func (c *conn) offsetDelete(ctx context.Context, q *kmsg.OffsetDeleteRequest, r *kmsg.OffsetDeleteResponse) error {
	if r.ErrorCode = groupCode(checkGroup(q.Group)); r.ErrorCode != 0 {
		return nil
	}
	if err := c.broker.mayRequest(ctx, protocol.OpGroupDelete, q.Group); err != nil {
		r.ErrorCode = groupCode(err)
		return nil
	}
	for _, t := range q.Topics {
		topic, err := c.lookUp(ctx, t.Topic, false)
		err = c.broker.blameTopic(ctx, err, protocol.OpGroupDelete, q.Group)
		// An invalid name is reported like any other topic that does not exist.
		if checkTopic(t.Topic) != nil {
			err = kerr.UnknownTopicOrPartition
		}
		exists := func(partition int32) bool { return partition >= 0 && int(partition) < len(topic.Partitions) }
		// Ask the broker to delete the offsets of the partitions that exist, each named once.
		request := protocol.Committed{Group: q.Group}
		for _, p := range t.Partitions {
			if exists(p.Partition) && !slices.Contains(request.Partitions, uint32(p.Partition)) {
				request.Partitions = append(request.Partitions, uint32(p.Partition))
			}
		}
		if len(request.Partitions) > 0 {
			_, err = c.broker.deleteOffsets(ctx, protocol.OpOffsetDelete, t.Topic, &request, kerr.GroupSubscribedToTopic)
			err = c.broker.blameTopic(ctx, err, protocol.OpGroupDelete, q.Group)
		}
		code := groupCode(err)
		if code == kerr.NotCoordinator.Code || code == kerr.GroupAuthorizationFailed.Code {
			r.ErrorCode, r.Topics = code, nil
			return nil
		}
		out := kmsg.OffsetDeleteResponseTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			result := kmsg.OffsetDeleteResponseTopicPartition{Partition: p.Partition, ErrorCode: code}
			if !exists(p.Partition) && err == nil {
				result.ErrorCode = kerr.UnknownTopicOrPartition.Code
			}
			out.Partitions = append(out.Partitions, result)
		}
		r.Topics = append(r.Topics, out)
	}
	return nil
}
