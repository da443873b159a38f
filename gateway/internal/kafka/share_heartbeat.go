package kafka

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// shareGroupHeartbeat keeps a member in its share group, and sends its assignment if the epoch or the subscription has
// changed. The gateway keeps no state for this, so a member can continue at any other gateway.
func (c *conn) shareGroupHeartbeat(ctx context.Context, q *kmsg.ShareGroupHeartbeatRequest, r *kmsg.ShareGroupHeartbeatResponse) error {
	reply, err := c.beatShare(ctx, q)
	if err != nil {
		r.ErrorCode, r.ErrorMessage = groupCode(err), errorMessage(err)
		return nil
	}
	r.MemberID, r.MemberEpoch = &q.MemberID, reply.Epoch
	if q.MemberEpoch == kafkawire.ShareLeaveEpoch {
		return nil
	}
	r.HeartbeatIntervalMillis = int32(groupValues(reply.Configs).number(shareHeartbeatConfig))
	if reply.Epoch == q.MemberEpoch && q.SubscribedTopicNames == nil {
		return nil
	}
	r.Assignment = &kmsg.ShareGroupHeartbeatResponseAssignment{}
	for _, t := range reply.Topics {
		partitions, err := c.partitionNumbers(ctx, t)
		if err != nil {
			return err
		}
		r.Assignment.TopicPartitions = append(r.Assignment.TopicPartitions,
			kmsg.ShareGroupHeartbeatResponseAssignmentTopicPartition{TopicID: topicUUID(t.ID), Partitions: partitions})
	}
	return nil
}

// beatShare passes a heartbeat to the coordinator, and creates the queues that the member's topics lack.
func (c *conn) beatShare(ctx context.Context, q *kmsg.ShareGroupHeartbeatRequest) (kafkawire.ShareReply, error) {
	if strings.TrimSpace(q.GroupID) == "" || q.RackID != nil && *q.RackID == "" {
		return kafkawire.ShareReply{}, refuse(kerr.InvalidRequest, "the group ID or the rack is empty")
	}
	if err := cmp.Or(checkShareGroup(q.GroupID), c.broker.maySubscribe(ctx, q.GroupID, q.SubscribedTopicNames)); err != nil {
		return kafkawire.ShareReply{}, err
	}
	m := kafkawire.ShareMember{ID: q.MemberID, Epoch: q.MemberEpoch, Topics: q.SubscribedTopicNames, Host: c.host(),
		Client: strings.ToValidUTF8(c.clientID[:min(len(c.clientID), maxMemberName)], "")}
	if q.RackID != nil {
		m.Rack = *q.RackID
	}
	beat := func() (kafkawire.ShareReply, error) {
		r, err := c.callShare(ctx, kafkawire.ShareHeartbeat, q.GroupID, kafkawire.ShareRequest{Member: m})
		return r, c.broker.blameTopic(ctx, err, protocol.OpGroupHeartbeat, q.GroupID)
	}
	// The first heartbeat names the topics that lack a queue. After those are created, a second one gets the assignment.
	before, err := beat()
	if err != nil || len(before.Missing) == 0 {
		return before, err
	}
	created, err := c.createShareQueues(ctx, q.GroupID, before.Missing, before.Configs)
	if err != nil {
		return before, err
	}
	after, err := beat()
	if err != nil || maps.Equal(before.Configs, after.Configs) {
		return after, err
	}
	// The request that has just changed the configs may not have seen the new queues.
	err = c.broker.alterShareQueues(ctx, q.GroupID, created, groupValues(after.Configs).settings())
	// The ACL Read allows creating a queue, but not changing one. That is only logged.
	if errors.Is(err, protocol.Denied) {
		c.warn("the configs of a share group changed while its queue was created; set them again", "group", q.GroupID, err)
		return after, nil
	}
	return after, err
}

// createShareQueues creates the group's queue in each topic, and returns the topics in which that succeeded. A topic
// that is unavailable is left to a later heartbeat, so that the member gets its other topics.
func (c *conn) createShareQueues(ctx context.Context, group string, topics []string, configs groupValues) (created []string, err error) {
	// Leave time for the heartbeat that follows.
	ctx, cancel := context.WithTimeout(ctx, requestTimeout/3)
	defer cancel()
	for _, topic := range topics {
		switch err := c.broker.createShareQueue(ctx, group, topic, configs); {
		case err == nil:
			created = append(created, topic)
		case groupCode(err) != kerr.NotCoordinator.Code && errorCode(err) != kerr.UnknownTopicOrPartition.Code:
			return nil, err
		}
	}
	return created, nil
}
