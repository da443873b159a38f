package oracle

import (
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// The types of acknowledgement.
const (
	accept int8 = 1 + iota
	release
	reject
	renew
)

var shareDeliveryScenarios = []scenario{
	{name: "share delivery: outcomes and the delivery limit", run: func(s *side) {
		k := s.jobs("a", "b", "c")
		s.note(k.take(3), k.settle(ack(0, 2, accept, reject, release)))
		for range 4 {
			s.note(k.take(3), k.settle(ack(2, 2, release)))
		}
		s.publish("d")
		s.note(k.take(3), k.settle(ack(3, 3, renew)), k.send(k.request(3, ack(3, 3, accept))))
	}},
	{name: "share delivery: smaller sets near the delivery limit", run: func(s *side) {
		k := s.jobs("a", "b", "c", "d")
		for _, last := range []int64{3, 3, 3, 1} {
			s.note(k.take(9), k.settle(ack(0, last, release)))
		}
		s.note(k.take(9), k.settle(ack(0, 0, release)))
		s.note(k.take(9), k.settle(ack(1, 1, accept)))
	}},
	{name: "share delivery: two members", run: func(s *side) {
		first := s.jobs("a", "b", "c", "d")
		second := s.taker("B")
		s.note(first.take(2), second.take(2))
		s.note(second.settle(ack(0, 0, accept)), first.settle(ack(1, 2, accept)))
		s.note(second.settle(ack(3, 3, accept)), second.settle(ack(3, 3, accept)))
		first.epoch = -1
		s.note(first.settle(ack(0, 0, accept)), second.take(2))
	}},
	{name: "share delivery: a connection ends", run: func(s *side) {
		k := s.jobs("a")
		s.note(k.take(1))
		// Kafka unloads a group without sessions, and could load it again before the delivery count is stored.
		second := s.taker("B")
		s.note(second.send(second.request(1)))
		k.conn.Close()
		s.note(second.take(1))
		k.reconnect()
		s.note(k.settle(ack(0, 0, accept)))
	}},
	{name: "share delivery: session epochs", run: func(s *side) {
		k := s.jobs("a")
		for _, epoch := range []int32{0, 1, -1} {
			k.epoch = epoch
			s.note(k.settle(ack(0, 0, accept)))
			k.epoch = epoch
			s.note(k.send(k.request(1, ack(0, 0, accept))))
		}
		s.note(k.take(1))
		k.epoch += 5
		s.note(k.send(k.request(1)), k.settle(ack(0, 0, accept)))
		k.epoch = 0
		s.note(k.send(k.request(1)), k.settle(ack(0, 0, accept)))
	}},
	{name: "share delivery: invalid requests", run: func(s *side) {
		k := s.jobs("a", "b", "c")
		s.note(k.take(3))
		for _, bad := range []acknowledgement{ack(2, 1, accept), ack(1, 1), ack(1, 1, accept, accept), ack(1, 1, 9)} {
			s.note(k.settle(bad))
		}
		s.note(k.settle(ack(1, 2, accept), ack(0, 0, accept)), k.send(k.request(1, ack(0, 0, renew))))
		for _, change := range []func(*kmsg.ShareFetchRequest){
			func(q *kmsg.ShareFetchRequest) { q.Topics[0].Partitions[0].Partition = 7 },
			func(q *kmsg.ShareFetchRequest) { q.IsRenewAck = true },
			func(q *kmsg.ShareFetchRequest) { q.MemberID = new("") },
			func(q *kmsg.ShareFetchRequest) { q.GroupID = nil },
		} {
			k.epoch = 0
			q := k.request(1)
			change(q)
			s.note(k.send(q))
		}
	}},
	{
		name: "share delivery: unknown topic ID",
		run: func(s *side) {
			k := s.jobs("a")
			k.take(1)
			k.epoch = 0
			q := k.request(1)
			q.Topics[0].TopicID[15] ^= 0xFF
			s.note(k.send(q))
		},
		row: "a share consumer's fetch of an unknown topic ID", kafka: "[request=UNKNOWN_SERVER_ERROR]", gateway: "[fetch=UNKNOWN_TOPIC_ID]",
	},
	{
		name: "share delivery: offsets outside the records in flight",
		run: func(s *side) {
			k := s.jobs("a", "b")
			k.take(2)
			s.must(k.settle(ack(0, 0, accept)))
			s.note(k.settle(ack(0, 0, accept)), k.settle(ack(9, 9, accept)))
		},
		row: "a share consumer's acknowledgement", kafka: "ok INVALID_REQUEST", gateway: "INVALID_RECORD_STATE INVALID_RECORD_STATE",
	},
	{
		name: "share delivery: batch_optimized",
		run: func(s *side) {
			k := s.jobs("a", "b", "c")
			k.mode = 0
			s.note(k.take(2))
		},
		row: "`share.acquire.mode=batch_optimized`", kafka: "[0#1 1#1 2#1]", gateway: "[0#1 1#1]",
	},
}

type acknowledgement = kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch

func ack(first, last int64, types ...int8) acknowledgement {
	return acknowledgement{FirstOffset: first, LastOffset: last, AcknowledgeTypes: types}
}

// taker is a member of a share group with its own connection, and its share session on partition 0.
type taker struct {
	*side
	id      string
	topicID [16]byte
	epoch   int32
	mode    int8
}

// jobs creates the topic with one batch, and returns the first member of a group that starts before it.
func (s *side) jobs(values ...string) *taker {
	// Kafka applies changes in the background, in order. So it has the config by the time that it assigns the topic.
	s.must(s.setGroupConfig("share.auto.offset.reset", "earliest"))
	s.create(1)
	s.publish(values...)
	return s.taker("A")
}

// taker joins the group, and waits for its assignment.
func (s *side) taker(letter string) *taker {
	k := &taker{side: s.other(), id: strings.Repeat(letter, 21) + "Q", topicID: s.metadata(false).TopicID, mode: 1}
	q := &kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: s.group, MemberID: k.id, SubscribedTopicNames: []string{s.topic}}
	system.Await(s.t, "an assignment", func() bool {
		r := s.ask(q).(*kmsg.ShareGroupHeartbeatResponse)
		q.MemberEpoch = r.MemberEpoch
		return r.Assignment != nil && len(r.Assignment.TopicPartitions) > 0
	})
	return k
}

func (k *taker) request(n int32, acks ...acknowledgement) *kmsg.ShareFetchRequest {
	k.epoch++
	return &kmsg.ShareFetchRequest{Version: 2, GroupID: &k.group, MemberID: &k.id, ShareSessionEpoch: k.epoch - 1,
		MaxWaitMillis: 100, MinBytes: 1, MaxBytes: 1 << 20, MaxRecords: n, BatchSize: n, ShareAcquireMode: k.mode,
		Topics: []kmsg.ShareFetchRequestTopic{{TopicID: k.topicID, Partitions: []kmsg.ShareFetchRequestTopicPartition{{AcknowledgementBatches: acks}}}}}
}

// send returns the errors of a ShareFetch, and the acquired offsets with their delivery counts.
func (k *taker) send(q *kmsg.ShareFetchRequest) (seen []string) {
	addError := func(of string, c int16) {
		if c != 0 {
			seen = append(seen, of+"="+code(c).String())
		}
	}
	r := k.ask(q).(*kmsg.ShareFetchResponse)
	addError("request", r.ErrorCode)
	for _, t := range r.Topics {
		for _, p := range t.Partitions {
			addError("fetch", p.ErrorCode)
			addError("acknowledgement", p.AcknowledgeErrorCode)
			for _, a := range p.AcquiredRecords {
				for offset := a.FirstOffset; offset <= a.LastOffset; offset++ {
					seen = append(seen, fmt.Sprint(offset, "#", a.DeliveryCount))
				}
			}
		}
	}
	return seen
}

// take fetches until it gets records.
func (k *taker) take(n int32) (seen []string) {
	system.Await(k.t, "records", func() bool {
		seen = k.send(k.request(n))
		return len(seen) > 0 && strings.Contains(seen[0], "#")
	})
	return seen
}

func (k *taker) settle(acks ...acknowledgement) code {
	q := &kmsg.ShareAcknowledgeRequest{Version: 2, GroupID: &k.group, MemberID: &k.id, ShareSessionEpoch: k.epoch}
	k.epoch++
	var p kmsg.ShareAcknowledgeRequestTopicPartition
	for _, b := range acks {
		q.IsRenewAck = q.IsRenewAck || slices.Contains(b.AcknowledgeTypes, renew)
		p.AcknowledgementBatches = append(p.AcknowledgementBatches, kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch(b))
	}
	q.Topics = []kmsg.ShareAcknowledgeRequestTopic{{TopicID: k.topicID, Partitions: []kmsg.ShareAcknowledgeRequestTopicPartition{p}}}
	r := k.ask(q).(*kmsg.ShareAcknowledgeResponse)
	if r.ErrorCode != 0 {
		return code(r.ErrorCode)
	}
	return code(r.Topics[0].Partitions[0].ErrorCode)
}
