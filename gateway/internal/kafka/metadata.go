package kafka

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// checkTopic refuses the names that Kafka clients cannot use.
func checkTopic(name string) error {
	return cmp.Or(protocol.ValidClientTopic(name), kafkawire.RefuseConfigTopic(name))
}

// topicUUID returns Kafka's id of a topic. Like the native id, it changes when the topic is created again.
func topicUUID(id uint64) (uuid [16]byte) {
	binary.BigEndian.PutUint64(uuid[copy(uuid[:], "millrace"):], id)
	return uuid
}

func (c *conn) clusterID() string { return cmp.Or(c.broker.Hello().Cluster, "millrace") }

// describeCluster serves DescribeCluster. The gateways that are up are presented as the brokers, and this one as the
// controller, since any gateway can serve admin requests. Those that are down count as fenced.
func (c *conn) describeCluster(ctx context.Context, q *kmsg.DescribeClusterRequest, r *kmsg.DescribeClusterResponse) (err error) {
	up, self := c.nodes()
	r.ClusterID, r.ControllerID = c.clusterID(), self.id
	for _, n := range up {
		r.Brokers = append(r.Brokers, kmsg.DescribeClusterResponseBroker{NodeID: n.id, Host: n.host, Port: n.port})
	}
	for _, n := range c.server.gateways.all() {
		down := !slices.ContainsFunc(up, func(other node) bool { return other.id == n.id })
		if down && q.IncludeFencedBrokers {
			r.Brokers = append(r.Brokers, kmsg.DescribeClusterResponseBroker{NodeID: n.id, Host: n.host, Port: n.port, IsFenced: true})
		}
	}
	if q.IncludeClusterAuthorizedOperations {
		r.ClusterAuthorizedOperations, err = c.broker.operations(ctx, access.ResourceCluster, "")
	}
	return err
}

// metadata serves Metadata. It presents the gateways as Kafka's brokers, and describes all topics or those that the
// request names, by name or by ID. A named topic that is missing is created if the client and the broker allow it.
func (c *conn) metadata(ctx context.Context, q *kmsg.MetadataRequest, r *kmsg.MetadataResponse) (err error) {
	if q.IncludeClusterAuthorizedOperations {
		if r.AuthorizedOperations, err = c.broker.operations(ctx, access.ResourceCluster, ""); err != nil {
			return err
		}
	}
	up, self := c.nodes()
	r.ClusterID, r.ControllerID = new(c.clusterID()), self.id
	for _, n := range up {
		r.Brokers = append(r.Brokers, kmsg.MetadataResponseBroker{NodeID: n.id, Host: n.host, Port: n.port})
	}
	// add appends a topic to the response, with its partitions or with the error that refuses it.
	add := func(t adminwire.TopicReplicas, refusal error) error {
		if err := c.request.reserveItems(c.ctx, 1+len(t.Partitions), len(t.Name)); err != nil {
			return err
		}
		out := kmsg.NewMetadataResponseTopic()
		if refusal == nil && q.IncludeTopicAuthorizedOperations {
			out.AuthorizedOperations, refusal = c.broker.operations(ctx, access.ResourceTopic, t.Name)
		}
		out.Topic, out.ErrorCode = new(t.Name), metadataErrorCode(refusal)
		var routes adminwire.Routes
		if refusal == nil {
			out.TopicID = topicUUID(t.ID)
			routes = c.routesFor(ctx, up, t.Name)
		}
		out.Partitions = make([]kmsg.MetadataResponseTopicPartition, len(t.Partitions))
		for i, count := range t.Partitions {
			out.Partitions[i] = up.describe(t.Name, int32(i), count, &routes)
		}
		r.Topics = append(r.Topics, out)
		return nil
	}
	// A null list asks for all topics. Version 0 has no null, and uses the empty list for that.
	if q.Topics == nil || q.Version == 0 && len(q.Topics) == 0 {
		return c.describeAll(ctx, func(t adminwire.TopicReplicas) error { return add(t, nil) })
	}
	// A topic that is named twice is answered once, so that a small request cannot ask for a huge response.
	names, ids := map[string]bool{}, map[[16]byte]bool{}
	for _, t := range q.Topics {
		// A topic without a name is given by its ID, and is looked up after this loop.
		if t.Topic == nil || *t.Topic == "" && t.TopicID != [16]byte{} {
			ids[t.TopicID] = true
		} else if !names[*t.Topic] {
			names[*t.Topic] = true
			// Before version 4, a client cannot turn off the creation of topics.
			found, refusal := c.lookUp(ctx, *t.Topic, q.Version < 4 || q.AllowAutoTopicCreation)
			if refusal == nil {
				// A later Fetch by ID can then find the topic without listing all.
				c.server.topicNames.remember(topicUUID(found.ID), found.Name)
			}
			if err := add(found, refusal); err != nil {
				return err
			}
		}
	}
	if len(ids) == 0 {
		return nil
	}
	// The broker cannot look up an ID, so all topics are listed. The IDs that remain in ids are unknown.
	err = c.describeAll(ctx, func(t adminwire.TopicReplicas) error {
		wanted := ids[topicUUID(t.ID)] && !names[t.Name]
		delete(ids, topicUUID(t.ID))
		if !wanted {
			return nil
		}
		return add(t, nil)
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

// metadataErrorCode returns the Kafka code of an error about a topic in Metadata. Clients repeat that request only
// after LEADER_NOT_AVAILABLE, so the errors of a missing leader, a timeout or throttling get this code.
func metadataErrorCode(err error) int16 {
	if code := readErrorCode(err); code != kerr.NotLeaderForPartition.Code {
		return code
	}
	return kerr.LeaderNotAvailable.Code
}

// firstUnlisted is the lowest ID of a replica for which there is no gateway. No broker of a response has such an ID.
const firstUnlisted = 1001

// describe builds a partition's entry in a Metadata response. Clients must connect only to gateways, so the leader and
// the replicas are given as IDs of gateways, not of the nodes that store the partition. The numbers of replicas,
// in-sync replicas and offline ones are true, with made-up IDs if there are too few gateways.
//
// The leader is the gateway in the process of the real leader if there is one, and otherwise chosen by a hash. It comes
// first in the list, where tools expect the preferred leader.
func (up nodes) describe(topic string, partition int32, count adminwire.ReplicaCount, routes *adminwire.Routes) kmsg.MetadataResponseTopicPartition {
	leader, found := up.inLeader(routes, partition)
	if !found {
		leader = up.choose(topic, partition)
	}
	ids, first := make([]int32, max(count.Replicas, count.Up, count.InSync)), slices.Index(up, leader)
	for i := range ids {
		if i < len(up) {
			ids[i] = up[(first+i)%len(up)].id
		} else {
			ids[i] = int32(firstUnlisted + i - len(up))
		}
	}
	p := kmsg.MetadataResponseTopicPartition{Partition: partition, Leader: leader.id, LeaderEpoch: -1,
		Replicas: ids, ISR: ids[:count.InSync], OfflineReplicas: ids[count.Up:]}
	if count.InSync == 0 { // clients then publish to the other partitions, and do not wait for this one
		p.ErrorCode, p.Leader = kerr.LeaderNotAvailable.Code, -1
	}
	return p
}

const (
	pageMemory = 4 * protocol.MaxControlFrame // bytes of a full page of topics from the broker, with its decoded form
	firstPage  = 8                            // topics; they need no reservation, so that a small response never waits
)

// describeAll calls visit for the topics that the user may describe. It first asks for a small page, which needs no
// reservation of memory, and reserves some only if there are more topics.
func (c *conn) describeAll(ctx context.Context, visit func(adminwire.TopicReplicas) error) error {
	var after string
	page := func(limit uint32) (more bool, err error) {
		var reply adminwire.ReplicaPage
		if err := c.broker.ask(ctx, protocol.OpTopicReplicas, 0, "", &protocol.TopicList{After: after, Limit: limit}, &reply); err != nil {
			return false, err
		}
		for _, t := range reply.Topics {
			after = t.Name
			// The gateway's own topic is not listed, because the patterns of many clients would match it.
			if t.Name == kafkawire.ConfigTopic {
				continue
			}
			if err := visit(t); err != nil {
				return false, err
			}
		}
		return reply.More && len(reply.Topics) > 0, nil
	}
	if more, err := page(firstPage); !more {
		return err
	}
	if err := c.request.reserve(ctx, pageMemory); err != nil {
		return err
	}
	defer c.request.unreserve(pageMemory)
	for {
		if more, err := page(protocol.MaxListItems); !more {
			return err
		}
	}
}

// topicID returns the ID of a topic. It needs any of the rights read, write and describe.
func (b *broker) topicID(ctx context.Context, name string) (uint64, error) {
	var info protocol.TopicInfo
	err := b.ask(ctx, protocol.OpTopicDescribe, protocol.DescribeIdentity, name, nil, &info)
	return info.ID, err
}

// lookUp returns a topic's ID and the replica counts of its partitions. With create, a missing topic is created first
// if the broker allows that. Any of the rights read, write and describe is enough, and no partition needs a leader. The
// result has the name even after an error, for the response.
func (c *conn) lookUp(ctx context.Context, name string, create bool) (t adminwire.TopicReplicas, err error) {
	if err = checkTopic(name); err == nil {
		t, err = c.broker.describeOne(ctx, name)
	}
	if create && errors.Is(err, protocol.UnknownTopic) {
		if _, err = c.broker.Probe(ctx, name, true); err == nil {
			t, err = c.broker.describeOne(ctx, name)
		}
	}
	t.Name = name
	return t, err
}

// describeOne returns a topic's ID and the replica counts of its partitions.
func (b *broker) describeOne(ctx context.Context, name string) (t adminwire.TopicReplicas, err error) {
	var page adminwire.ReplicaPage
	if err := b.ask(ctx, protocol.OpTopicReplicas, 0, name, &protocol.TopicList{}, &page); err != nil {
		return t, err
	}
	if len(page.Topics) != 1 || len(page.Topics[0].Partitions) == 0 { // it is being deleted
		return t, protocol.UnknownTopic
	}
	return page.Topics[0], nil
}
