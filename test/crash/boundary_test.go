package crash

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// journal is what consumers got, and how their settles ended.
type journal struct {
	mu     sync.Mutex
	got    []delivered // guarded by mu
	failed []error     // guarded by mu
}

func (j *journal) add(d *client.Delivery) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.got = append(j.got, delivered{string(d.Value), d.Attempt, time.Now()})
}

func (j *journal) settled(err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if err != nil {
		j.failed = append(j.failed, err)
	}
}

// attempts lists the attempts in which each message came, in the order in which they came.
func (j *journal) attempts() map[string][]int {
	j.mu.Lock()
	defer j.mu.Unlock()
	m := map[string][]int{}
	for _, d := range j.got {
		m[d.value] = append(m[d.value], d.attempt)
	}
	return m
}

// refusals are the settles that failed.
func (j *journal) refusals() []error {
	j.mu.Lock()
	defer j.mu.Unlock()
	return append([]error(nil), j.failed...)
}

// consumer is one loop over the deliveries of the group.
type consumer struct {
	c    *client.Client
	stop context.CancelFunc
	done chan struct{}
}

// consume starts a consumer that settles each message by handle, one after the other.
func (n *node) consume(j *journal, handle func(context.Context, *client.Delivery) error, o ...client.QueueOption) *consumer {
	n.t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	k := &consumer{c: n.open(), stop: cancel, done: make(chan struct{})}
	q, err := k.c.Queue(topic, group, append([]client.QueueOption{client.Prefetch(1), client.AutoExtend(0), client.DrainTimeout(10 * time.Millisecond)}, o...)...)
	require.NoError(n.t, err)
	go func() {
		defer close(k.done)
		for d, err := range q.Deliveries(ctx) {
			if err != nil {
				if ctx.Err() == nil {
					n.t.Errorf("deliveries end: %v", err)
				}
				return
			}
			j.add(d)
			j.settled(handle(ctx, d))
		}
	}()
	n.t.Cleanup(k.end)
	return k
}

// end ends the consumer; whatever it holds stays leased.
func (k *consumer) end() {
	k.stop()
	<-k.done
	_ = k.c.Close() // a second time it says so
}

func ack(ctx context.Context, d *client.Delivery) error  { return d.Ack(ctx) }
func nack(ctx context.Context, d *client.Delivery) error { return d.Nack(ctx, "no") }

// TestAckThatTheBrokerDiedOverCountsOnceItIsInTheLog crashes the broker with the ack of message 3 in
// its hands, before it wrote it down and behind that, before the answer.
//
//	                     ack not in the log                ack in the log
//	consumer lives on    acks again under its lease        nothing to do, but it cannot know
//	consumer died        message comes again, attempt 2    nothing to do
func TestAckThatTheBrokerDiedOverCountsOnceItIsInTheLog(t *testing.T) {
	t.Parallel()
	const messages = 8
	for _, written := range []bool{false, true} {
		for _, survives := range []bool{true, false} {
			t.Run(fmt.Sprintf("written=%v,survives=%v", written, survives), func(t *testing.T) {
				t.Parallel()
				n := startNode(t, map[bool]string{false: "settle-received:4", true: "settle-appended:4"}[written])
				n.publish(0, messages)
				visibility := client.Visibility(30 * time.Second)
				if !survives {
					visibility = client.Visibility(time.Second)
				}
				var j journal
				k := n.consume(&j, ack, visibility, client.RetryBackoff(0, 0))
				n.crashes()
				if !survives {
					k.end()
				}
				n.live("")
				if !survives {
					require.Len(t, j.attempts(), 4)
					require.Len(t, j.refusals(), 1, "the consumer never heard of it")
					n.consume(&j, ack, visibility, client.RetryBackoff(0, 0))
				}
				n.settles(protocol.QueueCounts{Accepted: messages, Acked: messages})
				for i := range messages {
					want := []int{1}
					if i == 3 && !written && !survives {
						want = []int{1, 2} // the one duplicate
					}
					require.Equal(t, want, j.attempts()[fmt.Sprint(i)], "message %d", i)
				}
				if survives && written {
					require.Len(t, j.refusals(), 1)
					require.ErrorIs(t, j.refusals()[0], protocol.LeaseLost)
					require.ErrorIs(t, j.refusals()[0], protocol.UnknownOutcome, "it may have taken effect, and did")
				} else if survives {
					require.Empty(t, j.refusals())
				}
			})
		}
	}
}

// TestLeaseWhoseMessagesNeverLeftEndsAndCounts crashes the broker between the LEASE record and the
// bytes: the message is leased to a consumer that knows nothing of it.
func TestLeaseWhoseMessagesNeverLeftEndsAndCounts(t *testing.T) {
	t.Parallel()
	const messages = 8
	for _, survives := range []bool{true, false} {
		t.Run(fmt.Sprintf("survives=%v", survives), func(t *testing.T) {
			t.Parallel()
			n := startNode(t, "lease-appended:3")
			n.publish(0, messages)
			var j journal
			k := n.consume(&j, ack, client.Visibility(time.Second), client.RetryBackoff(0, 0))
			n.crashes()
			if !survives {
				k.end()
			}
			n.live("")
			if !survives {
				n.consume(&j, ack, client.Visibility(time.Second), client.RetryBackoff(0, 0))
			}
			n.settles(protocol.QueueCounts{Accepted: messages, Acked: messages})
			for i := range messages {
				want := []int{1}
				if i == 2 && !survives {
					want = []int{2} // only the consumer that held the lease can report that the message never arrived
				}
				require.Equal(t, want, j.attempts()[fmt.Sprint(i)], "message %d", i)
			}
			require.Empty(t, j.refusals())
		})
	}
}

// TestDeadLetterArrivesOnceWhereverTheBrokerDies crashes the broker at each step of a message's way
// to the dead letters.
func TestDeadLetterArrivesOnceWhereverTheBrokerDies(t *testing.T) {
	t.Parallel()
	const messages, poison = 12, 5 // every other one of the first ten
	for _, fault := range []string{"dying-appended", "dying-appended:3", "dead-letter-written", "dead-letter-appended", "dead-letter-appended:2", "dead-appended"} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			n := startNode(t, fault)
			n.publish(0, messages)
			var j journal
			n.consume(&j, func(ctx context.Context, d *client.Delivery) error {
				if d.Offset < 2*poison && d.Offset%2 == 0 {
					return nack(ctx, d)
				}
				if d.Offset == 2*poison-3 { // letters that wait together go together: the last one is to be a step of its own
					eventually(func() bool { counts, err := n.tryAccount(topic, group); return err != nil || counts.Dead > 0 })
				}
				return ack(ctx, d)
			}, client.MaxAttempts(2), client.RetryBackoff(0, 0), client.Visibility(time.Second))
			n.crashes()
			n.live("")
			n.settles(protocol.QueueCounts{Accepted: messages, Acked: messages - poison, Dead: poison})
			letters := map[string]int{}
			for _, r := range n.stream(topic + ".dlq") {
				letters[string(r.Value)]++
				for name, want := range map[string]string{"x-origin-topic": topic, "x-origin-offset": string(r.Value), "x-attempts": "2",
					"x-subscription": group, "x-dead-reason": "max-attempts"} {
					got, _ := r.Headers.Get(name)
					require.Equal(t, want, string(got), name)
				}
			}
			require.Equal(t, map[string]int{"0": 1, "2": 1, "4": 1, "6": 1, "8": 1}, letters)
			require.Equal(t, protocol.QueueCounts{Accepted: poison, Ready: poison}, n.account(topic+".dlq", "dead-letters"))
			for i, list := range j.attempts() {
				require.LessOrEqual(t, len(list), 2, "message %s: %v", i, list)
			}
		})
	}
}

// TestDelayedMessageFiresOnceWhereverTheBrokerDies crashes the broker with due messages in its
// hands, before they are in the stream and behind that.
func TestDelayedMessageFiresOnceWhereverTheBrokerDies(t *testing.T) {
	t.Parallel()
	const messages = 20
	for fault, before := range map[string]int{"fire-read": 0, "fire-read:3": 2, "fire-appended": 0, "fire-appended:3": 2} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			n := startNode(t, fault)
			dues := map[string]time.Time{}
			for i := range before { // a broker that is late fires all that is due in one step: these have one each
				one, flush := n.delayFrom(i, 1, func(int) time.Duration { return 100 * time.Millisecond })
				flush()
				maps.Copy(dues, one)
				require.True(t, eventually(func() bool { return len(n.stream(topic)) > i }))
			}
			rest, flush := n.delayFrom(before, messages-before, func(i int) time.Duration { return time.Duration(500+40*(i/2)) * time.Millisecond })
			maps.Copy(dues, rest)
			n.crashes()
			n.live("")
			flush() // on a slow disk the first ones are due before all are answered
			var j journal
			n.consume(&j, ack)
			n.settles(protocol.QueueCounts{Accepted: messages, Acked: messages})
			require.Len(t, j.attempts(), messages)
			n.checkFired(dues)
		})
	}
}

// TestDelayedMessageIsCarriedOnceWhereverTheBrokerDies crashes the broker between the record that takes the
// place of another and the removal of the segment of the first one.
func TestDelayedMessageIsCarriedOnceWhereverTheBrokerDies(t *testing.T) {
	t.Parallel()
	const messages, others = 20, 2000
	for _, fault := range []string{"carried-appended", "carried", "carried-durable"} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			var n *node
			var dues map[string]time.Time
			var reply protocol.CleanupReply
			trim := &protocol.TopicTrim{To: protocol.End}
			for ahead := 3 * time.Second; ; ahead *= 2 { // only what waits is carried: the machine says for how long it has to
				n = startNode(t, fault)
				start := time.Now()
				dues = n.delay(messages, func(i int) time.Duration { return ahead + time.Duration(10*i)*time.Millisecond })
				n.publish(messages, others)
				_, err := n.ask(protocol.OpTopicTrim, topic, trim.AppendTo(nil))
				if time.Since(start) >= ahead && ahead <= slowest {
					continue
				}
				require.Error(t, err)
				n.crashes()
				n.live("")
				payload, err := n.ask(protocol.OpTopicTrim, topic, trim.AppendTo(nil))
				require.NoError(t, err)
				require.NoError(t, reply.Decode(payload))
				if time.Since(start) < ahead || ahead > slowest {
					break
				}
			}
			require.EqualValues(t, others, reply.Items[0].Start, "everything in front of them is gone")
			require.True(t, eventually(func() bool { return len(n.stream(topic)) == messages }))
			n.checkFired(dues)
		})
	}
}

// delay sends messages with delays and returns by value when they are due.
func (n *node) delay(count int, of func(int) time.Duration, o ...client.ProducerOption) map[string]time.Time {
	n.t.Helper()
	dues, flush := n.delayFrom(0, count, of, o...)
	flush()
	return dues
}

// delayFrom is delay of the numbers from first on, which leaves it to flush to wait for the answers.
func (n *node) delayFrom(first, count int, of func(int) time.Duration, o ...client.ProducerOption) (dues map[string]time.Time, flush func()) {
	n.t.Helper()
	c := n.open()
	p, err := c.NewProducer(o...)
	require.NoError(n.t, err)
	dues = map[string]time.Time{}
	start := time.Now()
	for i := first; i < first+count; i++ {
		m := client.Message{Topic: topic, Key: []byte(fmt.Sprint("k", i%7)), Value: []byte(fmt.Sprint(i)), DeliverAt: start.Add(of(i))}
		dues[string(m.Value)] = m.DeliverAt
		require.NoError(n.t, p.Async(m, func(_ client.Ack, err error) {
			if err != nil {
				n.t.Errorf("message %d: %v", i, err)
			}
		}))
	}
	return dues, func() {
		require.NoError(n.t, p.Flush(context.Background()))
		require.NoError(n.t, c.Close())
	}
}

// checkFired requires that each delayed message is in the stream once and entered it when it was
// due or later.
func (n *node) checkFired(dues map[string]time.Time) {
	n.t.Helper()
	seen := map[string]int{}
	for _, r := range n.stream(topic) {
		v := string(r.Value)
		seen[v]++
		require.False(n.t, r.Time().Before(dues[v]), "message %s is %v early", v, dues[v].Sub(r.Time()))
	}
	require.Len(n.t, seen, len(dues))
	for v, times := range seen {
		require.Equal(n.t, 1, times, "message %s", v)
	}
}

// TestScheduledMessageWhoseAnswerWasLostIsThere crashes the broker between the SCHEDULE record and
// the ticket: a producer that may not repeat does not know, and the message fires once.
func TestScheduledMessageWhoseAnswerWasLostIsThere(t *testing.T) {
	t.Parallel()
	n := startNode(t, "schedule-appended:2")
	c := n.open()
	p, err := c.NewProducer(client.NoRetry())
	require.NoError(t, err)
	const delay = 500 * time.Millisecond // not a time: one that is past when the first answer comes would schedule nothing
	ctx := context.Background()
	dues := map[string]time.Time{"0": time.Now().Add(delay)}
	_, err = p.Send(ctx, client.Message{Topic: topic, Value: []byte("0"), Delay: delay})
	require.NoError(t, err)
	dues["1"] = time.Now().Add(delay)
	_, err = p.Send(ctx, client.Message{Topic: topic, Value: []byte("1"), Delay: delay})
	require.True(t, errors.Is(err, protocol.UnknownOutcome), "%v", err)
	n.crashes()
	n.live("")
	require.True(t, eventually(func() bool { return len(n.stream(topic)) == 2 }))
	n.checkFired(dues)
}
