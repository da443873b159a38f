package kafka

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// describeLogDirs serves DescribeLogDirs, from which Kafka's tools get the sizes of partitions. The gateway stores
// nothing, so it reports one made-up directory. That lists the partitions for which Metadata names this gateway as an
// in-sync replica, each with the size of the leader's log.
func (c *conn) describeLogDirs(ctx context.Context, q *kmsg.DescribeLogDirsRequest, r *kmsg.DescribeLogDirsResponse) error {
	if err := c.broker.requireACL(ctx, access.ACLDescribe, access.ResourceCluster, clusterResource); err != nil {
		r.ErrorCode = errorCode(err) // before version 3, clients take the empty list for a refusal
		return nil
	}
	asked := map[partitionName]bool{}
	for _, t := range q.Topics {
		for _, p := range t.Partitions {
			asked[partitionName{t.Topic, p}] = true
		}
	}
	up, self := c.nodes()
	dir := kmsg.NewDescribeLogDirsResponseDir()
	dir.Dir = "/millrace"
	err := c.describeAll(ctx, func(t adminwire.TopicReplicas) error {
		// held lists the requested partitions for which this gateway is shown as an in-sync replica.
		var held []int32
		routes := c.routesFor(ctx, up, t.Name)
		for i := range int32(len(t.Partitions)) {
			if (q.Topics == nil || asked[partitionName{t.Name, i}]) && slices.Contains(up.describe(t.Name, i, t.Partitions[i], &routes).ISR, self.id) {
				held = append(held, i)
			}
		}
		if len(held) == 0 {
			return nil
		}
		if err := c.request.reserveItems(ctx, 1+len(held), len(t.Name)); err != nil {
			return err
		}
		info, err := c.describeTopic(ctx, t.Name)
		// Skip a topic that has been deleted meanwhile, or deleted and created again.
		if errors.Is(err, protocol.UnknownTopic) || err == nil && info.ID != t.ID {
			return nil
		} else if err != nil {
			return err
		}
		out := kmsg.DescribeLogDirsResponseDirTopic{Topic: t.Name}
		for _, i := range held {
			if int(i) < len(info.Partitions) {
				out.Partitions = append(out.Partitions, kmsg.DescribeLogDirsResponseDirTopicPartition{Partition: i, Size: int64(info.Partitions[i].Bytes)})
			}
		}
		dir.Topics = append(dir.Topics, out)
		return nil
	})
	dir.ErrorCode = errorCode(err)
	r.Dirs = append(r.Dirs, dir)
	return nil
}
