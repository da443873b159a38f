package kafka

import (
	"context"
	"fmt"
	"math"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// poll returns at least n records.
func poll(t *testing.T, c *kgo.Client, n int) (records []*kgo.Record) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for len(records) < n {
		fetches := c.PollFetches(ctx)
		require.NoError(t, fetches.Err())
		records = append(records, fetches.Records()...)
	}
	return records
}

// fetchFrom reads orders from one offset for each of its first partitions.
func fetchFrom(offsets ...int64) *kmsg.FetchRequest {
	topic := kmsg.FetchRequestTopic{Topic: "orders"}
	for i, offset := range offsets {
		topic.Partitions = append(topic.Partitions, kmsg.FetchRequestTopicPartition{Partition: int32(i), FetchOffset: offset, PartitionMaxBytes: 1 << 20})
	}
	return &kmsg.FetchRequest{Version: 11, MaxWaitMillis: 500, MinBytes: 1, MaxBytes: 50 << 20, Topics: []kmsg.FetchRequestTopic{topic}}
}

// fetched is a partition of a response, as franz-go decodes it.
type fetched struct {
	kgo.FetchPartition
	next int64
}

func (s *socket) fetched(q *kmsg.FetchRequest) (partitions []fetched) {
	for i, p := range s.receive(q).(*kmsg.FetchResponse).Topics[0].Partitions {
		var f fetched
		f.FetchPartition, f.next = kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{Offset: q.Topics[0].Partitions[i].FetchOffset}, &p, kgo.DefaultDecompressor(), nil)
		partitions = append(partitions, f)
	}
	return partitions
}

func (s *socket) fetch(q *kmsg.FetchRequest) fetched {
	s.send(q)
	return s.fetched(q)[0]
}

func valuesOf(records []*kgo.Record) (values []string) {
	for _, r := range records {
		values = append(values, string(r.Value))
	}
	return values
}

// publish sends messages to orders with the Go client, each in its own frame.
func (e *env) publish(messages ...client.Message) {
	p, err := e.native.NewProducer()
	require.NoError(e.t, err)
	for _, m := range messages {
		m.Topic = "orders"
		_, err := p.Send(e.t.Context(), m)
		require.NoError(e.t, err)
	}
	require.NoError(e.t, p.Close(e.t.Context()))
}

func TestFetchWaitsForItsMinimumOrItsTime(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		s, q := e.socket(), fetchFrom(0)
		waiting := func() bool {
			synctest.Wait()
			return s.Conn.(*memnet.Conn).Unread() == 0
		}
		q.MinBytes, q.MaxWaitMillis = 2000, 10_000
		s.send(q)
		e.publish(client.Message{Value: make([]byte, 1000)})
		require.True(t, waiting())
		e.publish(client.Message{Value: make([]byte, 1000)})
		require.False(t, waiting())
		require.Len(t, s.fetched(q)[0].Records, 2)

		q.Topics[0].Partitions[0].FetchOffset = 1
		s.send(q)
		testenv.Sleep(9 * time.Second)
		require.True(t, waiting())
		testenv.Sleep(time.Second)
		require.False(t, waiting())
		require.Len(t, s.fetched(q)[0].Records, 1)

		q = fetchFrom(0)
		q.MinBytes, q.MaxWaitMillis = 0, 0
		require.Len(t, s.fetch(q).Records, 2)
		q.Topics[0].Partitions[0].FetchOffset = 2
		require.Empty(t, s.fetch(q).Records)
	})
}

func TestFetchKeepsItsLimitsExceptForTheFirstBatch(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 2)
		for i := range uint32(6) {
			e.publish(client.Message{Partition: client.Partition(i % 2), Value: make([]byte, 1000)})
		}
		counts := func(total, each int32) []int {
			s, q := e.socket(), fetchFrom(0, 0)
			q.MinBytes, q.MaxBytes, q.Topics[0].Partitions[0].PartitionMaxBytes, q.Topics[0].Partitions[1].PartitionMaxBytes = 6000, total, each, each
			s.send(q)
			got := s.fetched(q)
			return []int{len(got[0].Records), len(got[1].Records)}
		}
		require.Equal(t, []int{1, 0}, counts(1, 1))
		require.Equal(t, []int{2, 2}, counts(10_000, 2500))
		require.Equal(t, []int{3, 1}, counts(4500, 10_000))
	})
}

func TestFetchServesBatchesConvertedAheadAtAnyLimitAndOffset(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		const messages, size = 60, 40 << 10
		for i := range messages {
			e.publish(client.Message{Value: fmt.Appendf(make([]byte, size), "%d", i)})
		}
		s, offset := e.socket(), int64(0)
		read := func(limit int32, want int) {
			t.Helper()
			q := fetchFrom(offset)
			q.MinBytes, q.Topics[0].Partitions[0].PartitionMaxBytes = minShare, limit
			got := s.fetch(q)
			require.Len(t, got.Records, want)
			for _, r := range got.Records {
				require.Equal(t, offset, r.Offset)
				require.Equal(t, fmt.Sprint(offset), string(r.Value[size:]))
				offset++
			}
			synctest.Wait()
		}
		read(5*size, 4)
		read(1, 1)      // less than was converted
		read(6*size, 5) // the rest of it, and more
		offset = 2
		read(3*size, 2)
		offset = messages - 3
		read(3*size, 2)
		read(3*size, 1)
		require.NoError(t, s.Close())
		synctest.Wait()
		used, _ := e.gateways[0].memory.state()
		require.Zero(t, used)
	})
}

// withCompressedBacklogs returns a consumer whose cursors have each queued LZ4 frames with one value of the given size.
func withCompressedBacklogs(t *testing.T, partitions int32, frames, size int) (*consumer, []*cursor) {
	var plain protocol.Batch
	require.NoError(t, plain.Add(nil, make([]byte, size), nil))
	frame := protocol.Frame(appendFrame(nil, plain.Seal(), protocol.LayoutLZ4)) // it takes almost no memory
	var run []byte
	for offset := range uint64(frames) {
		stamp := protocol.Stamp{Offset: offset}
		stamp.Apply(frame)
		run = append(run, frame...)
	}
	c := &conn{server: &Server{memory: budget{limit: DefaultMemory}}}
	k := c.newConsumer()
	t.Cleanup(k.close)
	var cursors []*cursor
	for i := range partitions {
		cur := &cursor{key: cursorKey{partitionName: partitionName{"orders", i}}, limit: 1 << 20, codec: codecSnappy}
		cur.accept(native.Delivery{Frames: run})
		require.NoError(t, cur.err)
		k.cursors[cur.key] = cur
		cursors = append(cursors, cur)
	}
	return k, cursors
}

func TestFetchConvertsOneWindowAheadOverAllPartitions(t *testing.T) {
	k, cursors := withCompressedBacklogs(t, 32, 1, 200<<10)
	for range 2 {
		k.convert(cursors)
		require.Equal(t, minWindow, k.memory.used())
	}
}

func TestFetchConvertsCompressedBacklogsAheadInParallel(t *testing.T) {
	const frames = 12
	k, cursors := withCompressedBacklogs(t, 16, frames, frameSize)
	require.Equal(t, maxConverters, converters(cursors))
	k.convert(cursors)
	require.Equal(t, 1, converters(cursors))
	for _, cur := range cursors {
		require.Empty(t, cur.queue)
		require.Zero(t, cur.next, "nothing was sent yet")
		var out fetchedBatches
		cur.take(&out, minWindow)
		response := kmsg.FetchResponseTopicPartition{RecordBatches: joinParts(out.parts)}
		out.release()
		got, next := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{}, &response, kgo.DefaultDecompressor(), nil)
		require.NoError(t, got.Err)
		require.Equal(t, frames, len(got.Records))
		require.EqualValues(t, frames, next)
	}
	require.Zero(t, k.memory.used())
}

func TestFetchConvertsNoFrameAheadThatExpandsBeyondItsShare(t *testing.T) {
	k, cursors := withCompressedBacklogs(t, 16, 1, minShare)
	require.False(t, cursors[0].reserve(&k.memory, minShare))
	k.convert(cursors)
	require.Len(t, cursors[0].queue, 1)
	require.Zero(t, k.memory.used())
}

func TestFetchLeavesALoanToDeliveries(t *testing.T) {
	k, cursors := withCompressedBacklogs(t, 1, 8, frameSize)
	k.memory.conn.server.memory.limit = 0
	k.memory.loan = minWindow
	k.convert(cursors)
	require.False(t, k.memory.endLoan())
	require.Zero(t, k.memory.dropped)
}

func TestFetchKeepsItsLimitWhenABatchIsLargerThanItsFrame(t *testing.T) {
	_, cursors := withCompressedBacklogs(t, 1, 2, frameSize)
	sizeAfter := func(used, limit int) int {
		out := fetchedBatches{size: used}
		cursors[0].take(&out, limit)
		return out.size
	}
	used := minWindow - sizeAfter(0, 1) + 1 // Snappy takes ten times the bytes of LZ4 for zeros
	require.Equal(t, used, sizeAfter(used, minWindow))
	require.Equal(t, minWindow, sizeAfter(used-1, minWindow))
}

func TestCursorWithoutMemoryNoticesTheEndOfItsSubscription(t *testing.T) {
	for _, end := range []error{protocol.NotLeader, protocol.Denied, protocol.UnknownTopic} {
		cur := cursor{err: errNoMemory}
		cur.accept(native.Delivery{Err: end})
		require.ErrorIs(t, cur.err, end)
	}
}

func TestFetchReportsTheLogStartAndOffsetsOutOfRange(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			e.createTopic("orders", 1, client.TopicSegmentBytes(64<<10))
			for range 4 {
				e.publish(client.Message{Value: make([]byte, 70<<10)})
			}
			s := e.socket()
			require.Zero(t, s.fetch(fetchFrom(4)).LogStartOffset)
			_, err := e.native.TrimTopic(t.Context(), "orders", 0, protocol.At(2), false)
			require.NoError(t, err)
			require.EqualValues(t, 2, s.fetch(fetchFrom(4)).LogStartOffset)
			for offset, want := range map[int64]error{4: nil, 1: kerr.OffsetOutOfRange, 5: kerr.OffsetOutOfRange, -1: kerr.OffsetOutOfRange} {
				got := s.fetch(fetchFrom(offset))
				require.Equal(t, []any{want, int64(2), int64(4)}, []any{got.Err, got.LogStartOffset, got.HighWatermark}, "offset %d", offset)
			}
			reset := e.franz(kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{"orders": {0: kgo.NewOffset().At(0)}}))
			require.Equal(t, int64(2), poll(t, reset, 1)[0].Offset)
		})
	}
}

func TestFetchShowsWhatTheGoClientPublished(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1, client.TopicCompress(true))
		reader := e.franz(kgo.ConsumeTopics("orders"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
		long, appended := strings.Repeat("compressed ", 1000), time.Now().UnixMilli()
		e.publish(client.Message{Value: []byte("delayed"), Delay: time.Hour},
			client.Message{Key: []byte{}, Value: []byte(long), Headers: []client.Header{{Name: "a", Value: []byte("1")}, {Name: "a", Value: []byte{}}}},
			client.Message{Key: []byte("tombstone")})
		got := poll(t, reader, 2)
		require.Equal(t, []any{[]byte{}, long, []kgo.RecordHeader{{Key: "a", Value: []byte("1")}, {Key: "a", Value: []byte{}}}, []byte(nil)},
			[]any{got[0].Key, string(got[0].Value), got[0].Headers, got[1].Value})
		require.Equal(t, []any{int8(1), appended}, []any{got[0].Attrs.TimestampType(), got[0].Timestamp.UnixMilli()}, "LogAppendTime")

		p, err := e.native.NewProducer()
		require.NoError(t, err)
		require.NoError(t, p.SendAtomic(t.Context(), client.Message{Topic: "other"}, client.Message{Topic: "orders", Value: []byte("atomic")}))
		got = poll(t, reader, 1)
		testenv.Sleep(time.Hour)
		got = append(got, poll(t, reader, 1)...)
		require.Equal(t, []string{"atomic", "delayed"}, valuesOf(got))
		require.Equal(t, []any{int64(2), int64(3), []byte(nil)}, []any{got[0].Offset, got[1].Offset, got[1].Key})
	})
}

func TestFetchCrossesTheGapsOfACompactedTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1, client.TopicCleanup(protocol.CleanupCompact), client.TopicSegmentBytes(64<<10), client.TopicDeleteRetention(0))
		writer := e.franz()
		for round := range 6 {
			var records []*kgo.Record
			for i := range 10 {
				records = append(records, &kgo.Record{Topic: "orders", Key: fmt.Append(nil, "replaced", i), Value: make([]byte, 7000)})
			}
			if round%3 == 1 {
				records[4].Key = fmt.Append(nil, "kept", round)
			}
			for i := 0; round == 5 && i < len(records); i++ {
				records[i].Value = nil
			}
			require.NoError(t, writer.ProduceSync(t.Context(), records...).FirstErr())
		}
		for range 2 { // the second removes the tombstones, except for the last record
			started, err := e.native.CompactTopic(t.Context(), "orders", 0)
			require.NoError(t, err)
			_, err = e.native.AwaitCompaction(t.Context(), "orders", started, nil)
			require.NoError(t, err)
		}
		var kept []int64
		for r, err := range e.native.Read(t.Context(), "orders", client.Until(protocol.End)) {
			require.NoError(t, err)
			kept = append(kept, int64(r.Offset))
		}
		require.Equal(t, []int64{14, 44, 59}, kept)

		s := e.socket()
		for from := range int64(60) {
			got := []int64{}
			for next := from; next < 60; {
				q := fetchFrom(next)
				q.MaxBytes = 1
				f := s.fetch(q)
				require.NoError(t, f.Err)
				require.Greater(t, f.next, next)
				for _, r := range f.Records {
					got = append(got, r.Offset)
				}
				next = f.next
			}
			if len(kept) > 0 && kept[0] < from {
				kept = kept[1:]
			}
			require.Equal(t, kept, got, "from %d", from)
		}
		require.Equal(t, int64(14), s.offsetAt(0).Offset)
		none := s.offsetAt(math.MaxInt64)
		require.Equal(t, []int64{0, -1}, []int64{int64(none.ErrorCode), none.Offset})
	})
}

func (s *socket) offsetAt(millis int64) kmsg.ListOffsetsResponseTopicPartition {
	q := &kmsg.ListOffsetsRequest{Version: 7, Topics: []kmsg.ListOffsetsRequestTopic{{Topic: "orders", Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Timestamp: millis}}}}}
	r := s.ask(q).(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0]
	return r
}

func TestListOffsetsFindsTheFirstRecordAppendedSinceATime(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			e.createTopic("orders", 1)
			for range 2 {
				testenv.Sleep(time.Minute)
				e.publish(client.Message{})
			}
			s := e.socket()
			records := s.fetch(fetchFrom(0)).Records
			first, second := records[0].Timestamp.UnixMilli(), records[1].Timestamp.UnixMilli()
			for millis, want := range map[int64][2]int64{-2: {0, -1}, latest: {2, -1}, 0: {0, first}, first: {0, first}, first + 1: {1, second}, second + 1: {-1, -1}, math.MaxInt64: {-1, -1}} {
				got := s.offsetAt(millis)
				require.NoError(t, kerr.ErrorForCode(got.ErrorCode))
				require.Equal(t, want, [2]int64{got.Offset, got.Timestamp}, "at %d", millis)
			}
			require.Equal(t, kerr.UnsupportedVersion.Code, s.offsetAt(highest-1).ErrorCode)
		})
	}
}

func TestFetchReadsManyLargeBacklogsWithinTheMemory(t *testing.T) {
	const partitions, each = 24, 2
	for _, memory := range []int64{DefaultMemory, 4 << 20, 1} {
		testenv.Run(t, func(t *testing.T) {
			e := start(t)
			g := e.gateways[0]
			g.config.Memory = memory
			g.restart()
			e.createTopic("orders", partitions)
			for i := range uint32(partitions * each) {
				e.publish(client.Message{Partition: client.Partition(i % partitions), Value: make([]byte, 300<<10)})
			}
			s, offsets := e.socket(), make([]int64, partitions)
			for left := partitions * each; left > 0; {
				q, before := fetchFrom(offsets...), left
				s.send(q)
				for i, f := range s.fetched(q) {
					require.NoError(t, f.Err)
					require.Equal(t, offsets[i]+int64(len(f.Records)), f.next)
					offsets[i], left = f.next, left-len(f.Records)
				}
				require.Less(t, left, before)
				synctest.Wait()
				used, _ := g.memory.state()
				require.LessOrEqual(t, used, min(int(memory/2), maxReadAhead))
			}

			// A consumer that stops returns what was read ahead for it.
			s.fetch(fetchFrom(make([]int64, partitions)...))
			testenv.Sleep(cursorIdle)
			e.requireNoMemoryInUse()
			require.Zero(t, statOf(t, e.native, "subscriptions"))
		})
	}
}

func statOf(t *testing.T, c *client.Client, name string) uint64 {
	stats, err := c.Stats(t.Context())
	require.NoError(t, err)
	return stats.Get(name)
}

func TestFetchReportsADeletedTopicAndReadsItsSuccessor(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			e.createTopic("orders", 1)
			e.publish(client.Message{}, client.Message{})
			s := e.socket()
			require.NoError(t, s.fetch(fetchFrom(2)).Err)
			require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
			require.Equal(t, kerr.UnknownTopicOrPartition, s.fetch(fetchFrom(2)).Err)
			e.createTopic("orders", 1)
			e.publish(client.Message{Value: []byte("new")})
			require.Equal(t, kerr.OffsetOutOfRange, s.fetch(fetchFrom(2)).Err)
			require.Equal(t, []string{"new"}, valuesOf(s.fetch(fetchFrom(0)).Records))
		})
	}
}

func TestRoutingLogsInAtLeadersUnlessTheLoginWasForwarded(t *testing.T) {
	for direct, login := range map[bool]kgo.Opt{true: withPlain("ann", annsPassword), false: withSCRAM("ann", annsPassword)} {
		testenv.Run(t, func(t *testing.T) {
			g := startGuarded(t, false)
			g.cluster.Transfer("orders", 0, g.cluster.Nodes[0])
			g.cluster.Settle()
			c := g.franz(login, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()))
			require.NoError(t, c.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: make([]byte, 50_000)}).FirstErr())
			require.Equal(t, direct, forwardedBy(g.cluster.Nodes[1]) < 50_000)
		})
	}
}

func forwardedBy(n *clustertest.Node) uint64 {
	return (&protocol.Stats{Items: n.Server.Stats()}).Get("cluster_forwarded_bytes")
}

func TestRoutingReachesLeadersDirectlyAndHidesTheirFailure(t *testing.T) {
	for _, reachable := range []bool{true, false} {
		testenv.Run(t, func(t *testing.T) {
			e := startCluster(t, 1)
			g, first := e.gateways[0], e.cluster.Nodes[0]
			g.config.Broker = upstream.New(upstream.Config{Addr: first.Addr, Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
				if !reachable && addr != first.Addr {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return e.cluster.Dial(ctx, network, addr)
			}})
			g.restart()
			e.createTopic("orders", 1)
			e.cluster.Transfer("orders", 0, e.cluster.Nodes[1])
			e.cluster.Settle()
			writer, reader, value := e.socket(), e.socket(), strings.Repeat("x", 50_000)
			exchange := func(offset int64) {
				requireStoredAt(t, offset, writer.produce(batchWith(value).numbered(int32(offset))))
				got := reader.fetch(fetchFrom(offset))
				require.NoError(t, got.Err)
				require.Len(t, got.Records, 1)
			}
			exchange(0)
			if reachable {
				e.cluster.Nodes[1].Kill()
				exchange(1)
			}
			forwarded := forwardedBy(first)
			require.Equal(t, reachable, forwarded < uint64(len(value)), "%d bytes", forwarded)
		})
	}
}

func TestRoutingLeavesALeaderThatHangs(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 1)
		e.createTopic("orders", 1)
		e.cluster.Transfer("orders", 0, e.cluster.Nodes[1])
		e.cluster.Settle()
		writer, reader := e.socket(), e.socket()
		requireStoredAt(t, 0, writer.produce(batchWith("a").numbered(0)))
		require.Len(t, reader.fetch(fetchFrom(0)).Records, 1)
		testenv.Sleep(cursorIdle / 2)
		e.cluster.Nodes[1].Freeze()
		defer e.cluster.Heal()
		waiting := fetchFrom(1)
		waiting.MaxWaitMillis = 10_000
		reader.send(waiting)
		requireStoredAt(t, 1, writer.produce(batchWith("b").numbered(1)))
		require.Equal(t, []string{"b"}, valuesOf(reader.fetched(waiting)[0].Records))
	})
}

func TestRoutingSendsClientsAwayFromAFirstNodeThatHangs(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 1)
		e.createTopic("orders", 1)
		s := e.socket()
		quiet := fetchFrom(0)
		quiet.MaxWaitMillis = 10_000
		require.NoError(t, s.fetch(quiet).Err)
		require.False(t, s.closed(), "a node that answers pings is kept")

		e.cluster.Nodes[0].Freeze()
		defer e.cluster.Heal()
		began := time.Now()
		require.Equal(t, kerr.CoordinatorNotAvailable.Code, s.ask(&kmsg.ListGroupsRequest{}).(*kmsg.ListGroupsResponse).ErrorCode)
		require.Less(t, time.Since(began), requestTimeout/3)
		requireStoredAt(t, 0, s.produce(batchWith("a").numbered(0)))
	})
}

func TestFetchKeepsNothingOfTheCommitsBehindAMessage(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		e.publish(client.Message{Value: []byte("first")})
		for i := range 100 {
			require.NoError(t, e.native.CommitGroup(t.Context(), fmt.Sprint("group", i), "orders", map[uint32]uint64{0: 1}))
		}
		s, q := e.socket(), fetchFrom(0)
		q.MinBytes = 1000 // it waits with what it has read
		s.send(q)
		require.Equal(t, 1<<sizeClass(1), e.usedMemory())
		e.publish(client.Message{Value: []byte("next")})
		require.Equal(t, []string{"first", "next"}, valuesOf(s.fetched(q)[0].Records))
	})
}

func TestFetchNeedsNoSessionAndNoPartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		e.publish(client.Message{})
		s, q := e.socket(), fetchFrom(0)
		q.SessionID, q.SessionEpoch = -1, -1
		require.Len(t, s.fetch(q).Records, 1)
		q.SessionID, q.SessionEpoch = 7, 1
		require.Equal(t, kerr.FetchSessionIDNotFound.Code, s.ask(q).(*kmsg.FetchResponse).ErrorCode)
		s.send(fetchFrom())
		synctest.Wait()
		require.NotZero(t, s.Conn.(*memnet.Conn).Unread(), "it does not wait")
	})
}

func TestListOffsetsAnswersAsWithoutTieredStorage(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		e.publish(client.Message{}, client.Message{})
		e.deleteBefore(1)
		for millis, want := range map[int64]int64{earliestLocal: 1, latestTiered: -1} {
			q := &kmsg.ListOffsetsRequest{Version: 9, Topics: []kmsg.ListOffsetsRequestTopic{{Topic: "orders", Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Timestamp: millis}}}}}
			got := e.socket().ask(q).(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0]
			require.Equal(t, []int64{0, want, -1}, []int64{int64(got.ErrorCode), got.Offset, got.Timestamp})
		}
	})
}
