package kafka

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/internal/message/clusterinfo"
	"github.com/millrace-mq/millrace/protocol"
)

// checkTopic refuses the names that Kafka clients cannot use.
func checkTopic(name string) error {
	if strings.HasPrefix(name, "_") {
		return refuse(kerr.InvalidTopicException, "topic %.200q: names that begin with an underscore are reserved", name)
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
	add := func(t topicShape, err error) {
		out := kmsg.NewMetadataResponseTopic()
		out.Topic, out.ErrorCode = &t.Name, metadataErrorCode(err)
		if err == nil {
			out.TopicID = topicUUID(t.ID)
		}
		for i := range int32(t.Partitions) {
			leader := []int32{up.choose(t.Name, i).id}
			p := kmsg.MetadataResponseTopicPartition{Partition: i, Leader: leader[0], LeaderEpoch: -1, Replicas: leader, ISR: leader}
			if t.offline(i) { // clients then publish to the other partitions, and do not wait for this one
				p.ErrorCode, p.Leader, p.ISR = kerr.LeaderNotAvailable.Code, -1, nil
			}
			out.Partitions = append(out.Partitions, p)
		}
		r.Topics = append(r.Topics, out)
	}
	if q.Topics == nil || q.Version == 0 && len(q.Topics) == 0 {
		return c.describeAll(ctx, func(t topicShape) { add(t, nil) })
	}
	// A topic that is named twice is answered once, so that a small request cannot ask for a huge response.
	names, ids := map[string]bool{}, map[[16]byte]bool{}
	for _, t := range q.Topics {
		if t.Topic == nil || *t.Topic == "" && t.TopicID != [16]byte{} {
			ids[t.TopicID] = true
		} else if !names[*t.Topic] {
			names[*t.Topic] = true
			add(c.lookUp(ctx, *t.Topic, q.Version < 4 || q.AllowAutoTopicCreation))
		}
	}
	if len(ids) == 0 {
		return nil
	}
	err := c.describeAll(ctx, func(t topicShape) {
		if ids[topicUUID(t.ID)] && !names[t.Name] {
			add(t, nil)
		}
		delete(ids, topicUUID(t.ID))
	})
	for id := range ids {
		unknown := kmsg.NewMetadataResponseTopic()
		unknown.TopicID, unknown.ErrorCode = id, kerr.UnknownTopicID.Code
		if q.Version < 12 {
			unknown.Topic = new("") // it cannot be null yet
		}
		r.Topics = append(r.Topics, unknown)
	}
	return err
}

// metadataErrorCode is errorCode for a topic, for which clients repeat Metadata only after LEADER_NOT_AVAILABLE.
func metadataErrorCode(err error) int16 {
	if code := readErrorCode(err); code != kerr.NotLeaderForPartition.Code {
		return code
	}
	return kerr.LeaderNotAvailable.Code
}

// topicShape is what Metadata tells about a topic.
type topicShape struct {
	protocol.TopicSummary
	routes clusterinfo.Routes // empty on a standalone broker
}

// offline reports whether a partition has no leader and too few replicas to elect one. An election is only a pause.
func (t *topicShape) offline(partition int32) bool {
	if int(partition) >= len(t.routes.Partitions) {
		return false
	}
	route, up := t.routes.Partitions[partition], 0
	for _, id := range route.Replicas {
		if nodeUp(&t.routes, id) {
			up++
		}
	}
	return !nodeUp(&t.routes, route.Leader) && 2*up <= len(route.Replicas)
}

// describeAll calls visit for the topics that the user may describe.
func (c *conn) describeAll(ctx context.Context, visit func(topicShape)) error {
	var cluster clusterinfo.Routes
	if c.broker.clustered() {
		if err := c.broker.ask(ctx, protocol.OpRoutes, 0, "", nil, &cluster); err != nil {
			return err
		}
	}
	degraded := slices.ContainsFunc(cluster.Nodes, func(n clusterinfo.RouteNode) bool { return !nodeUp(&cluster, n.ID) })
	err := c.broker.eachTopic(ctx, func(summary protocol.TopicSummary) error {
		t := topicShape{TopicSummary: summary}
		if degraded {
			_ = c.broker.ask(ctx, protocol.OpRoutes, 0, t.Name, nil, &t.routes) // without routes, no partition is offline
		}
		visit(t)
		return nil
	})
	if errors.Is(err, protocol.Denied) { // the user may describe none
		return nil
	}
	return err
}

// topicID needs any of the rights read, write and describe.
func (b *broker) topicID(ctx context.Context, name string) (uint64, error) {
	var info protocol.TopicInfo
	err := b.ask(ctx, protocol.OpTopicDescribe, protocol.DescribeIdentity, name, nil, &info)
	return info.ID, err
}

// lookUp describes a topic to a user with any of the rights read, write and describe. It needs no partition's leader.
func (c *conn) lookUp(ctx context.Context, name string, create bool) (t topicShape, err error) {
	t.Name = name
	if err := checkTopic(name); err != nil {
		return t, err
	}
	t.ID, err = c.broker.topicID(ctx, name)
	if create && errors.Is(err, protocol.UnknownTopic) {
		if _, err = c.broker.Probe(ctx, name, true); err == nil {
			return c.lookUp(ctx, name, false)
		}
	}
	switch {
	case err != nil:
	case c.broker.clustered():
		if err = c.broker.ask(ctx, protocol.OpRoutes, 0, name, nil, &t.routes); err == nil {
			t.ID, t.Partitions = t.routes.Topic, uint32(len(t.routes.Partitions))
		}
	default:
		var opened protocol.OpenReply
		opened, err = c.broker.Probe(ctx, name, false)
		t.Partitions = opened.Partitions
	}
	return t, err
}
