package peer

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

var backlogTable = ScaleTable{"load | cost | peak memory", []func(*trial) string{
	backlogRow("10,000 empty topics, idle", 10_000, emptyTopics),
	backlogRow("10,000 idle partitions with data", 10_000, idlePartitions),
	backlogRow("an ordered queue with a million messages", 1_000_000, ordered),
	backlogRow("100,000 dead letters", 100_000, deadLetters),
	backlogRow("10 million messages with a TTL", 10_000_000, withTTL),
	backlogRow("a million messages waiting for a retry", 1_000_000, retrying),
	backlogRow("a million messages waiting for one ordered key", 1_000_000, oneKey),
}}

// standalone is a broker with default options.
type standalone struct {
	*trial
	*Process
}

func backlogRow(text string, n int, cost func(s *standalone, n int) string) func(*trial) string {
	return func(t *trial) string {
		s := &standalone{trial: t}
		s.start()
		defer func() { s.Stop() }() // a row may restart it
		defer func() { s.admin.Close() }()
		return fmt.Sprintf("%s | %s | %d MiB", text, cost(s, t.scaled(n)), s.peakMiB())
	}
}

func (s *standalone) start() {
	p := newMillrace()
	p.data = filepath.Join(s.dir, "data")
	s.Process = get(p.Start(Strongest, get(os.MkdirTemp(s.dir, "run-"))))
	s.admin = get(p.open())
}

func emptyTopics(s *standalone, n int) string {
	for i := range n {
		s.create(fmt.Sprint("empty-", i), 1)
	}
	s.expectStored(n, 0)
	s.sleep(restTime)
	return fmt.Sprintf("%.1f %% of a core", s.idleCPU(s.Process))
}

func idlePartitions(s *standalone, n int) string {
	each := min(100, n)
	for i := range n / each {
		// A partition holds two descriptors until it is idle. All of them at once could exceed the limit.
		s.until(time.Second, func() bool { return s.stat(s.admin, "open_segments") < 6000 })
		topic := fmt.Sprint("idle-", i)
		s.create(topic, each)
		s.publish(each, func(i int) client.Message {
			return client.Message{Topic: topic, Partition: client.Partition(uint32(i))}
		})
	}
	s.until(time.Second, func() bool { return s.scale < 1 || s.stat(s.admin, "open_segments") == 0 })
	open := s.descriptors()
	must(s.admin.Close())
	s.end(syscall.SIGKILL)
	s.start()
	s.expectStored(n/each, n-n%each)
	return fmt.Sprintf("%d descriptors; %.1f s of CPU to restart after `kill -9`", open, s.own().CPU.Seconds())
}

func ordered(s *standalone, n int) string {
	q := s.queue(client.Ordered())
	s.publish(n, distinct)
	before := s.bytesRead()
	acked := s.work(q, 16, s.scaled(30_000), succeed)
	s.expectCounts(protocol.QueueCounts{Acked: uint64(acked), Ready: uint64(n - acked)})
	return fmt.Sprintf("%.1f KB read per delivery", (s.bytesRead()-before)/1e3/float64(acked))
}

func deadLetters(s *standalone, n int) string {
	q := s.queue()
	s.publish(n, distinct)
	before := s.bytesRead()
	s.work(q, 256, n, func(d *client.Delivery) error { return client.Dead(fail(d)) })
	s.expectCounts(protocol.QueueCounts{Dead: uint64(n)})
	s.expectStored(2, 2*n)
	return fmt.Sprintf("%.1f KB read per letter", (s.bytesRead()-before)/1e3/float64(n))
}

// withTTL makes the requests of subs show and peek. The command peek also reads the messages that it prints.
func withTTL(s *standalone, n int) string {
	s.queue()
	s.publish(n, func(i int) client.Message {
		m := distinct(i)
		m.TTL = time.Hour
		return m
	})
	before := s.bytesRead()
	s.expectCounts(protocol.QueueCounts{Ready: uint64(n)})
	shown := s.bytesRead()
	var first protocol.PeekItem
	for item, err := range s.admin.Peek(s.ctx, "jobs", 0, "q", protocol.StateAny, 0) {
		first = get(item, err)
		break
	}
	mustEqual("the first message", first.State, protocol.StateReady)
	return fmt.Sprintf("`subs show` reads %.0f MB, and `peek` %.0f MB", (shown-before)/1e6, (s.bytesRead()-shown)/1e6)
}

func retrying(s *standalone, n int) string {
	ready, q := s.scaled(10_000), s.queue(client.RetryBackoff(time.Hour, time.Hour))
	s.publish(n, distinct)
	s.work(q, 256, n, fail)
	s.publish(ready, distinct)
	s.work(q, 16, ready, succeed)
	s.expectCounts(protocol.QueueCounts{Retrying: uint64(n), Acked: uint64(ready)})
	return "ready messages are still delivered"
}

// oneKey fails the first message of a key, so that the rest of that key wait for its retry.
func oneKey(s *standalone, n int) string {
	others, q := s.scaled(1000), s.queue(client.Ordered(), client.RetryBackoff(time.Hour, time.Hour))
	s.publish(1+n+others, func(i int) client.Message { return distinct(max(0, i-n)) })
	s.work(q, 16, 1+others, func(d *client.Delivery) error {
		if d.Offset == 0 {
			return fail(d)
		}
		return nil
	})
	s.expectCounts(protocol.QueueCounts{Retrying: 1, Ready: uint64(n), Acked: uint64(others)})
	return "other keys are still delivered"
}

func distinct(i int) client.Message {
	return client.Message{Topic: "jobs", Key: fmt.Append(nil, "user-", i)}
}

func succeed(*client.Delivery) error { return nil }

func fail(d *client.Delivery) error {
	return fmt.Errorf("order %d: downstream is unavailable", d.Offset)
}

// bytesRead is what the broker has read from files and sockets, including by sendfile.
func (s *standalone) bytesRead() (n float64) {
	text := get(os.ReadFile(fmt.Sprintf("/proc/%d/io", s.PID())))
	get(fmt.Sscanf(string(text), "rchar: %f", &n))
	return n
}

func (s *standalone) expectStored(topics, messages int) {
	var got [2]int
	for topic, err := range s.admin.Topics(s.ctx) {
		got[0]++
		got[1] += int(get(topic, err).Records)
	}
	mustEqual("topics and messages", got, [2]int{topics, messages})
}

// publish gives each message a value of 100 bytes, and waits for all acknowledgements.
func (s *standalone) publish(n int, message func(int) client.Message) {
	p, value := get(s.admin.NewProducer()), make([]byte, 100)
	for i := range n {
		m := message(i)
		m.Value = value
		must(p.Async(m, nil))
	}
	must(p.Close(s.ctx))
}

// queue creates the topic jobs and its queue q.
func (s *standalone) queue(options ...client.QueueOption) *client.Queue {
	q := get(s.admin.Queue("jobs", "q", options...))
	get(q.Ensure(s.ctx))
	return q
}

// work handles at least n deliveries, and returns how many.
func (s *standalone) work(q *client.Queue, workers, n int, handle func(*client.Delivery) error) int {
	ctx, stop := context.WithCancel(s.ctx)
	defer stop()
	var handled atomic.Int64
	must(q.Work(ctx, workers, func(_ context.Context, d *client.Delivery) error {
		if handled.Add(1) == int64(n) {
			stop()
		}
		return handle(d)
	}))
	must(s.ctx.Err())
	return int(handled.Load())
}

// expectCounts checks the queue's counts, except Accepted, once no leases or dead letters are pending.
func (s *standalone) expectCounts(want protocol.QueueCounts) {
	var got protocol.QueueCounts
	s.until(time.Second, func() bool {
		got = get(s.admin.DescribeSubscription(s.ctx, "jobs", "q")).Counts
		return got.Leased == 0 && got.Dead >= want.Dead
	})
	want.Accepted = got.Accepted
	mustEqual("the queue's counts", got, want)
}
