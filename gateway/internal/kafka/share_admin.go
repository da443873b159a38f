package kafka

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// A share group is Kafka's form of a queue, and is stored as a millrace queue in each of its topics.

const (
	shareGroupType = "share"
	shareAssignor  = "simple" // the name of Kafka's only one
)

var errHiddenTopics = refuse(kerr.TopicAuthorizationFailed, "the group reads topics that the user may not describe")

func shareGroupState(members int) string {
	if members == 0 {
		return string(kafkawire.Empty)
	}
	return string(kafkawire.Stable)
}

// shareGroups returns the share groups that the user may describe.
func (c *conn) shareGroups(ctx context.Context) (list []kmsg.ListGroupsResponseGroup, err error) {
	groups, err := c.listShares(ctx, kafkawire.ShareRequest{})
	for _, g := range groups {
		list = append(list, kmsg.ListGroupsResponseGroup{Group: g.Name, ProtocolType: shareGroupType, GroupType: shareGroupType, GroupState: shareGroupState(g.Members)})
	}
	return list, err
}

// shareGroupDescribe serves ShareGroupDescribe. A group that is named twice is described once, so that repetition
// cannot inflate the response.
func (c *conn) shareGroupDescribe(ctx context.Context, q *kmsg.ShareGroupDescribeRequest, r *kmsg.ShareGroupDescribeResponse) error {
	for name := range distinct(q.GroupIDs, func(name string) string { return name }) {
		out := kmsg.NewShareGroupDescribeResponseGroup()
		out.GroupID = name
		err := c.describeShare(ctx, &out)
		if err == nil && q.IncludeAuthorizedOperations {
			out.AuthorizedOperations, err = c.broker.operations(ctx, access.ResourceGroup, name)
		}
		out.ErrorCode, out.ErrorMessage = groupCode(err), errorMessage(err)
		r.Groups = append(r.Groups, out)
	}
	return nil
}

// describeShare fills in the state and the members of the share group out.GroupID. Each member is shown with all
// partitions of its topics, since members of a share group do not divide them.
func (c *conn) describeShare(ctx context.Context, out *kmsg.ShareGroupDescribeResponseGroup) error {
	g, err := c.findShare(ctx, out.GroupID)
	if err != nil {
		return err
	}
	if err := c.broker.refusePartial(ctx, g.Partial); err != nil {
		return err
	}
	out.GroupState, out.Assignor = shareGroupState(len(g.Members)), shareAssignor
	out.GroupEpoch, out.AssignmentEpoch = g.Epoch, g.Epoch
	for _, m := range g.Members {
		member := kmsg.ShareGroupDescribeResponseGroupMember{MemberID: m.ID, MemberEpoch: m.Epoch, RackID: nullIfEmpty(m.Rack),
			ClientID: m.Client, ClientHost: clientHost(kafkawire.Member{Host: m.Host}), SubscribedTopicNames: m.Topics}
		for _, t := range g.Topics {
			if _, subscribed := slices.BinarySearch(m.Topics, t.Name); !subscribed {
				continue
			}
			partitions, err := c.partitionNumbers(ctx, t)
			if err != nil {
				return err
			}
			member.Assignment.TopicPartitions = append(member.Assignment.TopicPartitions,
				kmsg.ShareGroupDescribeResponseGroupMemberAssignmentTopicPartition{TopicID: topicUUID(t.ID), Topic: t.Name, Partitions: partitions})
		}
		out.Members = append(out.Members, member)
	}
	return nil
}

// deleteShareGroup deletes the queues of a group without members, after checking that all of them can be deleted. As in
// Kafka, its configs stay. The caller has checked the right to delete the group.
func (c *conn) deleteShareGroup(ctx context.Context, group string) error {
	g, err := c.findShare(ctx, group)
	switch {
	case errors.Is(err, kerr.UnsupportedVersion), errors.Is(err, kerr.InvalidGroupID), errors.Is(err, protocol.Denied):
		return kerr.GroupIDNotFound // there is none that the user can see
	case err != nil:
		return err
	case len(g.Members) > 0:
		return kerr.NonEmptyGroup
	case g.Hidden:
		return errHiddenTopics
	}
	name := &protocol.SubscriptionName{Name: group}
	// Check all queues before deleting any, so that a refusal leaves all of them.
	for _, t := range g.Topics {
		if err := c.broker.ask(ctx, protocol.OpPreflight, 0, t.Name, rpc.PreflightOf(protocol.OpSubscriptionDelete, 0, name), nil); err != nil {
			return c.broker.blameTopic(ctx, err, protocol.OpGroupDelete, group)
		}
		if _, err := c.broker.idleShareQueue(ctx, group, t.Name); err != nil {
			return err
		}
	}
	for _, t := range g.Topics {
		if err := c.broker.ask(ctx, protocol.OpSubscriptionDelete, 0, t.Name, name, nil); err != nil {
			return err
		}
	}
	return nil
}
