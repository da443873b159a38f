package server_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkabatch"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/wiretest"
)

// publishKafka publishes texts(0, 60, size) in frames of ten records: one for each codec, a plain one and an LZ4 one.
func (p *peer) publishKafka(t *testing.T, size int) {
	for i, codec := range wiretest.KafkaCodecs {
		require.Nil(t, p.sendFrames(wiretest.KafkaFrame(codec, wiretest.KafkaValues(texts(10*i, 10, size)...)...)))
	}
	require.Nil(t, p.sendFrames(batch(texts(40, 10, size)...)))
	require.Nil(t, p.sendFrames(asLZ4(t, batch(texts(50, 10, size)...))))
}

func TestKafkaFrameIsRefusedWhereTheTopicForbidsIt(t *testing.T) {
	for _, c := range []struct {
		setting           protocol.Setting
		plain, compressed bool
	}{
		{protocol.Setting{ID: protocol.SettingConvertKafka}, true, true},
		{protocol.Setting{ID: protocol.SettingConvertKafka, Value: 1}, false, false},
		{protocol.Setting{ID: protocol.SettingLogAppendTime, Value: 1}, false, false},
		{protocol.Setting{ID: protocol.SettingCompress, Value: 1}, false, false},
		{protocol.Setting{ID: protocol.SettingCompression, Value: uint64(protocol.CompressionNone)}, true, false},
	} {
		testenv.Run(t, func(t *testing.T) {
			b := testenv.Start(t, brokertest.Options{})
			p := dial(t, b.Addr()).greetWith(protocol.FeatureKafka, 0)
			p.create("t", c.setting)
			h, _ := p.call(protocol.OpOpen, 0, 0, "t", &protocol.Open{})
			require.Equal(t, c.plain, h.RecordCount()&protocol.OpenedKeepsKafka != 0)
			h, _ = connect(t, b).call(protocol.OpOpen, 0, 0, "t", &protocol.Open{})
			require.Zero(t, h.RecordCount()&protocol.OpenedKeepsKafka)
			for codec, kept := range map[kafkabatch.Codec]bool{kafkabatch.None: c.plain, kafkabatch.Gzip: c.compressed} {
				if refused := p.sendFrames(wiretest.KafkaFrame(codec, wiretest.KafkaValues("v")...)); kept {
					require.Nil(t, refused)
				} else {
					require.Equal(t, protocol.Unsupported, refused.Code)
				}
			}
		})
	}
}

// It uses real sockets and files, because the stored bytes must not reach sendfile.
func TestKafkaFramesReachEveryReader(t *testing.T) {
	const n = 60
	for _, size := range []int{100, 70_000} {
		b := brokertest.Start(t)
		connect(t, b).publishKafka(t, size)
		for i, features := range []uint64{0, protocol.FeatureLZ4, protocol.FeatureKafka} {
			reader := func() *peer { return dial(t, b.Addr()).greetWith(features, 0) }
			got, runs := reader().streamAll().collect(0, n)
			require.Equal(t, listed(0, n, size), got)
			var frames []protocol.Frame
			for _, d := range runs {
				frames = append(frames, d.frames...)
			}
			require.Equal(t, features == protocol.FeatureKafka, slices.ContainsFunc(frames, protocol.Frame.Kafka))
			require.Equal(t, features == protocol.FeatureLZ4, slices.ContainsFunc(frames, protocol.Frame.LZ4))

			worker, at := reader(), 0
			worker.queueSubscribe(worker.open("t", 0).Handle, 1, []string{"a", "b", "c"}[i], 0)
			for _, credit := range []int{1, 8, n - 9} { // a slice, most of a frame, and whole frames
				worker.credit(1, uint32(credit))
				got, runs := worker.collectHandouts(credit)
				require.Equal(t, listed(at, credit, size), got)
				for _, d := range runs {
					isSlice := credit == 1 && size > 100
					mayBeKafka := features == protocol.FeatureKafka && !isSlice
					require.True(t, mayBeKafka || !slices.ContainsFunc(d.frames, protocol.Frame.Kafka))
				}
				at += credit
			}
		}

		legacy := dialHermit(t, b.Addr(), protocol.LegacyHello{Kind: protocol.LegacyConsume, Topic: "t", Group: "g"})
		for _, want := range texts(0, n, size) {
			_, _, payload, _ := legacy.frame()
			require.Equal(t, want, payload)
		}
	}
}

func TestKafkaFrameThatShrinksReachesAnOlderReader(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := connect(t, testenv.Start(t))
		for at := range 5 {
			require.Nil(t, p.sendFrames(wiretest.KafkaFrame(kafkabatch.Gzip, wiretest.KafkaValues(texts(at, 1, 10)...)...)))
			require.Nil(t, p.sendFrames(wiretest.KafkaFrame(kafkabatch.None, wiretest.KafkaValues(texts(at, 1, 10)...)...)))
		}
		d := p.streamAll().deliver()
		require.Len(t, d.records(0), 10)
		require.False(t, slices.ContainsFunc(d.frames, protocol.Frame.Kafka))
	})
}

func TestKafkaFramesAreReplicatedAndCompacted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		viaFollower := func(features uint64) *peer {
			nc, err := c.Dial(t.Context(), "tcp", c.Nodes[0].Addr)
			require.NoError(t, err)
			t.Cleanup(func() { nc.Close() })
			return newPeer(t, nc).greetWith(features, 0)
		}
		p := viaFollower(protocol.FeatureKafka)
		p.create("t", protocol.Setting{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)}, protocol.Setting{ID: protocol.SettingSegmentAge, Value: 1000})
		c.Settle()
		records := wiretest.KafkaValues(texts(0, 50, 100)...)
		for i := range records {
			records[i].Key = []byte{byte(i % 40)}
		}
		require.Nil(t, p.sendFrames(wiretest.KafkaFrame(kafkabatch.Gzip, records[:25]...)))
		require.Nil(t, p.sendFrames(wiretest.KafkaFrame(kafkabatch.Snappy, records[25:]...)))
		testenv.Sleep(time.Minute) // the segment is sealed and compacted
		c.Transfer("t", 0, c.Nodes[1])

		for features, want := range map[uint64][]protocol.Layout{
			0: {protocol.LayoutSparse, protocol.LayoutPlain},
			protocol.FeatureLZ4 | protocol.FeatureKafka: {protocol.LayoutLZ4Sparse, protocol.LayoutKafka},
		} {
			for _, flags := range []uint16{0, protocol.SubscribeFollower} {
				p := viaFollower(features)
				p.subscribe(p.open("t", 0).Handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 20, Flags: flags})
				d := p.deliver()
				require.Equal(t, want, []protocol.Layout{d.frames[0].Prelude().Layout, d.frames[1].Prelude().Layout})
				require.Equal(t, listed(10, 40, 100), d.records(0))
			}
		}
	})
}

func TestConvertedFlagRaisesTheLimitOnlyWhereItIsNeeded(t *testing.T) {
	plain, kafka := batch(texts(0, 1, 2000)...), wiretest.KafkaFrame(kafkabatch.None, wiretest.KafkaValues(texts(0, 1, 2000)...)...)
	for _, c := range []struct {
		compression protocol.Compression
		frames      []byte
		stored      bool
	}{{protocol.CompressionProducer, plain, true}, {protocol.CompressionProducer, kafka, false}, {protocol.CompressionNone, plain, false}} {
		testenv.Run(t, func(t *testing.T) {
			p := connect(t, testenv.Start(t))
			p.create("t", protocol.Setting{ID: protocol.SettingMaxMessageBytes, Value: 1024},
				protocol.Setting{ID: protocol.SettingCompression, Value: uint64(c.compression)})
			handle := p.open("t", 0).Handle
			flagged := run(protocol.LevelTopic, handle, 1, c.frames)
			protocol.HeaderOf(flagged).SetRunFlags(rpc.RunConverted)
			p.write(flagged)
			if _, refused := p.ack(handle); c.stored {
				require.Nil(t, refused)
			} else {
				require.Equal(t, protocol.TooLarge, refused.Code)
			}
		})
	}
}
