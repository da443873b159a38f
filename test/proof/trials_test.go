package proof

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

const lightLoad = 500 // messages per second

// leadEverything makes a node the leader of the metadata and of all partitions of some topics.
func (c *cluster) leadEverything(n *node, topics ...topic) {
	for _, t := range append(topics, topic{partitions: 1}) {
		for partition := range uint32(t.partitions) {
			await(c.t, "a transfer", func() error { return c.transfer(t.name, partition, n) })
		}
	}
}

func TestLeaderWithAHungDiskIsReplaced(t *testing.T) {
	t.Parallel()
	l := startLoad(newCluster(t, 3, 0), lightLoad)
	hung := l.hosts[0]
	l.leadEverything(hung, topics...)
	thaw, minute := hung.disk.freeze(t), time.After(time.Minute)
	t.Log("all activities resumed after", l.awaitProgress())
	<-minute
	l.awaitProgress()
	for _, path := range []string{"/healthz", "/syncz"} {
		_, err := hung.get(path)
		assert.ErrorContains(t, err, "503", path)
	}
	thaw()
	l.awaitProgress()
	l.finish()
	require.Zero(t, l.failed.Load(), "failed publishes")
}

// The node follows in more partitions than it has workers, and all of them block on the disk.
func TestHungDiskUnderManyPartitionsFailsNoPublish(t *testing.T) {
	t.Parallel()
	const partitions = 120
	c := newCluster(t, 3, 0)
	c.topic("wide", partitions)
	c.settle()
	p, err := c.client(0).NewProducer()
	require.NoError(t, err)
	want := make([][]string, partitions)
	write := func(count uint32) {
		for partition := range count {
			value := strconv.Itoa(len(want[partition]))
			want[partition] = append(want[partition], value)
			require.NoError(t, p.Async(client.Message{Topic: "wide", Partition: client.Partition(partition), Value: []byte(value)}, nil))
		}
		require.NoError(t, p.Flush(t.Context()))
	}
	write(partitions)
	time.Sleep(3 * time.Second) // the groups go quiet
	thaw, began := c.hosts[0].disk.freeze(t), time.Now()
	write(partitions / 2)
	t.Log("the first half took a write after", time.Since(began))
	write(partitions)
	t.Log("all took a write after", time.Since(began))
	thaw()
	c.settle()
	c.requireContents("wide", want...)
}

func TestSuspendedLeaderEndsNoLeaseAndExpelsNoMember(t *testing.T) {
	t.Parallel()
	const held = 100
	c, ctx := newCluster(t, 3, 0), t.Context()
	work := topic{name: "work", partitions: 3}
	c.topic(work.name, work.partitions)
	p, err := c.admin.NewProducer()
	require.NoError(t, err)
	for i := range uint32(held) {
		require.NoError(t, p.Async(client.Message{Topic: work.name, Partition: client.Partition(i % 3)}, nil))
	}
	require.NoError(t, p.Close(ctx))
	leader := c.hosts[0]
	c.leadEverything(leader, work)

	var consumers sync.WaitGroup
	t.Cleanup(consumers.Wait)
	var delivered, lost atomic.Int32
	finish := make(chan struct{})
	q, err := c.client(0).Queue(work.name, "q", client.Visibility(5*time.Second))
	require.NoError(t, err)
	consumers.Go(func() {
		_ = q.Work(ctx, held, func(_ context.Context, d *client.Delivery) error { // the counts show the result
			delivered.Add(1)
			select {
			case <-finish:
			case <-ctx.Done():
			}
			return nil
		})
	})
	for member := range 3 {
		g, err := c.client(member).JoinGroup("g", []string{work.name}, client.WithGroupHooks(client.GroupHooks{Lost: func(string, []uint32) { lost.Add(1) }}))
		require.NoError(t, err)
		consumers.Go(func() {
			for b, err := range g.Batches(ctx) {
				if err != nil {
					return
				}
				for range b.Records() {
				}
			}
		})
	}
	steady := func(want protocol.QueueCounts) {
		t.Helper()
		await(t, "the queue and the group", func() error {
			sub, err := c.admin.DescribeSubscription(ctx, work.name, "q")
			if err != nil || sub.Counts != want || delivered.Load() < held {
				return fmt.Errorf("%+v: %v", sub.Counts, err)
			}
			g, err := c.admin.DescribeGroup(ctx, "g")
			if err != nil || len(g.Members) != 3 || g.Members[0].Owned != 1 || g.Members[1].Owned != 1 || g.Members[2].Owned != 1 {
				return fmt.Errorf("%+v: %v", g, err)
			}
			return nil
		})
	}
	steady(protocol.QueueCounts{Accepted: held, Leased: held})
	lost.Store(0)
	c.settle()

	leader.process.Signal(t, syscall.SIGSTOP)
	time.Sleep(20 * time.Second)
	assert.Zero(t, lost.Load(), "partitions that members lost in the failover")
	lost.Store(0)
	leader.process.Signal(t, syscall.SIGCONT)
	time.Sleep(6 * time.Second) // longer than any timer that it had
	steady(protocol.QueueCounts{Accepted: held, Leased: held})
	close(finish)
	steady(protocol.QueueCounts{Accepted: held, Acked: held})
	require.Zero(t, lost.Load(), "partitions that members lost after SIGCONT")
	for partition, values := range c.contents(work.name) {
		for offset := range uint64(len(values)) {
			leases := 0
			for event, err := range c.admin.Trace(ctx, work.name, protocol.Trace{Partition: uint32(partition), Offset: offset}) {
				require.NoError(t, err)
				if event.Kind == protocol.TraceDelivered {
					leases++
				}
			}
			require.Equal(t, 1, leases, "leases of %d@%d", partition, offset)
		}
	}
	require.EqualValues(t, held, delivered.Load())
}

// deafConn loses everything that it receives while deaf is set, and fails afterwards.
type deafConn struct {
	net.Conn
	deaf *atomic.Bool
}

func (c deafConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if !c.deaf.Load() {
		return n, err
	}
	for c.deaf.Load() {
		time.Sleep(10 * time.Millisecond)
	}
	return 0, syscall.ECONNRESET
}

func TestMessagesAreStoredOnceWhenTheLeaderDiesBeforeAnswering(t *testing.T) {
	t.Parallel()
	const kills, step = 20, 5000
	c, ctx := newCluster(t, 3, 0), t.Context()
	c.topic("numbers", 1)
	var deaf atomic.Bool
	cl, err := client.Open(ctx, c.addrs(0), client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return deafConn{conn, &deaf}, nil
	}))
	require.NoError(t, err)
	defer cl.Close()
	defer deaf.Store(false)
	p, err := cl.NewProducer(client.MaxInFlight(5), client.BatchRecords(step/10))
	require.NoError(t, err)
	var want []string
	var repeats, wrong atomic.Int64
	send := func() {
		for range step {
			offset := uint64(len(want))
			want = append(want, strconv.FormatUint(offset+1, 10))
			require.NoError(t, p.Async(client.Message{Topic: "numbers", Value: []byte(want[offset])}, func(ack client.Ack, err error) {
				if (err != nil || ack.Offset != offset) && wrong.Add(1) == 1 {
					t.Errorf("message %d: %v, %v", offset+1, ack, err)
				}
				if ack.Duplicate {
					repeats.Add(1)
				}
			}))
		}
	}
	for range kills {
		c.settle()
		send()
		require.NoError(t, p.Flush(ctx))
		leader, answered := c.leader("numbers", 0), uint64(len(want))
		deaf.Store(true)
		send()
		await(t, "unanswered messages to be committed", func() error {
			ends, err := c.admin.Offsets(ctx, "numbers", protocol.End)
			if err != nil || ends[0].End <= answered {
				return fmt.Errorf("%+v: %v", ends, err)
			}
			return nil
		})
		leader.kill()
		deaf.Store(false)
		require.NoError(t, p.Flush(ctx))
		require.Positive(t, repeats.Swap(0), "answers to repeated messages")
		leader.start()
	}
	c.settle()
	c.requireContents("numbers", want)
}

func TestEveryPartitionHasALeaderThroughRollingKills(t *testing.T) {
	t.Parallel()
	const partitions = 200
	c, ctx := newCluster(t, 3, 0), t.Context()
	c.topic("wide", partitions)
	c.settle()
	p, err := c.client(0).NewProducer()
	require.NoError(t, err)
	want := make([][]string, partitions)
	write := func(count uint32) {
		for partition := range count {
			value := strconv.Itoa(len(want[partition]))
			want[partition] = append(want[partition], value)
			require.NoError(t, p.Async(client.Message{Topic: "wide", Partition: client.Partition(partition), Value: []byte(value)}, nil))
		}
	}
	var longest time.Duration
	for range 5 {
		for _, n := range c.hosts {
			write(partitions / 2)
			n.kill()
			began := time.Now()
			await(t, "leaders, without any write to the idle half", func() error {
				for _, p := range c.status("wide").Partitions {
					if p.Leader == "" || p.Leader == n.addr() {
						return fmt.Errorf("%+v", p)
					}
				}
				return nil
			})
			longest = max(longest, time.Since(began))
			write(partitions)
			require.NoError(t, p.Flush(ctx))
			n.start()
			n.awaitOK("/readyz") // sooner than the manual allows, which waits for /syncz
		}
	}
	t.Log("all partitions had a leader after at most", longest)
	c.settle()
	c.requireContents("wide", want...)
}

func TestFollowerWithABadLinkCausesNoElection(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, 0)
	c.topic("numbers", 1)
	c.settle()
	before := c.partition("numbers", 0)
	leader := c.host(before.Leader)
	follower := c.others(leader)[0]
	p, err := c.open(leader.addr()).NewProducer()
	require.NoError(t, err)
	var want []string
	publishFor := func(d time.Duration) {
		for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
			want = append(want, strconv.Itoa(len(want)))
			_, err := p.Send(t.Context(), client.Message{Topic: "numbers", Value: []byte(want[len(want)-1])})
			require.NoError(t, err)
		}
	}
	try := func(name string, d time.Duration, cut func()) {
		c.note("%s", name)
		cut()
		publishFor(d)
		c.reconnect()
		publishFor(3 * time.Second)
		after := c.partition("numbers", 0)
		require.Equal(t, before.Leader, after.Leader, name)
		require.Equal(t, before.Term, after.Term, name)
	}
	for range 10 {
		try("cut off", 3*time.Second, func() { c.split(follower) })
	}
	try("receives nothing", 10*time.Second, func() { follower.filter("drop") })
	try("receives nothing from the leader", 10*time.Second, func() { c.cut(leader, follower) })
	c.settle()
	c.requireContents("numbers", want)
}

func TestPowerCutOfTheOnlyCurrentFollowerLosesNothing(t *testing.T) {
	t.Parallel()
	l := startLoad(newCluster(t, 3, 0), lightLoad)
	for i := range 3 {
		leader, current, behind := l.hosts[i], l.hosts[(i+1)%3], l.hosts[(i+2)%3]
		l.leadEverything(leader, topics...)
		l.split(behind)
		l.awaitProgress()
		current.kill()
		current.disk.cutPower(t)
		leader.process.Signal(t, syscall.SIGSTOP)
		l.reconnect()
		current.start()
		l.awaitProgress()
		leader.process.Signal(t, syscall.SIGCONT)
		l.settle()
	}
	l.finish()
}

func TestClusterOfOneNodeSurvivesPowerCuts(t *testing.T) {
	t.Parallel()
	l := startLoad(newCluster(t, 1, 0), lightLoad)
	for range 20 {
		l.hosts[0].kill()
		l.hosts[0].disk.cutPower(t)
		l.hosts[0].start()
		l.awaitProgress()
	}
	l.finish()
}
