package client_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// jsonTopic is the topic "t" with a client and a default producer.
type jsonTopic struct {
	*testing.T
	c *client.Client
	p *client.Producer
}

func newJSONTopic(t *testing.T, c *client.Client, opts ...client.TopicOption) jsonTopic {
	p, err := c.NewProducer()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, p.Close(context.Background())) })
	j := jsonTopic{t, c, p}
	j.ensure(opts...)
	return j
}

func (j jsonTopic) ensure(opts ...client.TopicOption) {
	_, err := j.c.EnsureTopic(j.Context(), "t", opts...)
	require.NoError(j, err)
}

func jsonValue(i int) string {
	return fmt.Sprintf(`{"id":%04d,"event":"page_view","url":"https://shop.example/products","agent":"Mozilla/5.0 (X11; Linux x86_64)"}`, i)
}

func jsonValues(from, to int) (list []string) {
	for i := from; i < to; i++ {
		list = append(list, jsonValue(i))
	}
	return list
}

// send publishes the messages [from, to) to a partition as one batch, with keys k0 to k<keys-1> in turn. It reports whether the
// log grew by less than half of their size.
func (j jsonTopic) send(partition uint32, from, to, keys int) (compressed bool) {
	var b client.Batch
	for i := from; i < to; i++ {
		require.NoError(j, b.Add(fmt.Appendf(nil, "k%d", i%keys), []byte(jsonValue(i))))
	}
	before, size := j.stored(), b.Size()
	_, err := j.p.SendBatch(j.Context(), "t", partition, &b)
	require.NoError(j, err)
	return j.stored()-before < size/2
}

func (j jsonTopic) stored() (bytes int) {
	info, err := j.c.DescribeTopic(j.Context(), "t")
	require.NoError(j, err)
	for _, p := range info.Partitions {
		bytes += int(p.Bytes)
	}
	return bytes
}

func (j jsonTopic) read(topic string, opts ...client.ReadOption) (values []string) {
	for rec, err := range j.c.Read(j.Context(), topic, append(opts, client.Until(protocol.End))...) {
		require.NoError(j, err)
		values = append(values, string(rec.Value))
	}
	return values
}

// take acks and returns the next n deliveries of a queue.
func (j jsonTopic) take(n int, opts ...client.QueueOption) (values []string) {
	q, err := j.c.Queue("t", "q", append(opts, client.BeginAt(protocol.Start))...)
	require.NoError(j, err)
	for d, err := range q.Deliveries(j.Context()) {
		require.NoError(j, err)
		require.NoError(j, d.Ack(j.Context()))
		if values = append(values, string(d.Value)); len(values) == n {
			break
		}
	}
	return values
}

// takeUnsettled returns what a queue delivers within a second while nothing is settled.
func (j jsonTopic) takeUnsettled(opts ...client.QueueOption) (values []string) {
	q, err := j.c.Queue("t", "q", append(opts, client.BeginAt(protocol.Start))...)
	require.NoError(j, err)
	ctx, cancel := context.WithTimeout(j.Context(), time.Second)
	defer cancel()
	for d, err := range q.Deliveries(ctx) {
		if err != nil {
			require.ErrorIs(j, err, context.DeadlineExceeded)
			break
		}
		values = append(values, string(d.Value))
	}
	return values
}

// group returns the next n records of a group whose loop leaves each batch after 30 records.
func (j jsonTopic) group(n int) (values []string) {
	g, err := j.c.JoinGroup("g", []string{"t"}, client.InitialPosition(protocol.Start))
	require.NoError(j, err)
	for b, err := range g.Batches(j.Context()) {
		require.NoError(j, err)
		var kept [][]byte
		for rec := range b.Records() {
			if len(kept) == 30 {
				break
			}
			kept = append(kept, rec.Value)
		}
		for _, v := range kept {
			values = append(values, string(v))
		}
		if len(values) >= n {
			break
		}
	}
	return values
}

func eachCodec(t *testing.T, test func(*testing.T, client.TopicOption)) {
	for name, codec := range map[string]client.TopicOption{"deflate": client.TopicCompress(true), "lz4": client.TopicCompression(protocol.CompressionLZ4)} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) { test(t, codec) })
		})
	}
}

func TestCompressingSeveralRunsAtOnceKeepsTheirOrder(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		j := newJSONTopic(t, b.Client(), client.TopicCompression(protocol.CompressionLZ4))
		want := jsonValues(0, 10_000)
		j.send(0, 0, 1, 1)
		b.DropAnswersAfter(0) // all batches are ready when the producer reconnects
		for _, value := range want[1:] {
			require.NoError(t, j.p.Async(client.Message{Topic: "t", Value: []byte(value)}, nil))
		}
		require.NoError(t, j.p.Flush(t.Context()))
		require.Equal(t, want, j.read("t", client.From(protocol.Start)))
		require.Less(t, j.stored(), len(want)*len(want[0])/2)
	})
}

func TestCompressionDoesNotHideAnOversizedMessageOfABatch(t *testing.T) {
	eachCodec(t, func(t *testing.T, codec client.TopicOption) {
		const limit = 2 << 10
		j := newJSONTopic(t, testenv.Start(t).Client(), codec, client.TopicMaxMessageBytes(limit))
		send := func(size int) error {
			var b client.Batch
			require.NoError(t, b.Add(nil, make([]byte, 100)))
			require.NoError(t, b.Add(nil, make([]byte, size)))
			_, err := j.p.SendBatch(t.Context(), "t", 0, &b)
			return err
		}
		require.ErrorIs(t, send(limit+1), protocol.TooLarge)
		require.NoError(t, send(limit))
		require.Len(t, j.read("t"), 2)
		require.Less(t, j.stored(), limit/2, "a batch within the limit is compressed")
	})
}

func TestCompressedTopicIsReadEveryWay(t *testing.T) {
	eachCodec(t, func(t *testing.T, codec client.TopicOption) {
		b := testenv.Start(t)
		j := newJSONTopic(t, b.Client(), codec)
		require.True(t, j.send(0, 0, 50, 50))
		b.DropAnswersAfter(0) // the next batch is sent twice
		require.True(t, j.send(0, 50, 100, 50))
		b.Restart(false)

		require.Equal(t, jsonValues(0, 100), j.read("t", client.From(protocol.Start)))
		require.Equal(t, jsonValues(75, 100), j.read("t", client.From(protocol.At(75))))
		require.Equal(t, jsonValues(0, 100), j.group(100))
		require.Equal(t, jsonValues(0, 100), j.take(100))
		for f, err := range raw.Of(j.c).Frames(t.Context(), "t", client.From(protocol.Start),
			client.Until(protocol.End)) {
			require.NoError(t, err)
			require.Zero(t, f.Prelude().Codec)
			require.Equal(t, f.Sum(), f.Check())
		}
		var published []uint64
		for e, err := range j.c.Trace(t.Context(), "t", protocol.Trace{Kind: protocol.TraceKey, Value: "k7", From: protocol.Start, To: protocol.End}) {
			require.NoError(t, err)
			if e.Kind == protocol.TracePublished {
				published = append(published, e.Offset)
			}
		}
		require.Equal(t, []uint64{7, 57}, published)
	})
}

func TestCompressSettingIsFollowedByProducers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		j := newJSONTopic(t, testenv.Start(t).Client())
		require.False(t, j.send(0, 0, 20, 1))
		j.ensure(client.TopicCompress(true))
		testenv.Sleep(6 * time.Second)
		require.True(t, j.send(0, 20, 40, 1))
		j.ensure(client.TopicCompress(false))
		require.False(t, j.send(0, 40, 60, 1), "although the producer still compresses")
		require.Equal(t, jsonValues(0, 60), j.read("t", client.From(protocol.Start)))

		j.ensure(client.TopicCompress(true))
		testenv.Sleep(6 * time.Second)
		require.NoError(t, j.c.DeleteTopic(t.Context(), "t"))
		j.ensure()
		require.False(t, j.send(0, 0, 20, 1), "the new topic does not have the setting")
		require.Equal(t, jsonValues(0, 20), j.read("t", client.From(protocol.Start)))
	})
}

func TestCompressedBatchesSupportOrderedKeysAndDeadLetters(t *testing.T) {
	eachCodec(t, func(t *testing.T, codec client.TopicOption) {
		j := newJSONTopic(t, testenv.Start(t).Client(), codec)
		require.True(t, j.send(0, 0, 40, 2))
		require.Equal(t, jsonValues(0, 2), j.takeUnsettled(client.Ordered(), client.Visibility(2*time.Second), client.MaxAttempts(1)), "one message of each key")
		testenv.Sleep(time.Minute)
		require.ElementsMatch(t, jsonValues(0, 2), j.read("t.dlq", client.From(protocol.Start)))
		stats, err := j.c.Redrive(t.Context(), "t.dlq", client.RedriveOptions{})
		require.NoError(t, err)
		require.EqualValues(t, 2, stats.Redriven)
		require.ElementsMatch(t, jsonValues(0, 40), j.take(40, client.Ordered(), client.Visibility(2*time.Second), client.MaxAttempts(1)))
	})
}

func TestCompressedBatchesSupportDelayAndPriority(t *testing.T) {
	eachCodec(t, func(t *testing.T, codec client.TopicOption) {
		j := newJSONTopic(t, testenv.Start(t).Client(), codec)
		require.True(t, j.send(0, 0, 20, 1))
		large, before := fmt.Sprint(jsonValues(0, 50)), j.stored()
		_, err := j.p.Send(t.Context(), client.Message{Topic: "t", Key: []byte("late"), Value: []byte(large), Delay: time.Minute, Lane: client.Critical})
		require.NoError(t, err)
		require.Less(t, j.stored()-before, len(large)/4)
		var keys []string
		for item, err := range j.c.Scheduled(t.Context(), "t", 0, client.ScheduleFilter{}) {
			require.NoError(t, err)
			keys = append(keys, item.Key)
		}
		require.Equal(t, []string{"late"}, keys)
		testenv.Sleep(2 * time.Minute)
		require.Equal(t, append([]string{large}, jsonValues(0, 20)...), j.take(21, client.StrictLanes()))
	})
}

func TestCompressedBatchesAreCompacted(t *testing.T) {
	eachCodec(t, func(t *testing.T, codec client.TopicOption) {
		j := newJSONTopic(t, testenv.Start(t).Client(), codec, client.TopicCleanup(protocol.CleanupCompact), client.TopicSegmentAge(time.Second))
		require.True(t, j.send(0, 0, 100, 100))
		require.True(t, j.send(0, 100, 140, 100)) // replaces the first 40
		testenv.Sleep(time.Minute)
		started, err := j.c.CompactTopic(t.Context(), "t", 0)
		require.NoError(t, err)
		_, err = j.c.AwaitCompaction(t.Context(), "t", started, nil)
		require.NoError(t, err)
		want := jsonValues(40, 140)
		require.Equal(t, want, j.read("t", client.From(protocol.Start)))
		require.Less(t, j.stored(), len(fmt.Sprint(want))/3, "what is left is compressed again")
		require.Equal(t, want, j.group(100))
		require.Equal(t, want, j.take(100))
	})
}

func TestCompressedBatchesSupportIDsAndTargetedRedrive(t *testing.T) {
	eachCodec(t, func(t *testing.T, codec client.TopicOption) {
		b := testenv.Start(t)
		j := newJSONTopic(t, b.Client(), codec)
		var large []string
		for i := range 15 {
			large = append(large, fmt.Sprint(jsonValues(20*i, 20*i+20)))
		}
		send := func(from, to int) {
			p, err := j.c.NewProducer(client.Linger(time.Second)) // one batch
			require.NoError(t, err)
			for i := from; i < to; i++ {
				require.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(0), ID: fmt.Sprint(i), Value: []byte(large[i])}, nil))
			}
			require.NoError(t, p.Close(t.Context()))
		}
		send(0, 10)
		b.Restart(false)
		send(5, 15)
		require.Equal(t, large, j.read("t", client.From(protocol.Start)))
		require.Less(t, j.stored(), len(fmt.Sprint(large))/5, "a batch is compressed again without its repeats")

		options := []client.QueueOption{client.Visibility(2 * time.Second), client.MaxAttempts(1)}
		require.Equal(t, large, j.takeUnsettled(options...))
		testenv.Sleep(time.Minute)
		stats, err := j.c.Redrive(t.Context(), "t.dlq", client.RedriveOptions{OnlyFailed: true})
		require.NoError(t, err)
		require.EqualValues(t, 15, stats.Redriven)
		require.ElementsMatch(t, large, j.take(15, options...))
	})
}

func TestCompressionOnACluster(t *testing.T) {
	eachCodec(t, func(t *testing.T, codec client.TopicOption) {
		c := clustertest.Start(t)
		j := newJSONTopic(t, c.Nodes[0].Client(), client.TopicPartitions(2), codec)
		c.Settle()
		c.Transfer("t", 0, c.Nodes[1])
		c.Transfer("t", 1, c.Nodes[2])
		require.True(t, j.send(0, 0, 40, 40))
		require.True(t, j.send(1, 40, 80, 40))
		c.Nodes[1].Kill()
		c.Leader("t", 0)
		sorted := func(list []string) []string { return slices.Sorted(slices.Values(list)) }
		require.Equal(t, jsonValues(0, 80), j.read("t", client.From(protocol.Start)))
		require.Equal(t, jsonValues(0, 80), sorted(j.group(80)))
		require.Equal(t, jsonValues(0, 80), sorted(j.take(80, client.Ordered())))
	})
}
