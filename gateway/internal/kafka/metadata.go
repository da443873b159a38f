package kafka

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
)

// checkTopic refuses the names that Kafka clients cannot use.
func checkTopic(name string) error {
	if strings.HasPrefix(name, "_") {
		return refuse(kerr.InvalidTopicException, "topic %q: names that begin with an underscore are reserved", name)
	}
	return protocol.ValidTopic(name)
}

// topicUUID returns Kafka's id of a topic. Like the native id, it changes when the topic is created again.
func topicUUID(id uint64) (uuid [16]byte) {
	binary.BigEndian.PutUint64(uuid[copy(uuid[:], "millrace"):], id)
	return uuid
}

func (c *conn) clusterID() string { return cmp.Or(c.broker.Hello().Cluster, "millrace") }

func (c *conn) describeCluster(_ context.Context, _ *kmsg.DescribeClusterRequest, r *kmsg.DescribeClusterResponse) error {
	up, self := c.nodes()
	r.ClusterID, r.ControllerID = c.clusterID(), self.id
	for _, n := range up {
		r.Brokers = append(r.Brokers, kmsg.DescribeClusterResponseBroker{NodeID: n.id, Host: n.host, Port: n.port})
	}
	return nil
}

func (c *conn) metadata(ctx context.Context, q *kmsg.MetadataRequest, r *kmsg.MetadataResponse) error {
	up, self := c.nodes()
	r.ClusterID, r.ControllerID = new(c.clusterID()), self.id
	for _, n := range up {
		r.Brokers = append(r.Brokers, kmsg.MetadataResponseBroker{NodeID: n.id, Host: n.host, Port: n.port})
	}
	add := func(t protocol.TopicSummary, err error) error {
		out := kmsg.NewMetadataResponseTopic()
		if out.Topic, out.ErrorCode = &t.Name, errorCode(err); err == nil {
			out.TopicID = topicUUID(t.ID)
		}
		for i := range int32(t.Partitions) {
			leader := []int32{up.choose(t.Name, i).id}
			out.Partitions = append(out.Partitions, kmsg.MetadataResponseTopicPartition{Partition: i, Leader: leader[0], LeaderEpoch: -1, Replicas: leader, ISR: leader})
		}
		r.Topics = append(r.Topics, out)
		return nil
	}
	if q.Topics == nil || q.Version == 0 && len(q.Topics) == 0 {
		return c.broker.eachTopic(ctx, func(t protocol.TopicSummary) error { return add(t, nil) })
	}
	for _, t := range q.Topics {
		if t.Topic != nil {
			if err := add(c.lookUp(ctx, *t.Topic, q.Version < 4 || q.AllowAutoTopicCreation)); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c *conn) lookUp(ctx context.Context, name string, create bool) (t protocol.TopicSummary, err error) {
	t.Name = name
	if err := checkTopic(name); err != nil {
		return t, err
	}
	var info protocol.TopicInfo
	err = c.broker.ask(ctx, protocol.OpTopicDescribe, 0, name, nil, &info)
	if create && errors.Is(err, protocol.UnknownTopic) {
		if err = c.broker.ask(ctx, protocol.OpOpen, 0, name, &protocol.Open{}, nil); err == nil {
			return c.lookUp(ctx, name, false)
		}
	}
	t.ID, t.Partitions = info.ID, uint32(len(info.Partitions))
	return t, err
}
