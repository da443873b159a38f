package oracle

import (
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// dialect is one of Kafka's two transaction protocols.
type dialect struct {
	name                  string
	produce, offsets, end int16 // the versions of the requests
}

var (
	explicit = dialect{"before KIP-890", 11, 4, 4}
	implicit = dialect{"with KIP-890", 12, 5, 5}
)

const readCommitted = 1

func transactionScenarios() []scenario {
	return slices.Concat(inDialect(explicit), inDialect(implicit), otherTransactionScenarios)
}

func inDialect(d dialect) []scenario {
	list := []scenario{
		{name: "open, aborted and committed transactions", run: func(s *side) {
			s.create(1)
			s.publish("before")
			p := s.transactor(d)
			s.note(p.epoch, p.write("aborted"))
			s.publish("behind")
			s.note(s.values(0), s.values(readCommitted), s.stableOffset(), s.listOffset(0, latest).Offset)
			s.note(p.finish(false), p.epoch, p.write("committed"), p.finish(true), p.epoch)
			s.awaitOutcomes()
			s.note(s.values(0), s.values(readCommitted))
		}},
		{name: "a replaced transactional producer", run: func(s *side) {
			s.create(1)
			zombie := s.transactor(d)
			s.must(zombie.write("zombie"))
			s.transactor(d)
			s.awaitOutcomes()
			s.note(zombie.send("late"), zombie.add(0), zombie.addOffsets(), zombie.finish(true), zombie.init(time.Minute))
			s.note(s.values(readCommitted))
		}},
		{name: "repeated and contradicting ends of a transaction", run: func(s *side) {
			s.create(1)
			p := s.transactor(d)
			s.note(p.finish(true), p.write("a"))
			repeat, other, late := *p, *p, *p
			s.note(p.finish(true))
			s.awaitOutcomes()
			s.note(repeat.finish(true), repeat.epoch, other.finish(false), late.send("late"), s.values(0))
		}},
		{name: "offsets in a transaction", run: func(s *side) {
			s.create(1)
			s.publish("a", "b")
			p := s.transactor(d)
			for _, commit := range []bool{false, true} {
				s.note(p.hold("", -1, 0, 1), s.committed(0), s.stableCode(), p.finish(commit))
				system.Await(s.t, "the outcome", func() bool { return s.stableCode() == 0 })
				s.note(s.committed(0))
			}
		}},
		{name: "an offset beyond the end in a transaction", run: func(s *side) {
			s.create(1)
			p := s.transactor(d)
			for _, commit := range []bool{false, true} {
				s.note(p.hold("", -1, 0, 5), s.committed(0), s.stableCode(), p.finish(commit))
				system.Await(s.t, "the outcome", func() bool { return s.stableCode() == 0 })
				s.note(s.committed(0))
			}
		}},
	}
	for i := range list {
		list[i].name += " " + d.name
	}
	return list
}

var otherTransactionScenarios = []scenario{
	{name: "invalid requests of a transactional producer", run: func(s *side) {
		s.create(1)
		p := s.transactor(explicit)
		s.note(p.init(0), p.send("not added"), p.add(0, 1))
		p.id += "-unknown"
		s.note(p.add(0), p.finish(true), s.describeTransaction(p.id))
	}},
	{name: "a transaction that times out", run: func(s *side) {
		s.create(1)
		p := s.transactor(explicit)
		s.must(p.init(time.Second))
		s.must(p.add(0)[0])
		system.Await(s.t, "the timeout", func() bool { return s.describeTransaction(p.id) == "CompleteAbort 1000 []" })
		s.note(p.add(0), p.finish(true), p.init(time.Minute), p.write("a"), p.finish(true))
	}},
	{name: "members that add offsets to a transaction", run: func(s *side) {
		s.create(1)
		p := s.transactor(implicit)
		for _, assignor := range []string{"range", "own"} {
			s.group += assignor
			m := s.member(assignor, s.topic).settle(1)
			s.note(p.hold(m.id, m.generation, 0, 0), p.hold(m.id, m.generation+2, 0, 0), p.hold("", -1, 0, 0))
			s.note(m.leave(), p.hold(m.id, m.generation, 0, 0))
		}
		s.group += "consumer"
		m := s.consumer("one").await(1)
		s.note(p.hold(m.id, m.epoch, 0, 0), p.hold(m.id, m.epoch+2, 0, 0), p.hold("stranger", m.epoch, 0, 0))
	}},
	{name: "listing and describing transactions", run: func(s *side) {
		s.create(2)
		s.publish("a")
		p := s.transactor(explicit)
		s.note(s.describeTransaction(p.id), p.listed())
		s.note(p.write("b", "c"), s.describeTransaction(p.id), p.listed(), p.listed("Empty", "unknown"), p.described())
		s.note(p.finish(true))
		system.Await(s.t, "the commit", func() bool { return s.describeTransaction(p.id) == "CompleteCommit 60000 []" })
		s.awaitOutcomes()
		s.note(p.listed("CompleteCommit"), p.described())
	}},
	{
		name: "offsets after a transaction",
		run: func(s *side) {
			s.create(1)
			p := s.transactor(implicit)
			s.must(p.write("a"))
			s.must(p.finish(true))
			s.awaitOutcomes()
			s.note(s.produce(batchOf("b")))
		},
		row: "the end of a transaction", kafka: "at 2", gateway: "at 1",
	},
	{
		name: "a long transaction timeout",
		run:  func(s *side) { s.note(s.transactor(implicit).init(time.Hour)) },
		row:  "`transaction.timeout.ms`", kafka: "INVALID_TRANSACTION_TIMEOUT", gateway: "ok",
	},
	{
		name: "an operator aborts a transaction",
		run: func(s *side) {
			s.create(1)
			p := s.transactor(explicit)
			s.must(p.write("a"))
			r := s.ask(&kmsg.WriteTxnMarkersRequest{Version: 1, Markers: []kmsg.WriteTxnMarkersRequestMarker{{ProducerID: p.producer, ProducerEpoch: p.epoch,
				Topics: []kmsg.WriteTxnMarkersRequestMarkerTopic{{Topic: s.topic, Partitions: []int32{0}}}}}})
			s.must(code(r.(*kmsg.WriteTxnMarkersResponse).Markers[0].Topics[0].Partitions[0].ErrorCode))
			s.awaitOutcomes()
			s.note(s.values(readCommitted), p.finish(true))
		},
		row: "`kafka-transactions.sh abort`", kafka: "[] ok", gateway: "[] PRODUCER_FENCED",
	},
	{
		name: "a transaction with the offset of another member",
		run: func(s *side) {
			s.create(1)
			owner := s.consumer("owner").await(1)
			other := s.consumer("other").await(0)
			s.must(owner.beat())
			s.note(s.transactor(implicit).hold(other.id, other.epoch, 0, 0))
		},
		row: "a transaction's offset", kafka: "ok", gateway: "ILLEGAL_GENERATION",
	},
	{
		name: "describing a transaction with offsets",
		run: func(s *side) {
			s.create(1)
			p := s.transactor(explicit)
			s.must(p.hold("", -1, 0, 0))
			s.note(s.describeTransaction(p.id))
		},
		row: "the partitions of a described transaction", kafka: "Ongoing 60000 [__consumer_offsets[0]]", gateway: "Ongoing 60000 [ID[0]]",
	},
}

// transactor is a transactional producer, whose ID is the name of the topic. It writes to partition 0.
type transactor struct {
	*side
	dialect  dialect
	id       string
	producer int64
	epoch    int16
	sequence int32
}

func (s *side) transactor(d dialect) *transactor {
	p := &transactor{side: s, dialect: d, id: s.topic, producer: -1, epoch: -1}
	s.must(s.final(func() int16 { // the first one makes Kafka create its coordinators
		return s.ask(&kmsg.FindCoordinatorRequest{Version: 2, CoordinatorKey: p.id, CoordinatorType: 1}).(*kmsg.FindCoordinatorResponse).ErrorCode
	}))
	s.must(p.init(time.Minute))
	return p
}

// final repeats a request while Kafka loads a coordinator, or still writes the markers of the last transaction.
func (s *side) final(ask func() int16) (c code) {
	passing := []*kerr.Error{kerr.ConcurrentTransactions, kerr.CoordinatorLoadInProgress, kerr.CoordinatorNotAvailable, kerr.NotCoordinator, kerr.NotEnoughReplicas}
	system.Await(s.t, "a final answer", func() bool {
		c = code(ask())
		return !slices.ContainsFunc(passing, c.is)
	})
	return c
}

func (p *transactor) init(timeout time.Duration) code {
	return p.final(func() int16 {
		r := p.ask(&kmsg.InitProducerIDRequest{Version: 5, TransactionalID: &p.id, TransactionTimeoutMillis: int32(timeout.Milliseconds()),
			ProducerID: p.producer, ProducerEpoch: p.epoch}).(*kmsg.InitProducerIDResponse)
		if r.ErrorCode == 0 {
			p.producer, p.epoch, p.sequence = r.ProducerID, r.ProducerEpoch, 0
		}
		return r.ErrorCode
	})
}

// add returns the codes in the order of the partitions, which are numbered from 0.
func (p *transactor) add(partitions ...int32) []code {
	codes := make([]code, len(partitions))
	p.final(func() int16 {
		r := p.ask(&kmsg.AddPartitionsToTxnRequest{Version: 3, TransactionalID: p.id, ProducerID: p.producer, ProducerEpoch: p.epoch,
			Topics: []kmsg.AddPartitionsToTxnRequestTopic{{Topic: p.topic, Partitions: partitions}}})
		for _, result := range r.(*kmsg.AddPartitionsToTxnResponse).Topics[0].Partitions {
			codes[result.Partition] = code(result.ErrorCode)
		}
		return int16(codes[0])
	})
	return codes
}

// send publishes without adding the partition.
func (p *transactor) send(values ...string) code {
	const transactional = 0x10
	return p.sendWith(transactional, values...)
}

func (p *transactor) sendWith(attributes int16, values ...string) code {
	b := batchOf(values...).from(p.producer, p.epoch, p.sequence)
	b.header.Attributes = attributes
	q := &kmsg.ProduceRequest{Version: p.dialect.produce, TransactionID: &p.id, Acks: -1, TimeoutMillis: timeoutMillis,
		Topics: []kmsg.ProduceRequestTopic{{Topic: p.topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: p.encode(b)}}}}}
	result := p.final(func() int16 { return p.ask(q).(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorCode })
	if result == 0 {
		p.sequence += int32(len(values))
	}
	return result
}

func (p *transactor) write(values ...string) code {
	if p.dialect == explicit {
		p.must(p.add(0)[0])
	}
	return p.send(values...)
}

func (p *transactor) addOffsets() code {
	q := &kmsg.AddOffsetsToTxnRequest{Version: 4, TransactionalID: p.id, ProducerID: p.producer, ProducerEpoch: p.epoch, Group: p.group}
	return p.final(func() int16 { return p.ask(q).(*kmsg.AddOffsetsToTxnResponse).ErrorCode })
}

// hold adds an offset of the group to the transaction.
func (p *transactor) hold(member string, generation, partition int32, offset int64) code {
	if p.dialect == explicit {
		p.must(p.addOffsets())
	}
	return p.sendOffset(member, generation, partition, offset)
}

// sendOffset is hold without adding the group.
func (p *transactor) sendOffset(member string, generation, partition int32, offset int64) code {
	q := &kmsg.TxnOffsetCommitRequest{Version: p.dialect.offsets, TransactionalID: p.id, ProducerID: p.producer, ProducerEpoch: p.epoch,
		Group: p.group, MemberID: member, Generation: generation, Topics: []kmsg.TxnOffsetCommitRequestTopic{{Topic: p.topic,
			Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Partition: partition, Offset: offset, LeaderEpoch: -1, Metadata: new("text")}}}}}
	return p.final(func() int16 { return p.ask(q).(*kmsg.TxnOffsetCommitResponse).Topics[0].Partitions[0].ErrorCode })
}

func (p *transactor) finish(commit bool) code {
	return p.final(func() int16 {
		q := &kmsg.EndTxnRequest{Version: p.dialect.end, TransactionalID: p.id, ProducerID: p.producer, ProducerEpoch: p.epoch, Commit: commit}
		r := p.ask(q).(*kmsg.EndTxnResponse)
		if r.ErrorCode == 0 && p.dialect == implicit {
			p.producer, p.epoch, p.sequence = r.ProducerID, r.ProducerEpoch, 0
		}
		return r.ErrorCode
	})
}

// listed returns what ListTransactions says about the producer.
func (p *transactor) listed(states ...string) string {
	q := &kmsg.ListTransactionsRequest{Version: 1, StateFilters: states, ProducerIDFilters: []int64{p.producer}, DurationFilterMillis: -1}
	r := p.ask(q).(*kmsg.ListTransactionsResponse)
	p.must(code(r.ErrorCode))
	found := r.UnknownStateFilters
	for _, t := range r.TransactionStates {
		found = append(found, t.TransactionalID, t.TransactionState)
	}
	return fmt.Sprint(found)
}

// described returns what DescribeProducers says about the producer.
func (p *transactor) described() string {
	q := &kmsg.DescribeProducersRequest{Topics: []kmsg.DescribeProducersRequestTopic{{Topic: p.topic, Partitions: []int32{0}}}}
	r := p.ask(q).(*kmsg.DescribeProducersResponse).Topics[0].Partitions[0]
	p.must(code(r.ErrorCode))
	for _, active := range r.ActiveProducers {
		if active.ProducerID == p.producer {
			return fmt.Sprintf("epoch %d, sequence %d, from %d", active.ProducerEpoch, active.LastSequence, active.CurrentTxnStartOffset)
		}
	}
	return "unknown"
}

func (s *side) describeTransaction(id string) string {
	r := s.ask(&kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{id}}).(*kmsg.DescribeTransactionsResponse).TransactionStates[0]
	if r.ErrorCode != 0 {
		return code(r.ErrorCode).String()
	}
	var topics []string
	for _, t := range r.Topics {
		topics = append(topics, fmt.Sprintf("%s%v", t.Topic, t.Partitions))
	}
	return fmt.Sprintf("%s %d %v", r.State, r.TimeoutMillis, topics)
}

func (s *side) stableOffset() int64 {
	r := s.ask(&kmsg.ListOffsetsRequest{Version: 7, ReplicaID: -1, IsolationLevel: readCommitted, Topics: []kmsg.ListOffsetsRequestTopic{{Topic: s.topic,
		Partitions: []kmsg.ListOffsetsRequestTopicPartition{{CurrentLeaderEpoch: -1, Timestamp: latest}}}}})
	return r.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].Offset
}

// awaitOutcomes waits until partition 0 has no open transaction. Both servers tell it after they have answered EndTxn.
func (s *side) awaitOutcomes() {
	system.Await(s.t, "the stable offset", func() bool { return s.stableOffset() == s.listOffset(0, latest).Offset })
}

// stableCode returns the code of an OffsetFetch that requires a stable offset.
func (s *side) stableCode() code {
	q := &kmsg.OffsetFetchRequest{Version: 7, Group: s.group, RequireStable: true, Topics: []kmsg.OffsetFetchRequestTopic{{Topic: s.topic, Partitions: []int32{0}}}}
	return code(s.ask(q).(*kmsg.OffsetFetchResponse).Topics[0].Partitions[0].ErrorCode)
}

// values returns what a consumer with an isolation level gets from partition 0, which must have a record to fetch.
func (s *side) values(level int8) (values []string) {
	options := kgo.ProcessFetchPartitionOpts{IsolationLevel: kgo.ReadUncommitted()}
	end := s.listOffset(0, latest).Offset
	if level == readCommitted {
		options.IsolationLevel, end = kgo.ReadCommitted(), s.stableOffset()
	}
	system.Await(s.t, "the records", func() bool {
		q := s.fetchRequest(options.Offset)
		q.IsolationLevel = level
		var got kgo.FetchPartition
		got, options.Offset = kgo.ProcessFetchPartition(options, &s.ask(q).(*kmsg.FetchResponse).Topics[0].Partitions[0], kgo.DefaultDecompressor(), nil)
		for _, r := range got.Records {
			values = append(values, string(r.Value))
		}
		return options.Offset >= end
	})
	return values
}
