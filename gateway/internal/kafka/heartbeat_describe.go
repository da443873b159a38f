package kafka

import (
	"cmp"
	"context"
	"math"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// consumerMemberType marks a described member that uses the consumer protocol.
const consumerMemberType = 1

// consumerGroupState is groupState under the names of the consumer protocol.
func consumerGroupState(s protocol.GroupSummary) string {
	switch s.Phase {
	case protocol.GroupGathering:
		return "Assigning"
	case protocol.GroupReconciling:
		return "Reconciling"
	}
	return groupState(s, 0)
}

// consumerGroupDescribe serves ConsumerGroupDescribe, the request for groups of the consumer protocol (KIP-848). A
// group that is named twice is described once, so that repetition cannot inflate the response.
func (c *conn) consumerGroupDescribe(ctx context.Context, q *kmsg.ConsumerGroupDescribeRequest, r *kmsg.ConsumerGroupDescribeResponse) error {
	for name := range distinct(q.Groups, func(name string) string { return name }) {
		out := kmsg.NewConsumerGroupDescribeResponseGroup()
		out.Group = name
		err := c.describeConsumers(ctx, &out)
		if err == nil && q.IncludeAuthorizedOperations {
			out.AuthorizedOperations, err = c.broker.operations(ctx, access.ResourceGroup, name)
		}
		out.ErrorCode, out.ErrorMessage = groupCode(err), errorMessage(err)
		r.Groups = append(r.Groups, out)
	}
	return nil
}

// describeConsumers fills in the description of the group out.Group: its state, and each member's current and target
// partitions. A group without a member of the consumer protocol is reported as not found. The broker's sticky assignor
// is shown under Kafka's name for it, uniform.
func (c *conn) describeConsumers(ctx context.Context, out *kmsg.ConsumerGroupDescribeResponseGroup) error {
	details, err := c.inspect(ctx, out.Group)
	if err != nil {
		return err
	}
	if !details.HasConsumers { // clients then send DescribeGroups
		return refuse(kerr.GroupIDNotFound, "group %s has no member with group.protocol=consumer", out.Group)
	}
	// Partial means that the details omit topics that the user may not describe.
	if err := c.broker.refusePartial(ctx, details.Partial); err != nil {
		return err
	}
	info, err := c.broker.describeGroup(ctx, out.Group, 0)
	if err != nil {
		return err
	}
	var topics []string
	// text estimates the bytes of the names in the response, for the reservation of memory.
	text := len(info.Members) * 2 * maxMemberName
	// targets has the partitions that each member is meant to get.
	targets := map[uint64]grants{}
	for _, p := range info.Partitions {
		topics = append(topics, p.Topic)
		text += 2 * len(p.Topic)
		if targets[p.Target] == nil {
			targets[p.Target] = grants{}
		}
		targets[p.Target][partitionName{p.Topic, int32(p.Partition)}] = p.Epoch
	}
	if err := c.request.reserveItems(ctx, len(info.Members)+2*len(info.Partitions), text); err != nil {
		return err
	}
	ids, err := c.broker.topicIDs(ctx, topics)
	if err != nil {
		return err
	}
	out.State, out.AssignorName = consumerGroupState(info.Summary), details.Protocol
	if out.AssignorName == "sticky" {
		out.AssignorName = "uniform"
	}
	out.Epoch = int32(min(info.Summary.Epoch, math.MaxInt32))
	out.AssignmentEpoch = out.Epoch
	byID := map[uint64]kafkawire.Member{}
	for _, m := range details.Members {
		byID[m.ID] = m
	}
	for _, k := range info.Members {
		member := describeConsumer(k, byID[k.Member], ownedBy(info, k.Member), ids)
		member.TargetAssignment.TopicPartitions = ids.byTopic(targets[k.Member])
		out.Members = append(out.Members, member)
	}
	return nil
}

// describeConsumer describes one member for ConsumerGroupDescribe. The group may also have other members than those of
// the consumer protocol. Only the latter have declared an ID of their own, and the others are shown with the broker's
// member ID and with their generation as the epoch.
func describeConsumer(k protocol.GroupMember, details kafkawire.Member, owned grants, ids topicIDs) kmsg.ConsumerGroupDescribeResponseGroupMember {
	declared, number := details.Consumer, memberID(k.Member).String()
	out := kmsg.ConsumerGroupDescribeResponseGroupMember{MemberID: cmp.Or(declared.ID, number), MemberEpoch: owned.generation(),
		RackID: nullIfEmpty(declared.Rack), ClientID: k.Client, ClientHost: clientHost(details),
		SubscribedTopics: namedTopics(details), SubscribedTopicRegex: &declared.Pattern}
	out.Assignment.TopicPartitions = ids.byTopic(owned)
	// A member without a group.instance.id has its own number as its instance name, which is not shown.
	if k.Instance != number {
		out.InstanceID = nullIfEmpty(k.Instance)
	}
	if declared.ID != "" {
		out.MemberType, out.MemberEpoch = consumerMemberType, owned.memberEpoch()
	}
	// A static member has left for a while, and its partitions are kept for its next process.
	if declared.Released {
		out.MemberEpoch = epochRelease
	}
	return out
}
