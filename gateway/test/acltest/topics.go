package acltest

import (
	"hash/crc32"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func (s *session) useTopic() {
	const earliest = -2
	s.useConfig(kmsg.ConfigResourceTypeTopic, "cleanup.policy", "delete")
	s.call(&kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &s.name}}, IncludeTopicAuthorizedOperations: true})
	s.call(s.fetch())
	s.call(&kmsg.ListOffsetsRequest{ReplicaID: -1, TimeoutMillis: timeoutMillis, Topics: []kmsg.ListOffsetsRequestTopic{
		{Topic: s.name, Partitions: []kmsg.ListOffsetsRequestTopicPartition{{CurrentLeaderEpoch: -1, Timestamp: earliest}}}}})
	s.call(s.produce(nil))
	s.call(&kmsg.DescribeProducersRequest{Topics: []kmsg.DescribeProducersRequestTopic{{Topic: s.name, Partitions: []int32{0}}}})
	s.call(createTopic(s.name, false)) // as Connect and Streams do at each start
	s.callAs("CreateNewTopic", createTopic(s.name+"-new", true))
	s.call(&kmsg.CreatePartitionsRequest{ValidateOnly: true, TimeoutMillis: timeoutMillis, Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: s.name, Count: 2}}})
	s.call(&kmsg.DeleteRecordsRequest{TimeoutMillis: timeoutMillis, Topics: []kmsg.DeleteRecordsRequestTopic{
		{Topic: s.name, Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{}}}}})
}

func createTopic(name string, validateOnly bool) kmsg.Request {
	return &kmsg.CreateTopicsRequest{ValidateOnly: validateOnly, TimeoutMillis: timeoutMillis,
		Topics: []kmsg.CreateTopicsRequestTopic{{Topic: name, NumPartitions: 1, ReplicationFactor: 1}}}
}

func (s *session) fetch() kmsg.Request {
	q, partition := kmsg.NewPtrFetchRequest(), kmsg.NewFetchRequestTopicPartition()
	q.MaxWaitMillis, q.MinBytes, partition.PartitionMaxBytes = 500, 1, 1<<10
	q.Topics = []kmsg.FetchRequestTopic{{Topic: s.name, TopicID: s.id, Partitions: []kmsg.FetchRequestTopicPartition{partition}}}
	return q
}

// produce has one empty record, which is transactional if it has a producer.
func (s *session) produce(producer *kmsg.InitProducerIDResponse) kmsg.Request {
	const afterLength, afterCRC, transactional = 12, 21, 0x10
	q := &kmsg.ProduceRequest{Acks: -1, TimeoutMillis: timeoutMillis}
	now := time.Now().UnixMilli()
	b := kmsg.RecordBatch{Magic: 2, FirstTimestamp: now, MaxTimestamp: now, ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1,
		NumRecords: 1, Records: (&kmsg.Record{Length: 6}).AppendTo(nil)}
	if producer != nil {
		q.TransactionID, b.Attributes = &s.name, transactional
		b.ProducerID, b.ProducerEpoch, b.FirstSequence = producer.ProducerID, producer.ProducerEpoch, 0
	}
	encoded := b.AppendTo(nil)
	b.Length = int32(len(encoded) - afterLength)
	b.CRC = int32(crc32.Checksum(encoded[afterCRC:], crc32.MakeTable(crc32.Castagnoli)))
	q.Topics = []kmsg.ProduceRequestTopic{{Topic: s.name, TopicID: s.id, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: b.AppendTo(nil)}}}}
	return q
}

func (s *session) initProducer() kmsg.Request {
	return &kmsg.InitProducerIDRequest{TransactionalID: &s.name, TransactionTimeoutMillis: timeoutMillis, ProducerID: -1, ProducerEpoch: -1}
}

// useTransaction continues with the admin's producer, so that each request is judged even if the first is refused.
func (s *session) useTransaction() {
	s.call(s.findCoordinator(transactionCoordinator))
	s.call(s.initProducer())
	p := s.asAdmin().send(s.initProducer()).(*kmsg.InitProducerIDResponse)
	s.call(s.produce(p))
	s.call(&kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{s.name}})
	s.call(&kmsg.TxnOffsetCommitRequest{TransactionalID: s.name, Group: s.name, ProducerID: p.ProducerID, ProducerEpoch: p.ProducerEpoch, Generation: -1,
		Topics: []kmsg.TxnOffsetCommitRequestTopic{{Topic: s.name, TopicID: s.id, Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{LeaderEpoch: -1}}}}})
	s.call(&kmsg.EndTxnRequest{TransactionalID: s.name, ProducerID: p.ProducerID, ProducerEpoch: p.ProducerEpoch})
	s.asAdmin().must(s.initProducer()) // it waits for the abort
}
