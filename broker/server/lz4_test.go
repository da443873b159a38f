package server_test

import (
	"bytes"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func (p *peer) greetWith(features uint64, maxFrame uint32) *peer {
	p.must(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1, Features: features, MaxFrame: maxFrame}))
	return p
}

func asLZ4(t *testing.T, plain protocol.Frame) protocol.Frame {
	f, ok := protocol.AppendLZ4(nil, plain, nil)
	require.True(t, ok)
	return f
}

// sendFrames publishes a run to the topic t.
func (p *peer) sendFrames(frames []byte) *protocol.Error {
	handle := p.open("t", 0).Handle
	p.write(run(protocol.LevelTopic, handle, 1, frames))
	_, refused := p.ack(handle)
	return refused
}

// streamAll subscribes to the topic t from its start.
func (p *peer) streamAll() *peer {
	p.subscribe(p.open("t", 0).Handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 30})
	return p
}

// publishMixed publishes texts(0, n, size) in frames of ten records, of which every third is plain.
func (p *peer) publishMixed(t *testing.T, n, size int) {
	for at := 0; at < n; at += 10 {
		f := protocol.Frame(batch(texts(at, 10, size)...))
		if at%30 != 10 {
			f = asLZ4(t, f)
		}
		require.Nil(t, p.sendFrames(f))
	}
}

func TestLZ4IsStoredUnlessTheTopicForbidsIt(t *testing.T) {
	for _, c := range []struct {
		setting protocol.Compression
		items   uint32
	}{
		{protocol.CompressionProducer, protocol.OpenedKeepsLZ4},
		{protocol.CompressionLZ4, protocol.OpenedKeepsLZ4 | protocol.OpenedLZ4},
		{protocol.CompressionNone, 0},
	} {
		testenv.Run(t, func(t *testing.T) {
			b := testenv.Start(t, brokertest.Options{})
			p := dial(t, b.Addr()).greetWith(protocol.FeatureLZ4, 0)
			p.create("t", protocol.Setting{ID: protocol.SettingMaxMessageBytes, Value: 1024}, protocol.Setting{ID: protocol.SettingKeyHash})
			h, _ := p.call(protocol.OpTopicAlter, 0, 0, "t", protocol.TopicSettings{{ID: protocol.SettingCompression, Value: uint64(c.setting)}})
			require.Zero(t, h.Status())
			h, _ = p.call(protocol.OpOpen, 0, 0, "t", &protocol.Open{})
			require.Equal(t, c.items, h.RecordCount())
			h, _ = connect(t, b).call(protocol.OpOpen, 0, 0, "t", &protocol.Open{})
			require.Zero(t, h.RecordCount())

			kept := c.items != 0
			p.publishMixed(t, 10, 100)
			largeRecord := asLZ4(t, batch(texts(0, 1, 2000)...))
			largeRun := bytes.Repeat(asLZ4(t, batch(texts(0, 100, 1000)...)), 42)
			for _, frames := range [][]byte{largeRecord, largeRun} {
				if refused := p.sendFrames(frames); kept {
					require.Nil(t, refused)
				} else {
					require.Equal(t, protocol.TooLarge, refused.Code)
				}
			}
			require.Equal(t, kept, p.streamAll().deliver().frames[0].LZ4())
		})
	}
}

func TestOpenReportsMaxBacklog(t *testing.T) {
	for setting, want := range map[protocol.Compression]uint32{
		protocol.CompressionProducer: protocol.OpenedKeepsLZ4 | protocol.OpenedMaxBacklog,
		protocol.CompressionLZ4:      protocol.OpenedKeepsLZ4 | protocol.OpenedLZ4 | protocol.OpenedMaxBacklog,
	} {
		testenv.Run(t, func(t *testing.T) {
			p := dial(t, testenv.Start(t).Addr()).greetWith(protocol.FeatureLZ4, 0)
			p.create("t", protocol.Setting{ID: protocol.SettingMaxBacklog, Value: 1000},
				protocol.Setting{ID: protocol.SettingCompression, Value: uint64(setting)})
			h, _ := p.call(protocol.OpOpen, 0, 0, "t", &protocol.Open{})
			require.Equal(t, want|protocol.KeyHashMurmur2.Opened(), h.RecordCount())
		})
	}
}

// It uses real sockets and files, because the stored bytes must not reach sendfile.
func TestLZ4IsDecompressedForOlderReaders(t *testing.T) {
	for size, n := range map[int]int{100: 300, 70_000: 40} {
		b := brokertest.Start(t)
		connect(t, b).publishMixed(t, n, size)
		limit := 35 * size
		requirePlain := func(frames []protocol.Frame) {
			require.False(t, slices.ContainsFunc(frames, protocol.Frame.Compressed))
			require.LessOrEqual(t, len(slices.Concat(frames...)), min(limit, protocol.MaxDeliver))
		}
		older := func() *peer { return dial(t, b.Addr()).greetWith(protocol.FeatureCompress, uint32(limit)) }

		got, runs := older().streamAll().collect(0, n)
		require.Equal(t, listed(0, n, size), got)
		for _, d := range runs {
			requirePlain(d.frames)
		}

		worker, at := older(), 0
		worker.queueSubscribe(worker.open("t", 0).Handle, 1, "q", 0)
		for _, credit := range []int{1, 8, n - 9} { // a slice, most of a frame, and whole frames
			worker.credit(1, uint32(credit))
			got, runs := worker.collectHandouts(credit)
			require.Equal(t, listed(at, credit, size), got)
			for _, d := range runs {
				requirePlain(d.frames)
			}
			at += credit
		}

		legacy := dialHermit(t, b.Addr(), protocol.LegacyHello{Kind: protocol.LegacyConsume, Topic: "t", Group: "g"})
		runtime.GC() // it may take the decompressed frame
		for _, want := range texts(0, n, size) {
			_, _, payload, _ := legacy.frame()
			require.Equal(t, want, payload)
		}
	}
}

func TestLZ4CountsDecompressedAgainstAnOlderReadersLimits(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		p.publishMixed(t, 30, 1000)
		p.subscribe(p.open("t", 0).Handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 2000})
		require.Len(t, p.deliver().frames, 1)
		p.quiet()

		stream, worker := dial(t, b.Addr()).greetWith(0, 5000), dial(t, b.Addr()).greetWith(0, 5000)
		worker.queueSubscribe(worker.open("t", 0).Handle, 1, "q", 10)
		require.Equal(t, protocol.TooLarge, stream.refused(stream.streamAll().frame()).Code)
		require.Equal(t, protocol.TooLarge, worker.refused(worker.frame()).Code)
	})
}

func TestLZ4IsSlicedForAQueueOnAnyTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := dial(t, testenv.Start(t).Addr()).greetWith(protocol.FeatureLZ4, 0)
		p.publishMixed(t, 10, 1000)
		p.queueSubscribe(p.open("t", 0).Handle, 1, "q", 2)
		d := p.handout()
		require.Equal(t, listed(0, 2, 1000), d.records(0))
	})
}

func TestLZ4DamageStaysVisibleToAnOlderReader(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Dir: t.TempDir()})
		p := connect(t, b)
		p.publishMixed(t, 10, 100)
		stored := asLZ4(t, batch(texts(0, 10, 100)...))
		overwrite(t, walOf(t, b.Dir()), int64(len(stored)-protocol.TailSize-1), "!") // a literal, so the block stays valid
		deliver, _ := p.streamAll().frame()
		h, payload := p.frame()
		require.EqualValues(t, deliver.RunBytes(), h.FrameSize())
		_, err := protocol.CheckStored(append(h[:], payload...), protocol.MaxDataFrame)
		require.ErrorIs(t, err, protocol.BadChecksum)
		p.quiet()
	})
}

func TestLZ4CompactedFramesReachEveryReaderOfACluster(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		viaFollower := func(features uint64) *peer {
			nc, err := c.Dial(t.Context(), "tcp", c.Nodes[0].Addr)
			require.NoError(t, err)
			t.Cleanup(func() { nc.Close() })
			return newPeer(t, nc).greetWith(features, 0)
		}
		p := viaFollower(protocol.FeatureLZ4)
		p.create("t", protocol.Setting{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)}, protocol.Setting{ID: protocol.SettingSegmentAge, Value: 1000})
		c.Settle()
		var keyed protocol.Batch
		for i, text := range texts(0, 50, 100) {
			require.NoError(t, keyed.Add([]byte{byte(i % 40)}, []byte(text), nil))
		}
		require.Nil(t, p.sendFrames(asLZ4(t, keyed.Seal())))
		testenv.Sleep(time.Minute) // the segment is sealed and compacted
		c.Transfer("t", 0, c.Nodes[1])

		for features, want := range map[uint64]protocol.Layout{0: protocol.LayoutSparse, protocol.FeatureLZ4: protocol.LayoutLZ4Sparse} {
			for _, flags := range []uint16{0, protocol.SubscribeFollower} {
				p := viaFollower(features)
				p.subscribe(p.open("t", 0).Handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 20, Flags: flags})
				d := p.deliver()
				require.Equal(t, want, d.frames[0].Prelude().Layout)
				require.Equal(t, listed(10, 40, 100), d.records(0))
			}
		}
		worker := viaFollower(0)
		worker.queueSubscribe(worker.open("t", 0).Handle, 1, "q", 2)
		got, runs := worker.collectHandouts(2)
		require.Equal(t, listed(10, 2, 100), got)
		require.Equal(t, protocol.LayoutSparse, runs[0].frames[0].Prelude().Layout)
	})
}

func TestLZ4StalledOlderReadersHoldNoBuffer(t *testing.T) {
	system.Test(t)
	if runtime.GOOS != "linux" {
		t.Skip("needs non-blocking writes")
	}
	const n, size = 150, 40_000
	b := brokertest.Start(t)
	p := connect(t, b)
	for at := 0; at < n; at += 10 {
		require.Nil(t, p.sendFrames(asLZ4(t, batch(texts(at, 10, size)...))))
	}
	stream := newPeer(t, dialNarrow(t, b.Addr())).greetWith(0, 0).streamAll()
	worker := newPeer(t, dialNarrow(t, b.Addr())).greetWith(0, 0)
	worker.queueSubscribe(worker.open("t", 0).Handle, 1, "q", n)
	stalled(t, b, 2, 64<<20)
	runtime.GC() // it takes the decompressed frames
	got, _ := stream.collect(0, n)
	require.Equal(t, listed(0, n, size), got)
	got, _ = worker.collectHandouts(n)
	require.Equal(t, listed(0, n, size), got)
}

func TestLZ4IsFoundBetweenPlainSegments(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, _ := queueOn(t, protocol.Setting{ID: protocol.SettingSegmentAge, Value: 1000})
		older := connect(t, b).streamAll() // before the first LZ4 frame
		for at := 0; at < 30; at += 10 {
			f := protocol.Frame(batch(texts(at, 10, 100)...))
			if at == 10 {
				f = asLZ4(t, f)
			}
			require.Nil(t, p.sendFrames(f))
			d := older.deliver()
			require.False(t, d.frames[0].Compressed())
			require.Equal(t, listed(at, 10, 100), d.records(0))

			part := partition(t, b, "t", 0)
			cursor, err := part.Reader().Stretch(false).Seek(uint64(at))
			require.NoError(t, err)
			section, err := part.Reader().Next(&cursor, protocol.NoStop, 1)
			require.NoError(t, err)
			require.Equal(t, f.LZ4(), section.MayHaveLZ4())
			section.Release()
			testenv.Sleep(5 * time.Second) // the segment is sealed
		}
	})
}

func TestLZ4DelayedFrameIsDecompressedForAnOlderReader(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, p, _ := queueOn(t)
		delayed := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: uint64(time.Now().Add(time.Second).UnixNano())}}
		require.NoError(t, delayed.Add(nil, []byte(texts(0, 1, 1000)[0]), nil))
		require.Nil(t, p.sendFrames(asLZ4(t, delayed.Seal())))
		testenv.Sleep(2 * time.Second)
		for _, features := range []uint64{0, protocol.FeatureLZ4} {
			d := dial(t, b.Addr()).greetWith(features, 0).streamAll().deliver()
			require.Equal(t, features != 0, slices.ContainsFunc(d.frames, protocol.Frame.LZ4))
			require.Equal(t, listed(0, 1, 1000), d.records(0))
		}
	})
}
