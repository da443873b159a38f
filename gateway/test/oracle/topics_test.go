package oracle

import (
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

var topicScenarios = []scenario{
	{name: "leading underscores", run: func(s *side) {
		for _, prefix := range []string{"_schemas.", "__debezium-heartbeat."} {
			s.topic = prefix + s.group
			s.create(1)
			s.publish("a")
			s.note(s.fetch(0), s.commit(0, 1), s.committed(0), "internal", s.metadata(false).IsInternal)
		}
	}},
	{name: "invalid names", run: func(s *side) {
		for _, name := range []string{"", ".", "..", "a b", "a/b", "é", strings.Repeat("n", 250)} {
			s.note(s.createTopics(newTopic(name, 1)))
		}
	}},
	{name: "invalid and repeated creations", run: func(s *side) {
		s.note(s.createTopics(newTopic(s.topic, 0)), s.createWithReplicas(0))
		s.create(2)
		s.note(s.createTopics(newTopic(s.topic, 2)), s.grow(1), s.grow(2), s.grow(3))
	}},
	{name: "a missing topic", run: func(s *side) {
		s.note(code(s.metadata(false).ErrorCode), s.grow(2), s.deleteTopic(), s.produce(batchOf("a")), s.fetch(0), s.commit(0, 0))
	}},
	{name: "a name twice in CreateTopics", run: func(s *side) {
		s.note(s.createTopics(newTopic(s.topic, 1), newTopic(s.topic, 2)))
		s.note(s.createTopics(newTopic(s.topic, 1)))
	}},
	{
		name: "a dot beside an underscore",
		run: func(s *side) {
			s.note(s.createTopics(newTopic(s.topic+".b", 1)), s.createTopics(newTopic(s.topic+"_b", 1)))
		},
		row: "topics whose names differ only", kafka: "[ok] [INVALID_TOPIC_EXCEPTION]", gateway: "[ok] [ok]",
	},
	{
		name: "Metadata that creates a topic",
		run: func(s *side) {
			topic := s.metadata(true)
			s.note(code(topic.ErrorCode), len(topic.Partitions))
		},
		row: "a Metadata request that creates", kafka: "UNKNOWN_TOPIC_OR_PARTITION 0", gateway: "ok 1",
	},
	{name: "deleting a topic by ID", run: func(s *side) {
		s.create(1)
		if !s.offers(kmsg.DeleteTopics, 6) {
			return
		}
		q := &kmsg.DeleteTopicsRequest{Version: 6, TimeoutMillis: timeoutMillis,
			Topics: []kmsg.DeleteTopicsRequestTopic{{TopicID: s.metadata(false).TopicID}}}
		s.note(code(s.ask(q).(*kmsg.DeleteTopicsResponse).Topics[0].ErrorCode))
		s.awaitDeletion()
		s.create(1)
		s.note("the old ID:", code(s.ask(q).(*kmsg.DeleteTopicsResponse).Topics[0].ErrorCode))
	}},
	{
		name: "the topic of offsets",
		run: func(s *side) {
			s.topic = "__consumer_offsets"
			s.note("exists:", s.metadata(false).ErrorCode == 0)
		},
		row: "`__consumer_offsets`", kafka: "exists: true", gateway: "exists: false",
	},
	{
		name: "the cluster ID",
		run: func(s *side) {
			id := s.ask(&kmsg.DescribeClusterRequest{}).(*kmsg.DescribeClusterResponse).ClusterID
			s.note("generated:", id != "millrace")
		},
		row: "the cluster ID", kafka: "generated: true", gateway: "generated: false",
	},
	{
		name: "more replicas than brokers",
		run:  func(s *side) { s.note(s.createWithReplicas(3)) },
		row:  "more replicas than brokers", kafka: "[INVALID_REPLICATION_FACTOR]", gateway: "[ok]",
	},
	{
		name: "a replica assignment",
		run: func(s *side) {
			broker := s.ask(&kmsg.DescribeClusterRequest{}).(*kmsg.DescribeClusterResponse).Brokers[0].NodeID
			topic := newTopic(s.topic, -1)
			topic.ReplicaAssignment = []kmsg.CreateTopicsRequestTopicReplicaAssignment{{Replicas: []int32{broker}}}
			s.note(s.createTopics(topic))
		},
		row: "replica assignments", kafka: "[ok]", gateway: "[INVALID_REPLICA_ASSIGNMENT]",
	},
}

func newTopic(name string, partitions int32, configs ...string) kmsg.CreateTopicsRequestTopic {
	topic := kmsg.CreateTopicsRequestTopic{Topic: name, NumPartitions: partitions, ReplicationFactor: -1}
	for name, value := range configMap(configs...) {
		topic.Configs = append(topic.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: name, Value: value})
	}
	return topic
}

func (s *side) createTopics(topics ...kmsg.CreateTopicsRequestTopic) (codes []code) {
	q := &kmsg.CreateTopicsRequest{Version: 7, TimeoutMillis: timeoutMillis, Topics: topics}
	for _, topic := range s.ask(q).(*kmsg.CreateTopicsResponse).Topics {
		codes = append(codes, code(topic.ErrorCode))
	}
	return codes
}

func (s *side) createWithReplicas(replicas int16) []code {
	topic := newTopic(s.topic, 1)
	topic.ReplicationFactor = replicas
	return s.createTopics(topic)
}

// create makes the scenario's topic, and waits until it can be used.
func (s *side) create(partitions int32, configs ...string) {
	s.t.Helper()
	s.must(s.createTopics(newTopic(s.topic, partitions, configs...))[0])
	s.awaitPartitions(partitions)
}

// Kafka's controller answers before its broker has applied a change.
func (s *side) awaitPartitions(n int32) {
	for partition := range n {
		system.Await(s.t, "a leader", func() bool { return s.listOffset(partition, latest).ErrorCode == 0 })
	}
}

func (s *side) awaitDeletion() {
	system.Await(s.t, "the deletion", func() bool { return s.metadata(false).ErrorCode != 0 && s.listOffset(0, latest).ErrorCode != 0 })
}

func (s *side) metadata(create bool) kmsg.MetadataResponseTopic {
	q := &kmsg.MetadataRequest{Version: 12, AllowAutoTopicCreation: create, Topics: []kmsg.MetadataRequestTopic{{Topic: &s.topic}}}
	return s.ask(q).(*kmsg.MetadataResponse).Topics[0]
}

func (s *side) grow(partitions int32) code {
	q := &kmsg.CreatePartitionsRequest{Version: 3, TimeoutMillis: timeoutMillis,
		Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: s.topic, Count: partitions}}}
	return code(s.ask(q).(*kmsg.CreatePartitionsResponse).Topics[0].ErrorCode)
}

func (s *side) deleteTopic() code {
	q := &kmsg.DeleteTopicsRequest{Version: 5, TimeoutMillis: timeoutMillis, TopicNames: []string{s.topic}}
	r := s.ask(q).(*kmsg.DeleteTopicsResponse)
	s.awaitDeletion()
	return code(r.Topics[0].ErrorCode)
}
