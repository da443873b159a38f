//go:build soak && linux

package scale_test

import (
	"context"
	"flag"
	"fmt"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/testenv/system"
	"github.com/millrace-mq/millrace/protocol"
)

var percent = flag.Int("percent", 100, "size of the loads of BenchmarkBacklog, in percent of those in docs/operations/benchmarks.md")

func scaled(n int) int { return n * *percent / 100 }

// BenchmarkBacklog measures a standalone broker with large backlogs and many partitions. Each row reports its own
// figures, and the broker's total CPU time and peak memory.
func BenchmarkBacklog(b *testing.B) {
	run := func(name string, row func(standalone)) {
		b.Run(name, func(b *testing.B) {
			s := standalone{newCluster(b), &node{dir: b.TempDir()}}
			s.nodes = []*node{s.node}
			s.launch()
			row(s)
			u := s.usage()
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(u.CPU.Seconds(), "cpu-s")
			b.ReportMetric(float64(u.RSSPeak)/mib, "peak-MiB")
		})
	}
	run("empty-topics", emptyTopics)
	run("idle-partitions", idlePartitions)
	run("ordered", ordered)
	run("dead-letters", deadLetters)
	run("ttl", ttl)
	run("retrying", retrying)
	run("one-key", oneKey)
}

func emptyTopics(s standalone) {
	for i := range scaled(10_000) {
		s.create(fmt.Sprint("empty-", i), 1)
	}
	require.Equal(s.b, scaled(10_000), s.count().topics)
	<-time.After(*rest)
	before := s.usage().CPU
	<-time.After(*period)
	s.b.ReportMetric(100*(s.usage().CPU-before).Seconds()/period.Seconds(), "idle-cpu-%")
}

// idlePartitions reports the totals of the restarted broker.
func idlePartitions(s standalone) {
	const topics = 100
	n := scaled(10_000)
	openSegments := func() int { // stat would add a connection to the descriptors
		stats, err := s.admin.Stats(s.b.Context())
		require.NoError(s.b, err)
		return int(stats.Get("open_segments"))
	}
	for i := range topics {
		// A partition holds two descriptors until it is idle. All of them at once could exceed the limit.
		s.until(func() bool { return openSegments() < n*6/10 })
		topic := fmt.Sprint("idle-", i)
		s.create(topic, n/topics)
		s.publish(n/topics, func(i int) client.Message {
			return client.Message{Topic: topic, Partition: client.Partition(uint32(i))}
		})
	}
	s.until(func() bool { return openSegments() == 0 })
	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", s.Cmd.Process.Pid))
	require.NoError(s.b, err)
	s.b.ReportMetric(float64(len(open)), "descriptors")
	require.NoError(s.b, s.admin.Close())
	s.Kill()
	s.launch()
	require.Equal(s.b, contents{topics, n}, s.count())
	s.b.ReportMetric(s.usage().CPU.Seconds(), "restart-cpu-s")
}

func ordered(s standalone) {
	n, q := scaled(1_000_000), s.queue(client.Ordered())
	s.publish(n, distinct)
	var acked int
	read := s.readBy(func() {
		acked = s.work(q, 16, scaled(30_000), ack)
		s.expect(protocol.QueueCounts{Acked: uint64(acked), Ready: uint64(n - acked)})
	})
	s.b.ReportMetric(read/float64(acked), "read-B/delivery")
}

func deadLetters(s standalone) {
	n, q := scaled(100_000), s.queue()
	s.publish(n, distinct)
	read := s.readBy(func() {
		s.work(q, 256, n, func(d *client.Delivery) error { return client.Dead(fail(d)) })
		s.expect(protocol.QueueCounts{Dead: uint64(n)})
	})
	require.Equal(s.b, contents{2, 2 * n}, s.count(), "the messages and their dead letters")
	s.b.ReportMetric(read/float64(n), "read-B/letter")
}

// ttl makes the requests of subs show and peek. The command peek also reads the messages that it prints.
func ttl(s standalone) {
	n := scaled(10_000_000)
	s.queue()
	s.publish(n, func(i int) client.Message {
		m := distinct(i)
		m.TTL = time.Hour
		return m
	})
	s.b.ReportMetric(s.readBy(func() { require.EqualValues(s.b, n, s.counts().Ready) })/1e6, "show-read-MB")
	var first protocol.PeekItem
	s.b.ReportMetric(s.readBy(func() {
		for item, err := range s.admin.Peek(s.b.Context(), "jobs", 0, "q", protocol.StateAny, 0) {
			require.NoError(s.b, err)
			first = item
			break
		}
	})/1e6, "peek-read-MB")
	require.Equal(s.b, protocol.StateReady, first.State)
}

func retrying(s standalone) {
	n, ready, q := scaled(1_000_000), scaled(10_000), s.queue(client.RetryBackoff(time.Hour, time.Hour))
	s.publish(n, distinct)
	s.work(q, 256, n, fail)
	s.publish(ready, distinct)
	s.work(q, 16, ready, ack)
	s.expect(protocol.QueueCounts{Retrying: uint64(n), Acked: uint64(ready)})
}

// oneKey fails the first message of a key, so that the rest of that key wait for its retry.
func oneKey(s standalone) {
	n, others, q := scaled(1_000_000), scaled(1000), s.queue(client.Ordered(), client.RetryBackoff(time.Hour, time.Hour))
	s.publish(1+n+others, func(i int) client.Message { return distinct(max(0, i-n)) })
	s.work(q, 16, 1+others, func(d *client.Delivery) error {
		if d.Offset == 0 {
			return fail(d)
		}
		return nil
	})
	s.expect(protocol.QueueCounts{Retrying: 1, Ready: uint64(n), Acked: uint64(others)})
}

func distinct(i int) client.Message {
	return client.Message{Topic: "jobs", Key: fmt.Append(nil, "user-", i)}
}

func ack(*client.Delivery) error { return nil }

func fail(d *client.Delivery) error {
	return fmt.Errorf("order %d: downstream is unavailable", d.Offset)
}

// standalone is a broker with default options.
type standalone struct {
	*cluster
	*node
}

func (s standalone) launch() {
	s.start(s.node)
	s.admin = s.open(s.node)
}

func (s standalone) usage() gauge.Usage {
	u, err := gauge.ReadUsage(s.Cmd.Process.Pid)
	require.NoError(s.b, err)
	return u
}

// readBy returns the bytes that the broker reads from files and sockets while f runs, including those of sendfile.
func (s standalone) readBy(f func()) float64 {
	total := func() (n float64) {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", s.Cmd.Process.Pid))
		require.NoError(s.b, err)
		_, err = fmt.Sscanf(string(text), "rchar: %f", &n)
		require.NoError(s.b, err)
		return n
	}
	before := total()
	f()
	return total() - before
}

func (s standalone) until(done func() bool) {
	for deadline := time.Now().Add(system.Patience); !done(); <-time.After(100 * time.Millisecond) {
		require.True(s.b, time.Now().Before(deadline), "timed out\n%s", &s.Stderr)
	}
}

type contents struct{ topics, messages int }

func (s standalone) count() (c contents) {
	for topic, err := range s.admin.Topics(s.b.Context()) {
		require.NoError(s.b, err)
		c.topics++
		c.messages += int(topic.Records)
	}
	return c
}

// publish gives each message a value of 100 bytes, and waits for all acknowledgements.
func (s standalone) publish(n int, message func(int) client.Message) {
	p, err := s.admin.NewProducer()
	require.NoError(s.b, err)
	value := make([]byte, 100)
	for i := 0; i < n && err == nil; i++ {
		m := message(i)
		m.Value = value
		err = p.Async(m, nil)
	}
	require.NoError(s.b, err)
	require.NoError(s.b, p.Close(s.b.Context()))
}

// queue creates the topic jobs and its queue q.
func (s standalone) queue(opts ...client.QueueOption) *client.Queue {
	q, err := s.admin.Queue("jobs", "q", opts...)
	require.NoError(s.b, err)
	_, err = q.Ensure(s.b.Context())
	require.NoError(s.b, err)
	return q
}

// work handles at least n deliveries, and returns how many.
func (s standalone) work(q *client.Queue, workers, n int, handle func(*client.Delivery) error) int {
	ctx, stop := context.WithTimeout(s.b.Context(), system.Patience)
	defer stop()
	var handled atomic.Int64
	require.NoError(s.b, q.Work(ctx, workers, func(_ context.Context, d *client.Delivery) error {
		if handled.Add(1) == int64(n) {
			stop()
		}
		return handle(d)
	}))
	require.GreaterOrEqual(s.b, int(handled.Load()), n, "deliveries")
	return int(handled.Load())
}

func (s standalone) counts() protocol.QueueCounts {
	info, err := s.admin.DescribeSubscription(s.b.Context(), "jobs", "q")
	require.NoError(s.b, err)
	return info.Counts
}

// expect checks the queue's counts, except Accepted, once no leases or dead letters are pending.
func (s standalone) expect(want protocol.QueueCounts) {
	var got protocol.QueueCounts
	s.until(func() bool {
		got = s.counts()
		return got.Leased == 0 && got.Dead >= want.Dead
	})
	want.Accepted = got.Accepted
	require.Equal(s.b, want, got)
}
