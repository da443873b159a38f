package crash

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// tick is the grain of the broker's timers.
const tick = 10 * time.Millisecond

// hold starts a consumer that keeps the first deliveries of the first messages, which it returns, and acks all others.
func (n *node) hold(j *journal, held int, visibility time.Duration) []*client.Delivery {
	var first []*client.Delivery // owned by the consumer until it has them all
	took := make(chan struct{})
	n.consume(j, func(ctx context.Context, d *client.Delivery) error {
		if d.Offset >= uint64(held) || d.Attempt > 1 {
			return d.Ack(ctx)
		}
		if first = append(first, d); len(first) == held {
			close(took)
		}
		return nil
	}, client.Visibility(visibility), client.RetryBackoff(0, 0), client.Prefetch(held))
	<-took
	return first
}

// TestStoppedBrokerIsNeverEarlyAndCatchesUp stops the process for three seconds in which delays
// become due and leases end.
//
// Reported elsewhere (lavinmq#1781, pulsar#22716): a delay fires early after overflow or a restart.
func TestStoppedBrokerIsNeverEarlyAndCatchesUp(t *testing.T) {
	t.Parallel()
	const held, delays = 3, 40
	var n *node
	var j *journal
	var first []*client.Delivery
	var dues map[string]time.Time
	for unit := 100 * time.Millisecond; ; unit *= 2 { // nothing is to be due before it is stopped: the machine says how soon that is
		n, j = startNode(t, ""), &journal{}
		n.publish(delays, held)
		start := time.Now()
		first = n.hold(j, held, 20*unit)
		dues = n.delay(delays, func(i int) time.Duration { return time.Duration(5+i) * unit })
		counts := n.account(topic, group)
		n.Signal(t, syscall.SIGSTOP)
		if time.Since(start) < 4*unit || 30*unit > slowest {
			require.Equal(t, protocol.QueueCounts{Accepted: held, Leased: held}, counts)
			<-time.After(30 * unit) // what is tried: nothing waits for it
			break
		}
		n.Signal(t, syscall.SIGCONT)
	}
	n.Signal(t, syscall.SIGCONT)
	goes := time.Now()

	n.settles(protocol.QueueCounts{Accepted: held + delays, Acked: held + delays})
	for _, d := range first {
		require.ErrorIs(t, d.Ack(context.Background()), protocol.LeaseLost)
	}
	require.Len(t, j.attempts(), held+delays)
	for i := range held + delays {
		want := []int{1}
		if i >= delays {
			want = []int{1, 2} // its lease was lost once
		}
		require.Equal(t, want, j.attempts()[fmt.Sprint(i)], "message %d", i)
	}
	for _, r := range n.stream(topic)[held:] {
		due := dues[string(r.Value)]
		require.False(t, r.Time().Before(due), "message %s is %v early", r.Value, due.Sub(r.Time()))
		if due.Before(goes) {
			require.Less(t, r.Time().Sub(goes), time.Minute, "message %s was past due", r.Value)
		}
	}
}

// TestRandomDelaysAreKeptByConsumersThatStayConnected sends keyed messages with random delays while
// four consumers wait: none is early, none waits for a consumer to connect, and the one due first
// comes first.
func TestRandomDelaysAreKeptByConsumersThatStayConnected(t *testing.T) {
	t.Parallel()
	const messages = 1000
	rng := rand.New(rand.NewPCG(15, 397))
	n := startNode(t, "")
	n.create(topic, protocol.Setting{ID: protocol.SettingPartitions, Value: 4})
	var j journal
	var connected atomic.Int64
	for range 4 {
		c := n.open(client.WithHooks(client.Hooks{
			Connected:    func(string) { connected.Add(1) },
			Disconnected: func(_ string, err error, _ time.Duration) { t.Errorf("a consumer lost its connection: %v", err) },
		}))
		q, err := c.Queue(topic, group)
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan error, 1)
		go func() {
			done <- q.Work(ctx, 1, func(_ context.Context, d *client.Delivery) error { j.add(d); return nil })
		}()
		t.Cleanup(func() {
			cancel()
			if err := <-done; err != nil {
				t.Error(err)
			}
		})
	}
	dues := n.delay(messages, func(int) time.Duration { return time.Duration(rng.Int64N(int64(2 * time.Second))) })
	sent := time.Now()
	n.settles(protocol.QueueCounts{Accepted: messages, Acked: messages})
	require.EqualValues(t, 8, connected.Load(), "one connection of each client and one of its consumer")
	got := j.attempts()
	require.Len(t, got, messages)
	for _, d := range j.got {
		require.Equal(t, []int{1}, got[d.value], "message %s", d.value)
		late := d.at.Sub(dues[d.value])
		require.GreaterOrEqual(t, late, time.Duration(0), "message %s is early", d.value)
		require.Less(t, late, time.Minute, "message %s", d.value)
	}
	last := map[uint32]time.Time{}
	for _, r := range n.stream(topic) {
		due := dues[string(r.Value)]
		require.False(t, r.Time().Before(due))
		if due.After(sent) {
			require.False(t, due.Add(tick).Before(last[r.Partition]), "message %s came behind one that is due %v later", r.Value, last[r.Partition].Sub(due))
			if due.After(last[r.Partition]) {
				last[r.Partition] = due
			}
		}
	}
}

// TestWhatBecameDueWhileTheBrokerWasDownIsOutAtOnce kills a broker that holds ten thousand delayed
// messages and starts it when all of them are past due.
func TestWhatBecameDueWhileTheBrokerWasDownIsOutAtOnce(t *testing.T) {
	t.Parallel()
	const messages = 10_000
	var n *node
	var dues map[string]time.Time
	for ahead := 2500 * time.Millisecond; ; ahead *= 2 { // the machine says how long it takes to send them
		n = startNode(t, "")
		start := time.Now()
		dues = n.delay(messages, func(i int) time.Duration { return ahead + time.Duration(i%100)*time.Microsecond })
		n.kill()
		if left := ahead - time.Since(start); left > 0 {
			<-time.After(left + 100*time.Millisecond)
			break
		}
	}
	n.live("")
	var j journal
	n.employ(&j, 2, nil, client.Prefetch(1000))
	n.settles(protocol.QueueCounts{Accepted: messages, Acked: messages})
	n.checkFired(dues)
	for _, r := range n.stream(topic) {
		late := r.Time().Sub(dues[string(r.Value)])
		require.Less(t, late, time.Minute, "message %s", r.Value)
	}
}
