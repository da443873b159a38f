package kafka

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// storesCompressed publishes a batch of two frames to orders, and reports whether it takes little space.
func (e *env) storesCompressed(s *socket, with kgo.CompressionCodec) bool {
	size := func() uint64 {
		info, err := e.native.DescribeTopic(e.t.Context(), "orders")
		require.NoError(e.t, err)
		return info.Partitions[0].Bytes
	}
	before, values := size(), numbers(0, 100, 1000)
	b := batchWith(values...)
	if with != kgo.NoCompression() {
		b.compressed(e.t, with)
	}
	r := s.produce(b)
	require.Zero(e.t, r.ErrorCode)
	require.Equal(e.t, values, valuesOf(s.fetch(fetchFrom(r.BaseOffset)).Records))
	return size()-before < 10_000
}

func noise(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b) // never fails
	return b
}

func TestCompressionTypeDecidesHowABatchIsStored(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1, client.TopicCompression(protocol.CompressionLZ4))
		require.Equal(t, "lz4", e.overrides()[compressionType])
		s := e.socket()
		require.True(t, e.storesCompressed(s, kgo.NoCompression()))

		require.NoError(t, e.alterOrders(kadm.AlterConfig{Name: compressionType, Value: new("uncompressed")}))
		require.False(t, e.storesCompressed(s, kgo.Lz4Compression()))

		require.NoError(t, e.alterOrders(kadm.AlterConfig{Name: compressionType, Value: new("zstd")}))
		require.EqualValues(t, protocol.CompressionLZ4, e.setting("orders", protocol.SettingCompression))
		require.Equal(t, "zstd", e.overrides()[compressionType])

		require.NoError(t, e.alterOrders(kadm.AlterConfig{Name: compressionType, Op: kadm.DeleteConfig}))
		require.NotContains(t, e.overrides(), compressionType)
		require.False(t, e.storesCompressed(s, kgo.NoCompression()))
		for _, with := range []kgo.CompressionCodec{kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression()} {
			require.True(t, e.storesCompressed(s, with))
		}
	})
}

func TestSizeLimitsCountCompressedBytes(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		s, values := e.socket(), numbers(0, 3, 3<<19)
		large := batchWith(values...).numbered(0).compressed(t, kgo.SnappyCompression())
		for range 2 {
			requireStoredAt(t, 0, s.produce(large))
		}
		require.True(t, slices.Equal(values, e.stored()))
		refused := func(b *rawBatch, text string) {
			r := s.produce(b)
			require.Equal(t, kerr.MessageTooLarge.Code, r.ErrorCode)
			require.Contains(t, *r.ErrorMessage, text)
		}
		refused(batchWith(string(noise(1<<20))).compressed(t, kgo.SnappyCompression()), "max_message_bytes")
		refused(batchWith(slices.Repeat([]string{string(noise(900_000))}, 5)...).compressed(t, kgo.SnappyCompression()), "as it is stored")
		refused(batchWith("a", strings.Repeat("b", protocol.MaxRun)).compressed(t, kgo.SnappyCompression()), "a record takes")
		for _, size := range []int{protocol.MaxRun - 20, 5_000_000} {
			refused(batchWith(strings.Repeat("b", size)), "a record takes")
			refused(batchWith(strings.Repeat("b", size)).compressed(t, kgo.SnappyCompression()), "a record takes")
		}
		for text, bomb := range map[string]*rawBatch{
			"a record takes more than 4194304 bytes without compression":   batchWith("a"),
			"the batch takes more than 67108864 bytes without compression": batchWith("a", "b"),
		} {
			bomb.Attributes, bomb.Records = int16(codecSnappy), binary.AppendUvarint(nil, protocol.MaxLZ4Run+1)
			refused(bomb, text)
		}
		e.requireNoMemoryInUse()
	})
}

// hexText is a value that LZ4 hardly shrinks, and that gzip and zstd halve. franz-go's zstd needs some repeated text.
func hexText(size int) string {
	var text []byte
	for digest := range slices.Chunk(noise(size/2), 32) {
		text = hex.AppendEncode(append(text, " sha256:"...), digest)
	}
	return string(text[:size])
}

func TestARecordThatFitsAsItWasSentIsStored(t *testing.T) {
	const limit = 100_000
	fits, exceeds := hexText(limit*14/10), hexText(limit*26/10)
	for _, begin := range setups {
		for _, deflate := range []bool{false, true} {
			testenv.Run(t, func(t *testing.T) {
				e := begin(t)
				e.createTopic("orders", 1, client.TopicMaxMessageBytes(limit), client.TopicCompress(deflate))
				s := e.socket()
				for i, with := range []kgo.CompressionCodec{kgo.ZstdCompression(), kgo.GzipCompression()} {
					requireStoredAt(t, int64(2*i), s.produce(batchWith("small", fits).numbered(int32(2*i)).compressed(t, with)))
					r := e.socket().produce(batchWith(exceeds).compressed(t, with))
					require.Equal(t, kerr.MessageTooLarge.Code, r.ErrorCode)
					require.Contains(t, *r.ErrorMessage, "as it was sent")
				}
				want := []string{"small", fits, "small", fits}
				require.True(t, slices.Equal(want, e.stored()))
				require.True(t, slices.Equal(want, valuesOf(poll(t, e.franz(kgo.ConsumeTopics("orders")), len(want)))))
				require.Equal(t, kerr.MessageTooLarge.Code, s.produce(batchWith(fits)).ErrorCode)
			})
		}
	}
}

func TestARecordThatFitsAsItWasSentIsRedriven(t *testing.T) {
	const limit = 100_000
	value := hexText(limit * 14 / 10)
	for _, options := range []client.RedriveOptions{{}, {OnlyFailed: true}} {
		testenv.Run(t, func(t *testing.T) {
			e := start(t)
			e.createTopic("orders", 1, client.TopicMaxMessageBytes(limit))
			e.createTopic("small", 1, client.TopicMaxMessageBytes(limit/2))
			requireStoredAt(t, 0, e.socket().produce(batchWith(value).compressed(t, kgo.ZstdCompression())))
			jobs, err := e.native.Queue("orders", "workers", client.BeginAt(protocol.Start))
			require.NoError(t, err)
			failNext := func() {
				for job, err := range jobs.Deliveries(t.Context()) {
					require.NoError(t, err)
					require.True(t, value == string(job.Value))
					require.NoError(t, job.Dead(t.Context(), "failed"))
					break
				}
				testenv.Sleep(time.Minute)
			}
			failNext()

			_, err = e.native.Redrive(t.Context(), "orders.dlq", client.RedriveOptions{Into: "small"})
			require.ErrorIs(t, err, protocol.TooLarge)
			stats, err := e.native.Redrive(t.Context(), "orders.dlq", options)
			require.NoError(t, err)
			require.EqualValues(t, 1, stats.Redriven)
			failNext()
		})
	}
}

func TestAnUncompressedTopicCountsUncompressedBytes(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		require.NoError(t, e.define("orders", map[string]string{compressionType: "uncompressed", maxMessageBytes: "10000"}))
		require.Equal(t, kerr.MessageTooLarge.Code, e.socket().produce(batchWith(hexText(14_000)).compressed(t, kgo.ZstdCompression())).ErrorCode)
	})
}

func TestARequestThatHasEndedDecompressesNothing(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := new(exchange).expand(ctx, codecLZ4, []byte(lz4Header), protocol.MaxLZ4Run)
	require.ErrorIs(t, err, context.Canceled)
}

func TestFetchCompressesWithACodecThatTheClientHas(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		values := []string{"skipped", string(noise(lz4BlockSize)) + strings.Repeat("v", lz4BlockSize), strings.Repeat("w", 1000), "x", strings.Repeat("y", 1000)}
		requireStoredAt(t, 0, e.socket().produce(batchWith(values[:4]...).compressed(t, kgo.SnappyCompression())))
		requireStoredAt(t, 4, e.socket().produce(batchWith(values[4])))
		for software, want := range map[string]codec{"": codecGzip, "kafka-python": codecGzip, javaClient: codecLZ4, "librdkafka": codecLZ4, "kgo": codecSnappy, "sarama": codecSnappy} {
			s := e.socket()
			if software != "" {
				s.ask(&kmsg.ApiVersionsRequest{Version: 3, ClientSoftwareName: software})
			}
			records := s.fetch(fetchFrom(1)).Records
			require.True(t, slices.Equal(values[1:], valuesOf(records)))
			require.EqualValues(t, want, records[0].Attrs.CompressionType(), software)
			require.EqualValues(t, codecNone, records[3].Attrs.CompressionType(), "it is stored plain")
			require.EqualValues(t, codecNone, s.fetch(fetchFrom(3)).Records[0].Attrs.CompressionType(), "it would grow")
		}
	})
}

func TestShareFetchCompressesWhatIsStoredCompressed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		e.ensureWorkers(client.RetryBackoff(0, 0))
		values := numbers(0, 4, 1000)
		requireStoredAt(t, 0, e.socket().produce(batchWith(values...).compressed(t, kgo.SnappyCompression())))
		k := e.taker()
		require.Equal(t, "0-2#1", k.take(3))
		require.Equal(t, values[:3], k.values)
		require.NoError(t, k.settle(ackOf(0, 2, ackAccept, ackRelease, ackAccept)))
		require.Equal(t, "1-1#2 3-3#1", k.take(9))
		require.Equal(t, []string{values[1], values[3]}, k.values)
		require.Less(t, len(k.last.Topics[0].Partitions[0].Records), 1000)
	})
}
