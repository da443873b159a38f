package oracle

import (
	"fmt"
	"strings"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// The special timestamps of ListOffsets.
const (
	latest        = -1
	earliest      = -2
	maxTimestamp  = -3
	earliestLocal = -4
)

var fetchScenarios = []scenario{
	{name: "a deleted topic", run: func(s *side) {
		s.fallBehind()
		s.must(s.other().deleteTopic())
		s.note(s.fetch(1))
	}},
	{name: "a topic that is created again", run: func(s *side) {
		s.fallBehind()
		admin := s.other()
		s.must(admin.deleteTopic())
		admin.create(1)
		admin.publish("new0", "new1", "new2", "new3")
		s.note(s.fetch(1))
	}},
	{name: "a Fetch by topic ID", run: func(s *side) {
		s.fallBehind()
		old := s.metadata(false).TopicID
		s.note(s.fetchByID(old, 0, 1), s.fetchByID(old, 0, 9), s.fetchByID(old, 7, 0))
		s.note(s.fetchByID([16]byte{}, 0, 0), s.fetchByID([16]byte{1}, 0, 0))
		s.must(s.other().deleteTopic())
		s.note("deleted:", s.fetchByID(old, 0, 1))
		s.create(1)
		s.publish("new0", "new1")
		s.note("created again:", s.fetchByID(old, 0, 1), s.fetchByID(old, 0, 9), s.fetchByID(s.metadata(false).TopicID, 0, 1))
	}},
	{name: "the high watermark of a reader that is behind", run: func(s *side) {
		s.fallBehind()
		producer := s.other()
		for range 24 { // more than the gateway reads ahead
			producer.publish(strings.Repeat("v", 900_000))
		}
		for offset := int64(1); offset < 10; {
			producer.publish("a")
			f := s.fetch(offset)
			require.NotEmpty(s.t, f.records)
			require.Equal(s.t, producer.listOffset(0, latest).Offset, f.HighWatermark)
			offset += int64(len(f.records))
		}
		s.note("current")
	}},
	{name: "a Fetch without a wait has what was acknowledged", run: func(s *side) {
		s.create(1)
		producer, missed := s.other(), 0
		for offset := range int64(200) {
			producer.publish("a")
			q := s.fetchRequest(offset)
			q.MaxWaitMillis = 0
			if len(s.fetchWith(q).records) == 0 {
				missed++
			}
		}
		s.note("missed", missed)
	}},
	{name: "a full Fetch with any session ID", run: func(s *side) {
		s.create(1)
		s.publish("a")
		q := s.fetchRequest(0)
		for _, q.SessionID = range []int32{-1, 7} {
			s.note(s.fetchWith(q))
		}
		q.SessionEpoch = 1
		s.note(s.fetchWith(q))
	}},
	// Java sends one when it closes. If each waited, the last would miss the connection's deadline.
	{name: "a Fetch without partitions does not wait", run: func(s *side) {
		q := s.fetchRequest(0)
		q.Topics = nil
		for range 20 {
			s.write(q)
		}
		for range 20 {
			s.must(code(s.read(q).(*kmsg.FetchResponse).ErrorCode))
		}
		s.note("answered")
	}},
	{name: "deleted records and offsets out of range", run: func(s *side) {
		s.fallBehind()
		s.note(s.other().deleteRecords(9), s.other().deleteRecords(2))
		s.note(s.fetch(1), s.fetch(2), s.fetch(4), s.listOffset(0, earliest).Offset)
	}},
	{name: "offsets of unordered timestamps", run: func(s *side) {
		s.create(1)
		b := batchOf()
		for _, delta := range []int64{0, 30, 10, 50, 20} {
			b.records = append(b.records, kmsg.Record{TimestampDelta64: delta})
		}
		s.note(s.produce(b))
		for _, timestamp := range []int64{earliest, latest, maxTimestamp, 0, baseTime + 10, baseTime + 31, baseTime + 51} {
			found := s.listOffset(0, timestamp)
			s.note(code(found.ErrorCode), found.Offset, found.Timestamp)
		}
	}},
	{name: "the earliest local offset", run: func(s *side) {
		s.create(1)
		s.publish("a", "b")
		s.must(s.deleteRecords(1))
		if s.offers(kmsg.ListOffsets, 8) {
			s.note(s.listOffset(0, earliestLocal).Offset)
		}
	}},
	{
		name: "a large Fetch",
		run: func(s *side) {
			s.create(1)
			for range 8 {
				s.publish(strings.Repeat("v", 900_000))
			}
			q := s.fetchRequest(0)
			q.Topics[0].Partitions[0].PartitionMaxBytes = q.MaxBytes
			s.note("above 4 MiB:", len(s.fetchWith(q).RecordBatches) > 4<<20)
		},
		row: "`fetch.min.bytes`", kafka: "above 4 MiB: true", gateway: "above 4 MiB: false",
	},
}

// fallBehind leaves the connection at offset 1 of three records, so that the gateway reads two ahead.
func (s *side) fallBehind() {
	s.create(1)
	s.publish("old0")
	s.note(s.fetch(0))
	s.other().publish("old1", "old2")
}

type fetched struct {
	kmsg.FetchResponseTopicPartition
	records []*kgo.Record
}

func (f fetched) String() string {
	if f.ErrorCode != 0 {
		return code(f.ErrorCode).String()
	}
	var text strings.Builder
	for _, r := range f.records {
		fmt.Fprintf(&text, "%d=%s ", r.Offset, r.Value)
	}
	return fmt.Sprint(text.String(), "end ", f.HighWatermark)
}

// fetchRequest waits for a record of partition 0.
func (s *side) fetchRequest(offset int64) *kmsg.FetchRequest {
	partition := kmsg.NewFetchRequestTopicPartition()
	partition.FetchOffset, partition.PartitionMaxBytes = offset, 1<<20
	q := kmsg.NewPtrFetchRequest()
	q.Version, q.MaxWaitMillis, q.MinBytes, q.MaxBytes = 12, timeoutMillis, 1, 50<<20
	q.Topics = []kmsg.FetchRequestTopic{{Topic: s.topic, Partitions: []kmsg.FetchRequestTopicPartition{partition}}}
	return q
}

func (s *side) fetch(offset int64) fetched { return s.fetchWith(s.fetchRequest(offset)) }

func (s *side) fetchByID(id [16]byte, partition int32, offset int64) fetched {
	q := s.fetchRequest(offset)
	q.Version, q.Topics[0].TopicID, q.Topics[0].Partitions[0].Partition = 13, id, partition
	return s.fetchWith(q)
}

func (s *side) fetchWith(q *kmsg.FetchRequest) (f fetched) {
	r := s.ask(q).(*kmsg.FetchResponse)
	if r.ErrorCode != 0 {
		f.ErrorCode = r.ErrorCode
		return f
	}
	partition := r.Topics[0].Partitions[0]
	options := kgo.ProcessFetchPartitionOpts{Offset: q.Topics[0].Partitions[0].FetchOffset}
	decoded, _ := kgo.ProcessFetchPartition(options, &partition, kgo.DefaultDecompressor(), nil)
	return fetched{partition, decoded.Records}
}

func (s *side) listOffset(partition int32, timestamp int64) kmsg.ListOffsetsResponseTopicPartition {
	q := &kmsg.ListOffsetsRequest{Version: s.newest(kmsg.ListOffsets), ReplicaID: -1, TimeoutMillis: timeoutMillis,
		Topics: []kmsg.ListOffsetsRequestTopic{{Topic: s.topic,
			Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Partition: partition, CurrentLeaderEpoch: -1, Timestamp: timestamp}}}}}
	q.Version = min(q.Version, 10) // topics still have names
	return s.ask(q).(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0]
}

func (s *side) deleteRecords(before int64) code {
	q := &kmsg.DeleteRecordsRequest{Version: 2, TimeoutMillis: timeoutMillis,
		Topics: []kmsg.DeleteRecordsRequestTopic{{Topic: s.topic, Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: before}}}}}
	return code(s.ask(q).(*kmsg.DeleteRecordsResponse).Topics[0].Partitions[0].ErrorCode)
}
