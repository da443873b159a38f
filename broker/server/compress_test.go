package server_test

import (
	"bytes"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

var compressOn = protocol.Setting{ID: protocol.SettingCompress, Value: 1}

// connectDecompressing is connect for a client that announces compression. Other peers stand for older clients.
func connectDecompressing(t *testing.T, b *brokertest.Broker) *peer {
	p := dial(t, b.Addr())
	var reply protocol.HelloReply
	require.NoError(t, reply.Decode(p.must(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1, Features: protocol.FeatureCompress}))))
	require.NotZero(t, reply.Features&protocol.FeatureCompress)
	return p
}

func (p *peer) setCompress(topic string, value uint64) {
	p.must(p.call(protocol.OpTopicAlter, 0, 0, topic, protocol.TopicSettings{{ID: protocol.SettingCompress, Value: value}}))
}

// publishCompressed publishes texts(from, n, 100) as one compressed frame, and returns it.
func (p *peer) publishCompressed(handle uint32, from, n int) protocol.Frame {
	f, ok := protocol.AppendCompressed(nil, batch(texts(from, n, 100)...))
	require.True(p.t, ok)
	p.write(run(protocol.LevelTopic, handle, 1, f))
	_, refused := p.ack(handle)
	require.Nil(p.t, refused)
	return f
}

func TestCompressionIsStoredOnlyIfTheTopicEnablesIt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connectDecompressing(t, b)
		p.create("on", compressOn)
		p.create("off", protocol.Setting{ID: protocol.SettingCompress})
		p.setCompress("off", 0)
		_, listed := p.info("off").Settings.Get(protocol.SettingCompress)
		require.False(t, listed, "the topic was never compressed")
		for id, topic := range []string{"off", "on"} {
			h, _ := p.call(protocol.OpOpen, 0, 0, topic, &protocol.Open{})
			require.Equal(t, uint32(id)|protocol.KeyHashMurmur2.Opened(), h.RecordCount(), topic)
			handle := p.open(topic, 0).Handle
			sent := p.publishCompressed(handle, 0, 50)
			p.subscribe(handle, uint32(id+1), protocol.Subscribe{From: protocol.Start, Credit: 1 << 20})
			got, runs := p.collect(0, 50)
			require.Equal(t, listed50, got)
			require.Equal(t, topic == "on", bytes.Equal(sent.Body(), runs[0].frames[0].Body()))
			require.Equal(t, topic == "on", runs[0].frames[0].Compressed())
		}
		h, _ := connect(t, b).call(protocol.OpOpen, 0, 0, "on", &protocol.Open{})
		require.Zero(t, h.RecordCount()&protocol.OpenedCompress, "an older client is not told to compress")
	})
}

var listed50 = listed(0, 50, 100)

func TestCompressionDamageIsRefusedAtPublish(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := connectDecompressing(t, testenv.Start(t))
		p.create("t", compressOn)
		handle := p.open("t", 0).Handle
		good := p.publishCompressed(handle, 0, 50)
		bad := slices.Clone(good)
		bad.Body()[3]++ // the declared size
		bad.Seal()
		p.write(run(protocol.LevelTopic, handle, 2, good, bad))
		_, refused := p.ack(handle)
		require.Equal(t, protocol.BadFrame, refused.Code)
		require.EqualValues(t, 50, p.info("t").Partitions[0].End)
	})
}

func TestCompressionQueueSlicesCompressedFrames(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := connectDecompressing(t, testenv.Start(t))
		p.create("t", compressOn)
		handle := p.open("t", 0).Handle
		p.publishCompressed(handle, 0, 200)
		p.queueSubscribe(handle, 1, "q", 0)
		for at := 0; at < 30; at += 10 {
			p.credit(1, 10)
			d := p.handout()
			require.Equal(t, listed(at, 10, 100), d.records(0), "only what is leased")
			require.False(t, d.frames[0].Compressed())
		}
		p.credit(1, 170)
		d := p.handout()
		require.Equal(t, listed(30, 170, 100), d.messages())
		require.True(t, d.frames[0].Compressed(), "most of a frame is sent as it is stored")
	})
}

func TestCompressionRefusesOlderClients(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p, stream, worker := connectDecompressing(t, b), connect(t, b), connect(t, b)
		p.create("t")
		streamHandle, workerHandle := stream.open("t", 0).Handle, worker.open("t", 0).Handle
		stream.subscribe(streamHandle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 20})
		worker.queueSubscribe(workerHandle, 1, "q", 100)
		stream.quiet()
		worker.quiet()

		p.setCompress("t", 1)
		handle := p.open("t", 0).Handle
		p.publishCompressed(handle, 0, 25)
		p.publishCompressed(handle, 25, 25)
		for _, e := range []*protocol.Error{
			stream.refused(stream.frame()),
			worker.refused(worker.frame()),
			stream.refused(stream.call(protocol.OpSubscribe, 0, streamHandle, "", &protocol.Subscribe{Subscription: 2, From: protocol.Start})),
			worker.refused(worker.call(protocol.OpQueueSubscribe, 0, workerHandle, "",
				&protocol.QueueSubscribe{Subscription: 2, Consumer: 9, Spec: protocol.SubscriptionSpec{Name: "q", From: protocol.Start}})),
		} {
			require.Equal(t, protocol.Unsupported, e.Code)
			require.Contains(t, e.Detail, "topic t is compressed")
		}

		// With the setting off again, the broker decompresses what the queue still holds, also after a restart.
		p.setCompress("t", 0)
		b.Restart(false)
		worker = connect(t, b)
		worker.queueSubscribe(worker.open("t", 0).Handle, 1, "q", 100)
		got, runs := worker.collectHandouts(50)
		require.Equal(t, listed50, got)
		for _, d := range runs {
			require.EqualValues(t, 1, d.grants[0].Attempt)
			require.False(t, slices.ContainsFunc(d.frames, protocol.Frame.Compressed))
		}
	})
}

func TestCompressionClosesAHermitConsumer(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var log system.Output
		b := testenv.Start(t, brokertest.Options{Log: &log})
		p := connectDecompressing(t, b)
		p.create("t", compressOn)
		handle := p.open("t", 0).Handle
		p.publish(handle, protocol.LevelTopic, "plain")
		p.publishCompressed(handle, 1, 20)
		p.publish(handle, protocol.LevelTopic, "must not overtake")
		hello := protocol.LegacyHello{Kind: protocol.LegacyConsume, Topic: "t", Group: "g"}
		requireClosed := func(c *hermit, reason string) {
			rest, _ := io.ReadAll(c.nc) // the end may be a reset
			require.Empty(t, rest)
			require.Contains(t, log.String(), reason)
		}
		requireClosed(dialHermit(t, b.Addr(), hello), "the topic is compressed")

		p.setCompress("t", 0)
		c := dialHermit(t, b.Addr(), hello)
		_, _, payload, _ := c.frame()
		require.Equal(t, "plain", payload)
		requireClosed(c, "the batch at offset 1 is compressed")
	})
}

func TestCompressionIsRemovedFromACompactedFrameForAnOlderWorker(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connectDecompressing(t, b)
		p.create("t", compressOn, protocol.Setting{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)}, protocol.Setting{ID: protocol.SettingSegmentAge, Value: 1000})
		var keyed protocol.Batch
		for i, text := range texts(0, 50, 100) {
			require.NoError(t, keyed.Add([]byte{byte(i % 40)}, []byte(text), nil))
		}
		f, _ := protocol.AppendCompressed(nil, keyed.Seal())
		handle := p.open("t", 0).Handle
		p.write(run(protocol.LevelTopic, handle, 1, f))
		_, refused := p.ack(handle)
		require.Nil(t, refused)
		p.setCompress("t", 0)
		testenv.Sleep(time.Minute) // the segment is sealed and compacted

		p, worker := connectDecompressing(t, b), connect(t, b)
		p.subscribe(p.open("t", 0).Handle, 1, protocol.Subscribe{From: protocol.Start, Credit: 1 << 20})
		require.Equal(t, protocol.LayoutCompressedSparse, p.deliver().frames[0].Prelude().Layout)
		worker.queueSubscribe(worker.open("t", 0).Handle, 1, "q", 100)
		got, runs := worker.collectHandouts(40)
		require.Equal(t, listed(10, 40, 100), got)
		require.Equal(t, protocol.LayoutSparse, runs[0].frames[0].Prelude().Layout)
	})
}

func TestCompressionWithOlderClientsInACluster(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var log system.Output
		c := clustertest.Start(t, clustertest.Options{Log: &log})
		dialFirst := func(first []byte) net.Conn {
			nc, err := c.Dial(t.Context(), "tcp", c.Nodes[0].Addr)
			require.NoError(t, err)
			t.Cleanup(func() { nc.Close() })
			_, err = nc.Write(first)
			require.NoError(t, err)
			return nc
		}
		p := newPeer(t, dialFirst(nil))
		p.must(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}))
		p.create("t", compressOn)
		c.Settle()
		c.Transfer("t", 0, c.Nodes[1])
		handle := p.open("t", 0).Handle
		p.publishCompressed(handle, 0, 20)
		e := p.refused(p.call(protocol.OpSubscribe, 0, handle, "", &protocol.Subscribe{Subscription: 1, From: protocol.Start}))
		require.Contains(t, e.Detail, "topic t is compressed")

		hello := protocol.LegacyHello{Kind: protocol.LegacyConsume, Topic: "t", Group: "g"}
		for _, reason := range []string{"the topic is compressed", "the batch at offset 0 is compressed"} {
			rest, _ := io.ReadAll(dialFirst(hello.AppendTo(nil))) // the end may be a reset
			require.Empty(t, rest)
			require.Contains(t, log.String(), reason)
			require.Less(t, strings.Count(log.String(), reason), 3, "the relay tried again")
			p.setCompress("t", 0)
			c.Settle()
		}
	})
}
