package kafka

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/klauspost/compress/snappy/xerial"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
)

// setups start a standalone broker and a cluster.
var setups = []func(*testing.T) *env{func(t *testing.T) *env { return start(t) }, func(t *testing.T) *env { return startCluster(t, 2) }}

// rawBatch is a record batch that a test can falsify before it is encoded.
type rawBatch struct{ kmsg.RecordBatch }

func batchWith(values ...string) *rawBatch {
	b := &rawBatch{batchOf(0, uint64(len(values)))}
	b.NumRecords, b.FirstTimestamp = int32(len(values)), 12345
	for i, value := range values {
		b.add(kmsg.Record{OffsetDelta: int32(i), Value: []byte(value)})
	}
	return b
}

func (b *rawBatch) add(r kmsg.Record) {
	b.Records = kbin.AppendVarintBytes(b.Records, r.AppendTo(nil)[1:]) // without its length of 0
}

// numbered makes it a batch of an idempotent producer.
func (b *rawBatch) numbered(sequence int32) *rawBatch {
	b.ProducerID, b.ProducerEpoch, b.FirstSequence = 7, 0, sequence
	return b
}

func (b *rawBatch) compressed(t *testing.T, codec kgo.CompressionCodec) *rawBatch {
	compressor, err := kgo.DefaultCompressor(codec)
	require.NoError(t, err)
	records, kind := compressor.Compress(new(bytes.Buffer), b.Records)
	b.Records, b.Attributes = records, int16(kind)
	return b
}

// request publishes the batch to the first partitions of orders, by default one.
func (b *rawBatch) request(partitions ...int32) *kmsg.ProduceRequest {
	header := b.RecordBatch
	encoded := header.AppendTo(nil)
	header.Records = nil
	sealBatch(encoded, &header)
	topic := kmsg.ProduceRequestTopic{Topic: "orders"}
	for i := range append(partitions, 1)[0] {
		topic.Partitions = append(topic.Partitions, kmsg.ProduceRequestTopicPartition{Partition: i, Records: encoded})
	}
	return &kmsg.ProduceRequest{Version: 9, Acks: -1, TimeoutMillis: 30_000, Topics: []kmsg.ProduceRequestTopic{topic}}
}

// produced reads the answer for the first partition of the next request.
func (s *socket) produced() kmsg.ProduceResponseTopicPartition {
	return s.receive(&kmsg.ProduceRequest{Version: 9}).(*kmsg.ProduceResponse).Topics[0].Partitions[0]
}

func (s *socket) produce(b *rawBatch) kmsg.ProduceResponseTopicPartition {
	s.send(b.request())
	return s.produced()
}

func requireStoredAt(t *testing.T, offset int64, r kmsg.ProduceResponseTopicPartition) {
	t.Helper()
	require.NoError(t, kerr.ErrorForCode(r.ErrorCode), "%v", r.ErrorMessage)
	require.Equal(t, offset, r.BaseOffset)
}

// stored returns the values of orders as the Go client reads them.
func (e *env) stored() (values []string) {
	for r, err := range e.native.Read(e.t.Context(), "orders", client.Until(protocol.End)) {
		require.NoError(e.t, err)
		values = append(values, string(r.Value))
	}
	return values
}

func numbers(from, to int, padding int) (values []string) {
	for i := from; i < to; i++ {
		values = append(values, fmt.Sprint(i)+strings.Repeat(" ", padding))
	}
	return values
}

func (e *env) requireNoMemoryInUse() {
	synctest.Wait()
	used, _ := e.gateways[0].memory.state()
	require.Zero(e.t, used)
}

func TestProduceAndFetchKeepRecordsWithEveryCodec(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			e.createTopic("orders", 4)
			reader := e.franz(kgo.ConsumeTopics("orders"))
			for i, codec := range []kgo.CompressionCodec{kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression()} {
				writer := e.franz(kgo.ProducerBatchCompression(codec))
				for _, value := range [][]byte{bytes.Repeat([]byte("v"), 5000), nil, {}} {
					sent := &kgo.Record{Topic: "orders", Key: []byte{byte(i)}, Value: value, Timestamp: time.UnixMilli(12345), Headers: []kgo.RecordHeader{{Key: "h", Value: []byte("x")}}}
					require.NoError(t, writer.ProduceSync(t.Context(), sent).FirstErr())
					fetches := reader.PollFetches(t.Context())
					require.NoError(t, fetches.Err())
					require.Len(t, fetches.Records(), 1)
					got := fetches.Records()[0]
					require.Equal(t, []any{sent.Partition, sent.Offset, sent.Key, value, sent.Headers, int64(12345)},
						[]any{got.Partition, got.Offset, got.Key, got.Value, got.Headers, got.Timestamp.UnixMilli()})
				}
			}
		})
	}
}

func TestProduceTakesLargeBatchesOfSeveralPartitionsInOneRequest(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 4)
		writer := e.franz(kgo.ManualFlushing(), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()))
		results := make(chan error, 4)
		for partition := range int32(cap(results)) {
			writer.Produce(t.Context(), &kgo.Record{Topic: "orders", Partition: partition, Value: make([]byte, 900<<10)}, func(_ *kgo.Record, err error) { results <- err })
		}
		testenv.Sleep(time.Second) // the client learns the partitions
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.NoError(t, writer.Flush(ctx))
		for range cap(results) {
			require.NoError(t, <-results)
		}
	})
}

func TestProduceStoresARepeatOnceAfterFailoversAndThroughAnyGateway(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 2)
		e.createTopic("orders", 1, client.TopicConvertKafka(true))
		e.cluster.Transfer("orders", 0, e.cluster.Nodes[2])
		values := numbers(0, 1500, 1000)
		repeatAll := func(s *socket, batches int) {
			for i := range batches { // each is several frames
				s.send(batchWith(values[300*i : 300*i+300]...).numbered(int32(300 * i)).request())
			}
			for i := range batches {
				requireStoredAt(t, int64(300*i), s.produced())
			}
			require.Equal(t, values[:300*batches], e.stored())
		}
		s := e.socket()
		repeatAll(s, 1)
		repeatAll(s, 2)
		e.cluster.Nodes[2].Kill()
		repeatAll(s, 3)
		e.gateways[0].restart()
		repeatAll(e.socket(), 4)
		e.gateways[0], e.gateways[1] = e.gateways[1], e.gateways[0]
		repeatAll(e.socket(), 5)
		for f, err := range raw.Of(e.native).Frames(t.Context(), "orders", client.Until(protocol.End)) {
			require.NoError(t, err)
			require.Less(t, len(f), frameSize+2000)
		}
	})
}

func TestProduceReportsGapsAndUnknownProducers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		s := e.socket()
		unknown := s.produce(batchWith("x").numbered(5))
		require.Equal(t, kerr.UnknownProducerID.Code, unknown.ErrorCode)
		require.Zero(t, unknown.LogStartOffset, "with -1, Java's client repeats the batch until it expires")
		require.Equal(t, kerr.UnknownProducerID.Code, s.produce(batchWith("x").numbered(math.MaxInt32)).ErrorCode)
		requireStoredAt(t, 0, s.produce(batchWith("a").numbered(0)))
		require.Equal(t, kerr.OutOfOrderSequenceNumber.Code, s.produce(batchWith("x").numbered(2)).ErrorCode)
		newer := batchWith("b").numbered(0)
		newer.ProducerEpoch = 1
		requireStoredAt(t, 1, s.produce(newer))
		require.Equal(t, kerr.InvalidProducerEpoch.Code, s.produce(batchWith("x").numbered(1)).ErrorCode)
		require.Equal(t, []string{"a", "b"}, e.stored())
	})
}

// skipSequences appends frames with an application's codec that count n records of the producer of rawBatch.numbered.
func (e *env) skipSequences(first, n uint32) {
	b, err := e.gateways[0].connect(e.t.Context())
	require.NoError(e.t, err)
	defer b.release()
	o := &native.Outgoing{Bytes: make([]byte, protocol.HeaderSize)}
	o.Partition, err = b.Open(e.t.Context(), "orders", 0)
	require.NoError(e.t, err)
	for end := first + n; first != end; {
		frame := protocol.Batch{Prelude: numberOf(7, 0)}
		frame.Prelude.Codec, frame.Prelude.FirstSequence = 2, first
		require.NoError(e.t, frame.Add(nil, nil, nil))
		f, count := frame.Seal(), min(end-first, protocol.MaxRecords)
		f.Header().SetRecordCount(count)
		f.Seal()
		o.Bytes, first = append(o.Bytes, f...), first+count
	}
	native.Send(e.t.Context(), []*native.Outgoing{o})
	require.NoError(e.t, o.Run.Wait(e.t.Context()))
}

func TestProduceContinuesWhenTheSequenceWraps(t *testing.T) {
	for _, reconnect := range []bool{false, true} {
		testenv.Run(t, func(t *testing.T) {
			e := start(t)
			e.createTopic("orders", 1)
			s, end := e.socket(), int64(0)
			twice := func(sequence int32, values ...string) {
				for range 2 {
					if reconnect {
						s = e.socket()
					}
					requireStoredAt(t, end, s.produce(batchWith(values...).numbered(sequence)))
				}
				end += int64(len(values))
			}
			twice(0, "a", "b", "c", "d", "e", "f")
			for lap := range uint32(2) {
				// Another producer's record makes the broker remember the sequences 0 to 5 of the last lap.
				requireStoredAt(t, end, s.produce(batchWith("other")))
				e.skipSequences(lap*topBit+6, topBit-9)
				end += 1 + topBit - 9
				twice(math.MaxInt32-2, "x")
				twice(math.MaxInt32-1, "y", "z", "a")
				twice(1, "b", "c")
				twice(3, "d", "e", "f")
			}
		})
	}
}

func TestProduceKeepsTheOrderOfRequestsInFlightWhenOneIsRefused(t *testing.T) {
	for _, code := range []protocol.Code{protocol.Throttled, protocol.NotLeader, protocol.UnknownHandle} {
		for _, idempotent := range []bool{false, true} {
			testenv.Run(t, func(t *testing.T) {
				e := start(t)
				e.createTopic("orders", 1)
				s, values := e.socket(), numbers(0, 15, 0)
				for round := range 3 {
					e.broker.Fail("PRODUCE", 1, code)
					var requests []byte
					for i := 5 * round; i < 5*round+5; i++ {
						b := batchWith(values[i])
						s.sent++
						if idempotent {
							b.numbered(int32(i))
						}
						requests = append(requests, encodeRequest(b.request(), s.sent)...)
					}
					_, err := s.Write(requests)
					require.NoError(t, err)
					for i := 5 * round; i < 5*round+5; i++ {
						requireStoredAt(t, int64(i), s.produced())
					}
				}
				require.Equal(t, values, e.stored())
			})
		}
	}
}

func TestAClosedConnectionGivesUpTheProducerThatTheGatewayMadeForIt(t *testing.T) {
	for name, c := range map[string]struct {
		idempotent, repeated bool
		closes               int
	}{"all stored at once": {closes: 1}, "after a repeat": {repeated: true}, "idempotent": {idempotent: true}} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				var closes atomic.Int64
				var refuse atomic.Bool
				e := start(t, brokertest.Options{Server: func(o *server.Options) {
					o.Refuse = func(operation string) error {
						if operation == "PRODUCER_CLOSE" {
							closes.Add(1)
						}
						if operation == "PRODUCE" && refuse.Swap(false) {
							return protocol.UnknownOutcome
						}
						return nil
					}
				}})
				e.createTopic("orders", 1)
				s := e.socket()
				for round := range 2 {
					refuse.Store(c.repeated && round == 1)
					var requests []byte
					for i := 3 * round; i < 3*round+3; i++ {
						b := batchWith("v")
						if c.idempotent {
							b.numbered(int32(i))
						}
						s.sent++
						requests = append(requests, encodeRequest(b.request(), s.sent)...)
					}
					_, err := s.Write(requests)
					require.NoError(t, err)
					for range 3 {
						require.Zero(t, s.produced().ErrorCode)
					}
				}
				require.NoError(t, s.Close())
				testenv.Sleep(time.Second)
				require.EqualValues(t, c.closes, closes.Load())
			})
		})
	}
}

func TestProduceWithoutIdempotenceContinuesBehindABatchThatIsRefusedForGood(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1, client.TopicMaxMessageBytes(1024))
		s, large := e.socket(), strings.Repeat("x", 2000)
		for range 2 {
			for _, value := range []string{"a", "b", large, "c", "d"} {
				s.send(batchWith(value).request())
			}
			for _, code := range []int16{0, 0, kerr.MessageTooLarge.Code, 0, 0} {
				require.Equal(t, code, s.produced().ErrorCode)
			}
		}
		require.Equal(t, strings.Split("abcdabcd", ""), e.stored())
	})
}

func TestProduceToAFullTopicIsRefusedAtOnceOnlyIfIdempotent(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1, client.TopicMaxBacklog(1))
		s := e.socket()
		requireStoredAt(t, 0, s.produce(batchWith("a").numbered(0)))
		s.send(batchWith("b").numbered(1).request())
		s.send(batchWith("c").numbered(2).request())
		for i := range 3 {
			if i == 2 { // it was on its way when the first was refused
				s.send(batchWith("d").numbered(3).request())
			}
			r := s.produced()
			require.Equal(t, kerr.NotEnoughReplicas.Code, r.ErrorCode)
			require.Contains(t, *r.ErrorMessage, "max_backlog")
		}
		require.Equal(t, kerr.NotEnoughReplicas.Code, s.produce(batchWith("gives up")).ErrorCode)
		s.send(batchWith("waits").request())
		testenv.Sleep(5 * time.Second)
		require.NoError(t, e.native.CommitGroup(t.Context(), "g", "orders", map[uint32]uint64{0: 1}))
		requireStoredAt(t, 1, s.produced())
	})
}

func TestProduceRefusesBadBatchesAndStoresNothingOfThem(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1, client.TopicCompression(protocol.CompressionNone))
		s := e.socket()
		refused := func(code *kerr.Error, text string, b *rawBatch, change func(*rawBatch)) kmsg.ProduceResponseTopicPartition {
			t.Helper()
			if change != nil {
				change(b)
			}
			r := s.produce(b)
			require.Equal(t, code, kerr.ErrorForCode(r.ErrorCode))
			require.Contains(t, *r.ErrorMessage, text)
			return r
		}
		refused(kerr.InvalidRecord, "counts 2147483647 records", batchWith("a"), func(b *rawBatch) { b.NumRecords = math.MaxInt32 })
		refused(kerr.InvalidRecord, "record 1", batchWith("a long value"), func(b *rawBatch) { b.NumRecords = 2 })
		refused(kerr.InvalidRecord, "more than the 1 records", batchWith("a", "b"), func(b *rawBatch) { b.NumRecords = 1 })
		refused(kerr.InvalidRecord, "not empty", batchWith(), nil)
		refused(kerr.InvalidRecord, "control batch", batchWith("a"), func(b *rawBatch) { b.Attributes = controlBit })
		refused(kerr.InvalidRecord, "sequence -1", batchWith("a").numbered(-1), nil)
		refused(kerr.UnsupportedForMessageFormat, "format 1", batchWith("a"), func(b *rawBatch) { b.Magic = 1 })
		refused(kerr.UnsupportedCompressionType, "type 5", batchWith("a"), func(b *rawBatch) { b.Attributes = 5 })
		r := refused(kerr.InvalidRecord, "record 200", batchWith(numbers(0, 200, 1000)...), func(b *rawBatch) {
			b.NumRecords++
			b.add(kmsg.Record{Key: make([]byte, protocol.MaxKey+1)})
		})
		require.Equal(t, int32(200), r.ErrorRecords[0].RelativeOffset)
		refused(kerr.MessageTooLarge, "smaller batches", batchWith(make([]string, 200_000)...), nil)
		zeros := strings.Repeat("0", protocol.MaxRun)
		for _, codec := range []kgo.CompressionCodec{kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression()} {
			refused(kerr.MessageTooLarge, "smaller batches", batchWith(zeros, zeros).compressed(t, codec), nil)
			refused(kerr.InvalidRecord, "decompressing", batchWith(numbers(0, 50, 50)...).compressed(t, codec), func(b *rawBatch) { b.Records = b.Records[:len(b.Records)/2] })
		}
		refused(kerr.MessageTooLarge, "smaller records", batchWith("a"), func(b *rawBatch) { b.Attributes, b.Records = 2, binary.AppendUvarint(nil, 1<<30) })

		damaged := batchWith("a").request()
		damaged.Topics[0].Partitions[0].Records[checkedAt+5]++
		s.send(damaged)
		require.Equal(t, kerr.CorruptMessage.Code, s.produced().ErrorCode)
		for version := range int16(3) {
			old := batchWith("a").request()
			old.Version = version
			require.Equal(t, kerr.UnsupportedForMessageFormat.Code, s.ask(old).(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorCode)
		}

		java := batchWith("framed")
		java.Attributes, java.Records = 2, xerial.Encode(nil, java.Records)
		requireStoredAt(t, 0, s.produce(java))
		e.requireNoMemoryInUse()
	})
}

func TestProduceTakesACompressedMessageAsLargeAsItsTopicAllows(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1, client.TopicMaxMessageBytes(6<<20))
		value := strings.Repeat("0", 6<<20-timeHeaderSize)
		requireStoredAt(t, 0, e.socket().produce(batchWith(value).compressed(t, kgo.Lz4Compression())))
		require.True(t, value == string(e.franz(kgo.ConsumeTopics("orders")).PollFetches(t.Context()).Records()[0].Value))
	})
}

func TestProduceReturnsTheMemoryOfEachStoredPart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const partitions = 40
		e := start(t)
		e.createTopic("orders", partitions, client.TopicCompression(protocol.CompressionNone))
		e.createTopic("full", 1, client.TopicMaxBacklog(1))
		s, toFull := e.socket(), batchWith("job").request()
		toFull.Topics[0].Topic = "full"
		s.send(toFull)
		requireStoredAt(t, 0, s.produced())

		q := batchWith(strings.Repeat("0", 900<<10)).compressed(t, kgo.ZstdCompression()).request(partitions)
		q.Topics = append(q.Topics, toFull.Topics...) // its last part waits for room in the backlog
		s.send(q)

		require.Positive(t, e.usedMemory())
		require.Less(t, e.usedMemory(), maxConverted)
	})
}

func TestProduceStoresARequestThatExpandsFarInParts(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const partitions = 40
		e := start(t)
		e.createTopic("orders", partitions, client.TopicCompression(protocol.CompressionNone))
		s, g := e.socket(), e.gateways[0]
		e.broker.Fail("PRODUCE", math.MaxInt, protocol.Throttled)
		q := batchWith(strings.Repeat("0", 900<<10)).compressed(t, kgo.ZstdCompression()).request(partitions)
		s.send(q)
		synctest.Wait()
		used, _ := g.memory.state()
		require.InDelta(t, maxConverted, used, 2<<20)
		e.broker.Fail("PRODUCE", 0, protocol.Throttled)
		for _, r := range s.receive(q).(*kmsg.ProduceResponse).Topics[0].Partitions {
			requireStoredAt(t, 0, r)
		}
		e.requireNoMemoryInUse()
	})
}

func TestProduceAboveAQuotaIsDelayedAndReportsTheTime(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := startGuarded(t, false)
		_, err := g.native.PutUser(t.Context(), "ann", access.UserChange{Quotas: &access.Quotas{Messages: 10}})
		require.NoError(t, err)
		g.cluster.Settle()
		var throttles throttleCounter
		c := g.franz(withSCRAM("ann", annsPassword), kgo.WithHooks(&throttles), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.RecordRetries(0))
		for _, value := range numbers(0, 40, 0) {
			require.NoError(t, c.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: []byte(value)}).FirstErr())
		}
		require.Equal(t, numbers(0, 40, 0), g.stored())
		require.Positive(t, throttles.Load())
	})
}

type throttleCounter struct{ atomic.Int32 }

func (c *throttleCounter) OnBrokerThrottle(kgo.BrokerMetadata, time.Duration, bool) { c.Add(1) }

// The broker refuses runs at random, for a moment or for good, while requests are in flight.
func TestProduceStoresWhatItAcknowledgesInOrderUnderRandomRefusals(t *testing.T) {
	for seed := range uint64(10) {
		testenv.Run(t, func(t *testing.T) {
			rng, codes := rand.New(rand.NewPCG(seed, 0)), []protocol.Code{protocol.Throttled, protocol.NotLeader, protocol.TooLarge, protocol.NoSpace}
			var mu sync.Mutex
			random := func(n int) int {
				mu.Lock()
				defer mu.Unlock()
				return rng.IntN(n)
			}
			e := start(t, brokertest.Options{Server: func(o *server.Options) {
				o.Refuse = func(verb string) error {
					if i := random(30); verb == "PRODUCE" && i < len(codes) {
						return codes[i]
					}
					return nil
				}
			}})
			e.createTopic("orders", 1)
			s := e.socket()
			var flying [][]string
			var want []string
			for next := 0; next < 500 || len(flying) > 0; {
				if next < 500 && len(flying) < 12 && (len(flying) == 0 || random(3) > 0) {
					values := numbers(next, next+1+random(3), 0)
					s.send(batchWith(values...).request())
					flying, next = append(flying, values), next+len(values)
					continue
				}
				if r := s.produced(); r.ErrorCode == 0 {
					require.Equal(t, int64(len(want)), r.BaseOffset, "seed %d", seed)
					want = append(want, flying[0]...)
				}
				flying = flying[1:]
			}
			require.Equal(t, want, e.stored(), "seed %d", seed)
			require.InDelta(t, 300, len(want), 199)
		})
	}
}

func TestProduceDropsTimestampsWhileTheTopicHasLogAppendTime(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			e.createTopic("orders", 1)
			s := e.socket()
			for offset, on := range []bool{false, true, false} {
				e.createTopic("orders", 1, client.TopicLogAppendTime(on))
				testenv.Sleep(settingsAge + time.Second)
				before := time.Now().UnixMilli()
				r := s.produce(batchWith("a"))
				got := s.fetch(fetchFrom(int64(offset))).Records[0]
				require.Empty(t, got.Headers)
				if on {
					require.Equal(t, int8(1), got.Attrs.TimestampType())
					require.IsIncreasing(t, []int64{before - 1, got.Timestamp.UnixMilli(), r.LogAppendTime + 1})
				} else {
					require.Equal(t, []int64{0, 12345, -1}, []int64{int64(got.Attrs.TimestampType()), got.Timestamp.UnixMilli(), r.LogAppendTime})
				}
			}
		})
	}
}

func TestProduceAndTheGoClientWithMurmur2AgreeOnAKeysPartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const keys = 40
		e := start(t)
		e.createTopic("orders", 7)
		kafka := e.franz(kgo.ConsumeTopics("orders"))
		p, err := e.native.NewProducer(client.KeyHash(client.Murmur2))
		require.NoError(t, err)
		want, random := map[string]int32{}, rand.NewChaCha8([32]byte{})
		for n := range keys {
			r := &kgo.Record{Topic: "orders", Key: make([]byte, n)}
			_, _ = random.Read(r.Key) // it never fails
			require.NoError(t, kafka.ProduceSync(t.Context(), r).FirstErr())
			want[string(r.Key)] = r.Partition
			m := client.Message{Topic: "orders", Key: r.Key}
			require.NoError(t, p.Async(m, nil))
			require.NoError(t, p.SendAtomic(t.Context(), m))
		}
		require.NoError(t, p.Close(t.Context()))
		for _, r := range poll(t, kafka, 3*keys) {
			require.Equal(t, want[string(r.Key)], r.Partition)
		}
	})
}

func TestProduceNamesTheRecordThatASchemaRefuses(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			e.createTopic("orders", 1)
			_, _, err := e.native.SetSchema(t.Context(), "orders", []byte(`{"type":"integer"}`), client.SchemaEnforce)
			require.NoError(t, err)
			values := numbers(0, 200, 1000) // several frames
			values[150] = `"text"`
			r := e.socket().produce(batchWith(values...).numbered(0))
			require.Equal(t, kerr.InvalidRecord.Code, r.ErrorCode)
			require.Contains(t, *r.ErrorMessage, "record 150: ")
			require.Len(t, r.ErrorRecords, 1)
			require.Equal(t, int32(150), r.ErrorRecords[0].RelativeOffset)
			require.Contains(t, *r.ErrorRecords[0].ErrorMessage, "version 1 of the schema of topic orders")

			c := e.franz()
			for _, value := range []string{"1", "no", "2"} {
				err := c.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: []byte(value)}).FirstErr()
				require.Equal(t, value == "no", errors.Is(err, kerr.InvalidRecord), "%v", err)
			}
			require.Equal(t, []string{"1", "2"}, e.stored())
		})
	}
}

func TestProduceWithoutAcksStoresInOrderAndClosesOnAnError(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		s, values := e.socket(), numbers(0, 200, 0)
		for _, value := range values {
			q := batchWith(value).request()
			q.Acks = 0
			s.send(q)
		}
		require.NoError(t, s.Close())
		testenv.Sleep(time.Second)
		require.Equal(t, values, e.stored())

		s = e.socket()
		q := batchWith("a").request()
		q.Acks, q.Topics[0].Topic = 0, "missing"
		s.send(q)
		require.True(t, s.closed())
	})
}

func TestProduceFollowsATopicThatIsCreatedAgain(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		plain, idempotent := e.socket(), e.socket()
		for range 3 {
			plain.send(batchWith("old").request())
		}
		for i := range int64(3) {
			requireStoredAt(t, i, plain.produced())
		}
		requireStoredAt(t, 3, idempotent.produce(batchWith("old").numbered(0)))
		require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
		require.Equal(t, kerr.UnknownTopicOrPartition.Code, e.socket().produce(batchWith("lost")).ErrorCode)
		e.createTopic("orders", 1)
		requireStoredAt(t, 0, plain.produce(batchWith("new")))
		require.Equal(t, kerr.NotEnoughReplicas.Code, idempotent.produce(batchWith("gap").numbered(2)).ErrorCode)
		require.Equal(t, []string{"new"}, e.stored())
	})
}

func TestProduceResumesAnIdempotentProducerInATopicThatIsCreatedAgain(t *testing.T) {
	forwarded := func(t *testing.T) *env {
		e := startCluster(t, 1)
		e.gateways[0].config.Broker = upstream.New(upstream.Config{Addr: e.cluster.Nodes[0].Addr, Dial: e.cluster.Dial, NoRouting: true})
		e.gateways[0].restart()
		return e
	}
	for _, begin := range append(setups, forwarded) {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			e.createTopic("orders", 1)
			s := e.socket()
			requireStoredAt(t, 0, s.produce(batchWith("old").numbered(0)))
			require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
			require.Equal(t, kerr.UnknownTopicOrPartition.Code, s.produce(batchWith("a").numbered(1)).ErrorCode)
			e.createTopic("orders", 1)
			if e.cluster != nil {
				e.cluster.Settle()
				e.cluster.Transfer("orders", 0, e.cluster.Nodes[2])
			}
			require.Equal(t, kerr.UnknownTopicOrPartition.Code, s.produce(batchWith("b").numbered(2)).ErrorCode, "it must not overtake a")
			for range 2 { // the second time, they are duplicates at a gateway that knows nothing
				s.send(batchWith("a").numbered(1).request())
				s.send(batchWith("b").numbered(2).request())
				requireStoredAt(t, 0, s.produced())
				requireStoredAt(t, 1, s.produced())
				require.Equal(t, kerr.OutOfOrderSequenceNumber.Code, s.produce(batchWith("gap").numbered(4)).ErrorCode)
				s = e.socket()
			}
			require.Equal(t, []string{"a", "b"}, e.stored())
		})
	}
}

func TestProduceResumesInATopicThatHasOnlyItsEarlierBatches(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		s := e.socket()
		requireStoredAt(t, 0, s.produce(batchWith("saved").numbered(0)))
		requireStoredAt(t, 1, s.produce(batchWith("lost").numbered(1)))
		require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
		e.createTopic("orders", 1)
		requireStoredAt(t, 0, e.socket().produce(batchWith("saved").numbered(0))) // as a restore leaves it
		require.Equal(t, kerr.NotEnoughReplicas.Code, s.produce(batchWith("b").numbered(3)).ErrorCode, "it must not overtake a")
		for _, clean := range []bool{false, true, true} { // then as duplicates, from the log and from a checkpoint
			s.send(batchWith("a").numbered(2).request())
			s.send(batchWith("b").numbered(3).request())
			requireStoredAt(t, 1, s.produced())
			requireStoredAt(t, 2, s.produced())
			e.broker.Restart(clean)
			s = e.socket()
		}
		require.Equal(t, []string{"saved", "a", "b"}, e.stored())
	})
}

func TestProduceResumesOnANewConnectionInATopicThatIsCreatedAgain(t *testing.T) {
	for _, missing := range []bool{false, true} {
		testenv.Run(t, func(t *testing.T) {
			e := start(t)
			e.createTopic("orders", 1)
			s := e.socket()
			requireStoredAt(t, 0, s.produce(batchWith("old").numbered(0)))
			require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
			e.broker.DropConnections()
			require.True(t, s.closed())
			s = e.socket()
			if missing {
				require.Equal(t, kerr.UnknownTopicOrPartition.Code, s.produce(batchWith("a").numbered(1)).ErrorCode)
			}
			e.createTopic("orders", 1)
			if missing {
				require.Equal(t, kerr.UnknownTopicOrPartition.Code, s.produce(batchWith("b").numbered(2)).ErrorCode, "it must not overtake a")
			}
			requireStoredAt(t, 0, s.produce(batchWith("a").numbered(1)))
			requireStoredAt(t, 1, s.produce(batchWith("b").numbered(2)))
		})
	}
}

func TestClosedLinesKeepTheMostRecent(t *testing.T) {
	var table closedWriters
	for id := range uint64(2*keptWriters + 1) {
		table.remember(map[partitionName]*partitionWriter{{}: {progress: progress{next: 1, stored: producerEpoch{id: id + 1}}}})
	}
	require.Zero(t, table.find(writerKey{producer: producerEpoch{id: keptWriters}}))
	require.NotZero(t, table.find(writerKey{producer: producerEpoch{id: keptWriters + 1}}))
}

func TestProduceDoesNotResumeAProducerThatTheSameTopicHasForgotten(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		s := e.socket()
		requireStoredAt(t, 0, s.produce(batchWith("old").numbered(0)))
		require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
		e.createTopic("orders", 1)
		requireStoredAt(t, 0, s.produce(batchWith("a").numbered(1)))

		var lost atomic.Int32
		franz := e.franz(kgo.DefaultProduceTopic("orders"), kgo.ProducerOnDataLossDetected(func(string, int32) { lost.Add(1) }))
		require.NoError(t, franz.ProduceSync(t.Context(), kgo.StringRecord("b")).FirstErr())
		for range 8 * 24 { // producers age only while the partition is written
			e.broker.Advance(time.Hour)
			e.publish(client.Message{})
		}
		require.Equal(t, kerr.UnknownProducerID.Code, s.produce(batchWith("c").numbered(2)).ErrorCode)
		require.NoError(t, franz.ProduceSync(t.Context(), kgo.StringRecord("d")).FirstErr())
		require.EqualValues(t, 1, lost.Load())
		require.Equal(t, "abd", strings.Join(e.stored(), ""))
	})
}

func TestProduceCompressesForATopicThatAsksForIt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1, client.TopicCompress(true))
		values := numbers(0, 300, 1000)
		for range 2 {
			requireStoredAt(t, 0, e.socket().produce(batchWith(values...).numbered(0)))
		}
		require.Equal(t, values, e.stored())
		info, err := e.native.DescribeTopic(t.Context(), "orders")
		require.NoError(t, err)
		require.Less(t, info.Partitions[0].Bytes, uint64(30_000))
	})
}

func TestProducerKeepsItsRecordsWhileTheBrokerIsDown(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		producer := e.franz(kgo.DefaultProduceTopic("orders"))
		require.NoError(t, producer.ProduceSync(t.Context(), kgo.StringRecord("before")).FirstErr())

		e.broker.Stop()
		testenv.Sleep(time.Minute) // the client has noticed that its connections have ended
		stored := make(chan error, 1)
		producer.Produce(t.Context(), kgo.StringRecord("during"), func(_ *kgo.Record, err error) { stored <- err })
		testenv.Sleep(time.Minute)
		e.broker.Resume()
		require.NoError(t, <-stored)
	})
}
