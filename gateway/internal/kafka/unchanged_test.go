package kafka

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pierrec/lz4/v4"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkabatch"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/wiretest"
)

var producerCodecs = map[codec]kgo.CompressionCodec{codecGzip: kgo.GzipCompression(), codecSnappy: kgo.SnappyCompression(),
	codecLZ4: kgo.Lz4Compression(), codecZstd: kgo.ZstdCompression()}

// largeValues make a batch that is large enough to be stored unchanged with every codec.
var largeValues = []string{hexText(3000), hexText(2000) + strings.Repeat("b", 2000), "c"}

func largeBatch(t *testing.T, with codec) *rawBatch {
	if with == codecNone {
		return batchWith(largeValues...)
	}
	return batchWith(largeValues...).compressed(t, producerCodecs[with])
}

func (b *rawBatch) encoded() []byte { return b.request().Topics[0].Partitions[0].Records }

// socketOf returns the connection of a client that has named its software.
func (e *env) socketOf(software string) *socket {
	s := e.socket()
	s.ask(&kmsg.ApiVersionsRequest{Version: 3, ClientSoftwareName: software})
	return s
}

// acknowledged returns how many batches the first gateway has stored in a form.
func (e *env) acknowledged(as form) int { return int(e.gateways[0].counters.batches[as].Load()) }

func TestFetchReturnsTheBytesThatTheProducerSent(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			e.createTopic("orders", 1)
			var sent []byte
			var values []string
			for _, with := range wiretest.KafkaCodecs {
				b := largeBatch(t, with).numbered(int32(len(values)))
				b.FirstOffset, b.PartitionLeaderEpoch = 77, 5
				requireStoredAt(t, int64(len(values)), e.socket().produce(b))
				b.FirstOffset, b.PartitionLeaderEpoch = int64(len(values)), -1
				sent, values = append(sent, b.encoded()...), append(values, largeValues...)
			}
			q := fetchFrom(0)
			q.IsolationLevel = 1
			got := e.socketOf(franzClient).ask(q).(*kmsg.FetchResponse).Topics[0].Partitions[0]
			require.Equal(t, sent, got.RecordBatches)
			require.Equal(t, values, e.stored())
		})
	}
}

func TestFetchConvertsAStoredBatchForAClientWithoutItsCodec(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		for _, with := range wiretest.KafkaCodecs {
			require.Zero(t, e.socket().produce(largeBatch(t, with)).ErrorCode)
		}
		for software, want := range map[string][]codec{
			"kafka-python": {codecNone, codecGzip, codecGzip, codecGzip},
			javaClient:     {codecNone, codecGzip, codecSnappy, codecLZ4},
			"librdkafka":   {codecNone, codecGzip, codecSnappy, codecLZ4},
			"sarama":       {codecNone, codecGzip, codecSnappy, codecLZ4},
		} {
			records := e.socketOf(software).fetch(fetchFrom(0)).Records
			require.Equal(t, slices.Repeat(largeValues, 4), valuesOf(records))
			for i, r := range records {
				require.EqualValues(t, want[i/3], r.Attrs.CompressionType(), software)
			}
		}
		inside := e.socketOf(franzClient).ask(fetchFrom(1)).(*kmsg.FetchResponse).Topics[0].Partitions[0].RecordBatches
		require.EqualValues(t, 1, binary.BigEndian.Uint64(inside), "the first record may have been trimmed")
		require.Equal(t, codecNone, kafkabatch.Batch(inside).Codec())
	})
}

func TestWhichBatchesAreStoredUnchanged(t *testing.T) {
	all := wiretest.KafkaCodecs
	for name, c := range map[string]struct {
		options []client.TopicOption
		configs map[string]string
		want    []codec
	}{
		"default":         {want: all},
		"convert_kafka":   {options: []client.TopicOption{client.TopicConvertKafka(true)}},
		"log_append_time": {options: []client.TopicOption{client.TopicLogAppendTime(true)}},
		"compress":        {options: []client.TopicOption{client.TopicCompress(true)}},
		"uncompressed":    {configs: map[string]string{compressionType: "uncompressed"}, want: []codec{codecNone}},
		"lz4":             {configs: map[string]string{compressionType: "lz4"}, want: []codec{codecLZ4}},
		"time bounds":     {configs: map[string]string{timeAfter: "1000"}},
	} {
		testenv.Run(t, func(t *testing.T) {
			e := start(t)
			if c.configs != nil {
				require.NoError(t, e.define("orders", c.configs))
			} else {
				e.createTopic("orders", 1, c.options...)
			}
			s := e.socket()
			var got []codec
			for with := range codecZstd + 1 {
				require.Zero(t, s.produce(largeBatch(t, with)).ErrorCode)
				require.Zero(t, s.produce(batchWith("small")).ErrorCode)
				if e.acknowledged(unchanged) > len(got) {
					got = append(got, with)
				}
			}
			require.Equal(t, c.want, got, name)
			require.Equal(t, len(got), e.acknowledged(unchanged), name)
			require.Zero(t, e.acknowledged(convertedLate), name)
		})
	}
}

func TestUncompressedBatchesAreConvertedOnceTheTopicHasAQueue(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		s := e.socket()
		require.Zero(t, s.produce(largeBatch(t, codecNone)).ErrorCode)
		require.Equal(t, 1, e.acknowledged(unchanged))

		e.ensureWorkers()
		testenv.Sleep(settingsAge + time.Second)
		require.Zero(t, s.produce(largeBatch(t, codecNone)).ErrorCode)
		require.Equal(t, 1, e.acknowledged(converted))

		require.Zero(t, s.produce(largeBatch(t, codecLZ4)).ErrorCode)
		require.Equal(t, 2, e.acknowledged(unchanged))
	})
}

// refusedBatches returns valid batches that the broker does not store unchanged, by their values.
func refusedBatches(t *testing.T) map[*rawBatch][]string {
	expanding := numbers(0, 3, 3<<19)
	var frame bytes.Buffer
	checksums := largeBatch(t, codecNone)
	w := lz4.NewWriter(&frame)
	require.NoError(t, w.Apply(lz4.BlockChecksumOption(true)))
	_, err := w.Write(checksums.Records)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	checksums.Records, checksums.Attributes = frame.Bytes(), int16(codecLZ4)
	wrongChecksum := largeBatch(t, codecLZ4)
	wrongChecksum.Records[len(wrongChecksum.Records)-1]++
	sameDeltas := batchWith(largeValues...)
	sameDeltas.Records = nil
	for _, value := range largeValues {
		sameDeltas.add(kmsg.Record{Value: []byte(value)})
	}
	return map[*rawBatch][]string{
		batchWith(expanding...).compressed(t, kgo.Lz4Compression()): expanding,

		checksums:     largeValues,
		wrongChecksum: largeValues,
		sameDeltas:    largeValues,
	}
}

func TestARefusedBatchIsConvertedAndKeepsItsPlace(t *testing.T) {
	for refused, values := range refusedBatches(t) {
		for _, idempotent := range []bool{false, true} {
			testenv.Run(t, func(t *testing.T) {
				e := start(t)
				e.createTopic("orders", 1)
				s := e.socket()
				for i, b := range []rawBatch{*largeBatch(t, codecGzip), *refused, *largeBatch(t, codecLZ4)} {
					if idempotent {
						b.numbered(int32(3 * i))
					}
					s.send(b.request())
				}
				for i := range int64(3) {
					requireStoredAt(t, 3*i, s.produced())
				}
				require.True(t, slices.Equal(slices.Concat(largeValues, values, largeValues), e.stored()))
				require.Equal(t, 1, e.acknowledged(convertedLate))

				before := e.acknowledged(unchanged)
				require.Zero(t, s.produce(largeBatch(t, codecLZ4)).ErrorCode)
				require.Equal(t, before, e.acknowledged(unchanged), "the line pauses")
				testenv.Sleep(refusalPause)
				require.Zero(t, s.produce(largeBatch(t, codecLZ4)).ErrorCode)
				require.Equal(t, before+1, e.acknowledged(unchanged))
				e.requireNoMemoryInUse()
			})
		}
	}
}

func TestALateConversionDoesNotWaitForMemory(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		require.NoError(t, e.gateways[0].memory.take(t.Context(), new(exchange), DefaultMemory+1))
		b := batchWith(numbers(0, 3, 3<<19)...).compressed(t, kgo.GzipCompression()) // within the connection's allowance
		requireStoredAt(t, 0, e.socket().produce(b))
	})
}

func TestARepeatInAnotherFormIsADuplicate(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		values := numbers(0, 200, 1000) // several frames after a conversion
		for _, convert := range []uint64{0, 1, 0} {
			_, err := e.native.AlterTopic(t.Context(), "orders", protocol.TopicSettings{{ID: protocol.SettingConvertKafka, Value: convert}})
			require.NoError(t, err)
			requireStoredAt(t, 0, e.socket().produce(batchWith(values...).numbered(0)))
		}
		require.Equal(t, values, e.stored())
		require.Equal(t, 1, e.acknowledged(converted))
	})
}

func TestAnInvalidLargeBatchGetsTheErrorOfItsRecord(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		b := batchWith(largeValues...)
		b.add(kmsg.Record{OffsetDelta: 3, Key: make([]byte, protocol.MaxKey+1)})
		b.NumRecords, b.LastOffsetDelta = 4, 3
		s := e.socket()
		r := s.produce(b.numbered(0).compressed(t, kgo.GzipCompression()))
		require.Equal(t, kerr.InvalidRecord.Code, r.ErrorCode)
		require.EqualValues(t, 3, r.ErrorRecords[0].RelativeOffset)
		requireStoredAt(t, 0, s.produce(batchWith("next").numbered(0)))
		e.requireNoMemoryInUse()
	})
}

func TestOtherReadersGetTheRecordsOfUnchangedBatches(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		for i, with := range wiretest.KafkaCodecs {
			b := largeBatch(t, with)
			b.FirstTimestamp = int64(1000 * i)
			require.Zero(t, e.socket().produce(b).ErrorCode)
		}
		require.Equal(t, 4, e.acknowledged(unchanged))
		e.ensureWorkers()

		k := e.taker()
		var values []string
		for _, n := range []int32{1, 4, 7} {
			k.take(n)
			values = append(values, k.values...)
		}
		require.Equal(t, slices.Repeat(largeValues, 4), values)

		search := &kmsg.ListOffsetsRequest{Version: 5, Topics: []kmsg.ListOffsetsRequestTopic{{Topic: "orders",
			Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Timestamp: 1500}}}}}
		found := e.socket().ask(search).(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0]
		require.Equal(t, []int64{6, 2000}, []int64{found.Offset, found.Timestamp})
	})
}

func TestCreditCountsTheLargeFramesThatItBrings(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const partitions, rounds = 24, 2
		e := start(t)
		e.createTopic("orders", partitions)
		s, b := e.socket(), batchWith(strings.Repeat("v", 900<<10))
		for range rounds {
			s.ask(b.request(partitions))
		}
		offsets := make([]int64, partitions)
		for read := 0; read < partitions*rounds; {
			q := fetchFrom(offsets...)
			s.send(q)
			for i, p := range s.fetched(q) {
				require.NoError(t, p.Err)
				offsets[i], read = offsets[i]+int64(len(p.Records)), read+len(p.Records)
			}
		}
		require.Contains(t, e.broker.Server.Stats(), protocol.Stat{Name: "delivers", Value: partitions * rounds}, "no delivery was dropped and sent again")
	})
}

// joinParts joins parts that are in memory.
func joinParts(parts []part) (joined []byte) {
	for _, p := range parts {
		joined = append(joined, p.bytes...)
	}
	return joined
}

func TestFetchResponseIsEncodedAsByKmsg(t *testing.T) {
	small, large := part{bytes: []byte("small")}, part{bytes: noise(minShared)}
	records := [][]part{nil, {small}, {large, small, large}, {small, large, large}}
	for version := int16(4); version <= fetchByIDVersion; version++ {
		r := &kmsg.FetchResponse{Version: version, ThrottleMillis: 1, ErrorCode: 2, SessionID: 3}
		r.Topics = []kmsg.FetchResponseTopic{{Topic: "a", TopicID: [16]byte{4}}, {Topic: "bb", TopicID: [16]byte{5}}}
		for i, parts := range records {
			p := kmsg.NewFetchResponseTopicPartition()
			p.Partition, p.ErrorCode, p.HighWatermark, p.LastStableOffset, p.LogStartOffset = int32(i), 6, 7, 8, 9
			p.RecordBatches = append([]byte{}, joinParts(parts)...)
			r.Topics[i/2].Partitions = append(r.Topics[i/2].Partitions, p)
		}
		want := kbin.AppendInt32(nil, 99)
		if r.IsFlexible() {
			want = append(want, 0)
		}
		want = kbin.AppendBytes(nil, r.AppendTo(want))
		got, size := encodeFetch(nil, 99, r, records)
		require.Equal(t, want, joinParts(got), "version %d", version)
		require.Len(t, want, size)
		require.Same(t, &large.bytes[0], &got[1].bytes[0])
	}
}

// Readers must not notice whether the broker or the gateway has converted a batch.
func FuzzBrokerAndGatewayConvertAlike(f *testing.F) {
	name := func(s string) []byte { return []byte(s) }
	f.Add(uint8(3), wiretest.EncodeKafka(
		wiretest.KafkaRecord{Key: name("k"), Value: name("v"), Headers: []wiretest.KafkaHeader{{Name: name("a")}, {Name: name("b"), Value: []byte{}}}},
		wiretest.KafkaRecord{Headers: []wiretest.KafkaHeader{{Name: name(nullHeader), Value: name("own")}}},
		wiretest.KafkaRecord{Key: []byte{}, Value: []byte{}, Headers: []wiretest.KafkaHeader{{Name: name(timeHeader), Value: name("12345678")}}}))
	f.Fuzz(func(t *testing.T, count uint8, records []byte) {
		raw := wiretest.KafkaBatch(codecNone, int(count), records)
		frame := wiretest.EncloseKafka(protocol.Prelude{}, raw)
		if _, err := protocol.CheckKafkaRun(frame, protocol.DefaultMessageBytes); err != nil || len(records) > frameSize/8 {
			return
		}
		byBroker, err := protocol.AppendDecompressed(nil, frame)
		require.NoError(t, err)
		in, err := readBatch(raw)
		require.NoError(t, err)
		var byGateway protocol.Batch
		require.NoError(t, fillFrame(&byGateway, &in, &kbin.Reader{Src: in.Records}, 0, true, timeBounds{}))
		require.Equal(t, []byte(byGateway.Seal()), byBroker)
	})
}

func TestUnchangedBatchesAreNotConvertedAhead(t *testing.T) {
	k, cursors := withCompressedBacklogs(t, 1, 2, frameSize)
	cur := cursors[0]
	frame := wiretest.KafkaFrame(codecLZ4, wiretest.KafkaValues(strings.Repeat("v", minWindow/2))...)
	_, err := protocol.CheckKafkaRun(frame, protocol.DefaultMessageBytes)
	require.NoError(t, err)
	(&protocol.Stamp{Offset: 2}).Apply(frame)
	cur.accept(native.Delivery{Frames: frame})
	k.convert(cursors)
	require.Len(t, cur.queue, 1)
	require.Zero(t, cur.unconverted())

	var out fetchedBatches
	cur.take(&out, minWindow)
	require.Len(t, out.parts, 2)
	require.Same(t, &frame.KafkaBatch()[0], &out.parts[1].bytes[0])
	require.Equal(t, []int{0, 0, 0}, []int{cur.queued, cur.expanded, cur.ready})
	require.NotZero(t, k.memory.used(), "the response is not written yet")
	out.release()
	require.Zero(t, k.memory.used())
}
