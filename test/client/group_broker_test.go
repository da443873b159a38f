package client_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// Groups with the real broker.

// topicOf creates topic t with n partitions, whose records are acknowledged when they are written.
func topicOf(t testing.TB, c *client.Client, n uint64) {
	t.Helper()
	_, err := c.CreateTopic(within(t), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: n}, {ID: protocol.SettingDurability, Value: uint64(protocol.LevelWritten)}}, false)
	require.NoError(t, err)
}

// share publishes n messages into each of the partitions.
func share(t testing.TB, c *client.Client, partitions, n int) {
	t.Helper()
	p := producer(t, c)
	for i := range n {
		for part := range partitions {
			require.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(uint32(part)), Value: []byte(strconv.Itoa(i))}, nil))
		}
	}
	require.NoError(t, p.Close(within(t)))
}

func joinGroup(t testing.TB, c *client.Client, opts ...client.GroupOption) *client.Group {
	t.Helper()
	g, err := c.JoinGroup("g", []string{"t"}, opts...)
	require.NoError(t, err)
	return g
}

// line is a dialer whose connections can be stalled, and cut for good.
type line struct {
	mu    sync.Mutex
	conns []*stallable // guarded by mu
	cut   bool         // guarded by mu
	stall atomic.Pointer[chan struct{}]
	sent  atomic.Int64 // writes
}

type stallable struct {
	net.Conn
	line *line
}

func (l *line) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.cut {
		return nil, errors.New("the process is dead")
	}
	nc, err := memnet.Dial(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	c := &stallable{nc, l}
	l.conns = append(l.conns, c)
	return c, nil
}

// kill closes the sockets, and no others are made.
func (l *line) kill() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cut = true
	for _, c := range l.conns {
		c.Conn.Close()
	}
}

// drop closes the sockets.
func (l *line) drop() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.conns {
		c.Conn.Close()
	}
}

func (c *stallable) wait() {
	if s := c.line.stall.Load(); s != nil {
		<-*s
	}
}

func (c *stallable) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.wait()
	return n, err
}

func (c *stallable) Write(b []byte) (int, error) {
	c.line.sent.Add(1)
	c.wait()
	return c.Conn.Write(b)
}

func TestGroupReadsEverythingOnceAndRemembersIt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		topicOf(t, c, 3)
		base := uint64(0)
		for range 2 {
			share(t, c, 3, 500)
			ctx, cancel := context.WithCancel(within(t))
			seen := 0
			for b, err := range joinGroup(t, c).Batches(ctx) {
				if err != nil {
					require.ErrorIs(t, err, context.Canceled)
					continue
				}
				require.GreaterOrEqual(t, b.First(), base, "the former member committed all that it had finished")
				next := b.First()
				for rec := range b.Records() {
					require.Equal(t, next, rec.Offset)
					require.Equal(t, strconv.FormatUint(rec.Offset%500, 10), string(rec.Value))
					require.Equal(t, b.Partition(), rec.Partition)
					next++
					seen++
				}
				require.Equal(t, b.End(), next)
				if seen == 1500 {
					cancel()
				}
			}
			cancel()
			base += 500
			at, err := c.Committed(within(t), "g", "t")
			require.NoError(t, err)
			require.Len(t, at, 3)
			for _, s := range at {
				require.Equal(t, base, s.Committed)
			}
			require.Equal(t, 1500, seen)
		}
	})
}

// owned is what one member did with one partition under one epoch: committed stretches, in their order.
type owned struct {
	epoch     uint32
	first     uint64 // of its first batch
	next      uint64 // behind its last batch
	committed uint64 // the last one that was answered
	fenced    bool
}

// tally is what all members did.
type tally struct {
	mu     sync.Mutex
	seen   []map[uint64]int    // by partition and offset
	owned  []map[uint32]*owned // by partition and epoch
	left   int                 // records that nobody saw
	wrongs []string
	over   chan struct{} // closed when left is 0
}

func newTally(partitions, each int) *tally {
	l := &tally{left: partitions * each, over: make(chan struct{})}
	for range partitions {
		l.seen, l.owned = append(l.seen, map[uint64]int{}), append(l.owned, map[uint32]*owned{})
	}
	return l
}

func (l *tally) wrong(format string, args ...any) {
	l.wrongs = append(l.wrongs, fmt.Sprintf(format, args...))
}

// begin enters a batch. Nobody else may have had its epoch, and it follows the one before.
func (l *tally) begin(b *client.GroupBatch) *owned {
	l.mu.Lock()
	defer l.mu.Unlock()
	o := l.owned[b.Partition()][b.Epoch()]
	if o == nil {
		o = &owned{epoch: b.Epoch(), first: b.First(), next: b.First()}
		l.owned[b.Partition()][b.Epoch()] = o
	}
	if o.next != b.First() {
		l.wrong("%d: batch [%d,%d) under epoch %d behind %d", b.Partition(), b.First(), b.End(), b.Epoch(), o.next)
	}
	return o
}

// end enters what was read of a batch, and how its commit ended.
func (l *tally) end(b *client.GroupBatch, o *owned, offsets []uint64, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	o.next = b.End()
	for _, at := range offsets {
		if l.seen[b.Partition()][at]++; l.seen[b.Partition()][at] == 1 {
			if l.left--; l.left == 0 {
				close(l.over)
			}
		}
	}
	switch {
	case err == nil && o.fenced:
		l.wrong("%d: committed %d under epoch %d after it was fenced", b.Partition(), b.End(), b.Epoch())
	case err == nil:
		o.committed = b.End()
	case errors.Is(err, client.ErrFenced):
		o.fenced = true
	}
}

// check compares the epochs of each partition: what was committed under one is not read under a later one.
func (l *tally) check(t *testing.T, each int) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	require.Empty(t, l.wrongs)
	for p, epochs := range l.owned {
		for _, early := range epochs {
			for _, late := range epochs {
				if early.epoch < late.epoch {
					require.GreaterOrEqual(t, late.first, early.committed, "partition %d: epoch %d, committed up to %d, epoch %d begins again", p, early.epoch, early.committed, late.epoch)
				}
			}
		}
		for at := range uint64(each) {
			require.Positive(t, l.seen[p][at], "%d@%d was never processed", p, at)
		}
	}
}

// work is one member until ctx ends or it breaks off; it commits each batch by itself.
func (l *tally) work(ctx context.Context, g *client.Group, wait func()) {
	for b, err := range g.Batches(ctx) {
		if err != nil {
			return
		}
		o := l.begin(b)
		var offsets []uint64
		for rec := range b.Records() {
			offsets = append(offsets, rec.Offset)
			wait()
		}
		l.end(b, o, offsets, b.Commit(ctx))
	}
}

// TestGroupLosesNothingWhileMembersComeAndGo: members leave, come back, and die; in the end every record was
// processed, and none again that was committed before.
func TestGroupLosesNothingWhileMembersComeAndGo(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const partitions, each = 6, 300
		b := testenv.Start(t)
		admin := open(t, b.Addr())
		topicOf(t, admin, partitions)
		l := newTally(partitions, each)
		ctx, stop := context.WithCancel(within(t))
		defer stop()
		pace := func() { // about 2 s for all records
			select {
			case <-time.After(time.Millisecond):
			case <-ctx.Done():
			}
		}
		var wg sync.WaitGroup
		for i := range 3 { // one stays, one leaves again and again, one dies again and again
			wg.Go(func() {
				for round := 0; ctx.Err() == nil; round++ {
					var wire line
					c, err := client.Open(ctx, b.Addr(), client.Dialer(wire.dial), client.RequestTimeout(50*time.Millisecond))
					if err != nil {
						return
					}
					live, cancel := context.WithCancel(ctx)
					after := 150 * time.Millisecond
					switch i {
					case 1:
						time.AfterFunc(after, cancel)
					case 2:
						after = 300 * time.Millisecond
						time.AfterFunc(after, func() { wire.kill(); cancel() })
					}
					g, err := c.JoinGroup("g", []string{"t"}, client.ManualCommit())
					if err == nil {
						l.work(live, g, pace)
					}
					cancel()
					_ = c.Close() // the dead ones cannot say goodbye
				}
			})
		}
		share(t, admin, partitions, each)
		last := make([]uint64, partitions)
		look := func() {
			at, err := admin.Committed(within(t), "g", "t")
			require.NoError(t, err)
			for _, s := range at {
				if s.Committed != protocol.NoStop {
					require.GreaterOrEqual(t, s.Committed, last[s.Partition], "committed positions never go back")
					last[s.Partition] = s.Committed
				}
			}
		}
		for waiting := true; waiting; look() {
			select {
			case <-l.over:
				waiting = false
			case <-time.After(5 * time.Millisecond):
				require.NoError(t, ctx.Err(), "records were not seen")
			}
		}
		stop()
		wg.Wait()
		l.check(t, each)
	})
}

// TestGroupFencesAZombie: the connection of a member stands still while a partition of it is taken by force. What
// it commits for that one is refused, and what it still owns goes on.
func TestGroupFencesAZombie(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		admin := open(t, b.Addr())
		topicOf(t, admin, 2)
		share(t, admin, 2, 10)
		var wire line
		zombie := another(t, b.Addr(), client.Dialer(wire.dial))
		lost := make(chan uint32, 10)
		hooks := client.GroupHooks{Lost: func(_ string, partitions []uint32) {
			for _, p := range partitions {
				lost <- p
			}
		}}
		ctx, cancel := context.WithCancel(within(t))
		batches := make(chan *client.GroupBatch, 10)
		ended := during(t, func() error {
			for b, err := range joinGroup(t, zombie, client.ManualCommit(), client.WithGroupHooks(hooks)).Batches(ctx) {
				if err != nil {
					return err
				}
				batches <- b
			}
			return nil
		})
		mine := map[uint32]*client.GroupBatch{}
		for len(mine) < 2 {
			b := <-batches
			mine[b.Partition()] = b
		}
		moved := make(chan struct{})
		wire.stall.Store(&moved) // from now on nothing goes in or out
		release := sync.OnceFunc(func() { wire.stall.Store(nil); close(moved) })
		t.Cleanup(release)
		winner := another(t, b.Addr())
		for b, err := range joinGroup(t, winner, client.ManualCommit()).Batches(within(t)) {
			require.NoError(t, err)
			require.Equal(t, uint64(0), b.First(), "nothing was committed")
			require.Equal(t, mine[b.Partition()].Epoch()+1, b.Epoch())
			require.NoError(t, b.Commit(within(t)))
			require.True(t, mine[b.Partition()].Held(), "the zombie does not know")
			taken := during(t, func() error { return mine[b.Partition()].Commit(within(t)) })
			other := during(t, func() error { return mine[1-b.Partition()].Commit(within(t)) })
			release()
			require.ErrorIs(t, taken(), client.ErrFenced)
			require.ErrorIs(t, other(), client.ErrFenced, "its session has ended")
			require.ElementsMatch(t, []uint32{0, 1}, []uint32{<-lost, <-lost})
			at, err := admin.Committed(within(t), "g", "t", b.Partition())
			require.NoError(t, err)
			require.Equal(t, b.Epoch(), at[0].Epoch)
			require.Equal(t, b.End(), at[0].Committed)
			break
		}
		cancel()
		require.ErrorIs(t, ended(), context.Canceled)
	})
}

func TestGroupMemberKeepsItsPartitionsAcrossReconnects(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		admin := open(t, b.Addr())
		topicOf(t, admin, 2)
		var wire line
		c := another(t, b.Addr(), client.Dialer(wire.dial))
		var gained, gone atomic.Int32
		count := func(n *atomic.Int32) func(string, []uint32) {
			return func(_ string, partitions []uint32) { n.Add(int32(len(partitions))) }
		}
		g := joinGroup(t, c, client.WithGroupHooks(client.GroupHooks{Assigned: count(&gained), Lost: count(&gone), Revoking: count(&gone)}))
		share(t, admin, 2, 1)
		seen, epochs := 0, map[uint32]uint32{}
		for b, err := range g.Batches(within(t)) {
			require.NoError(t, err)
			for rec := range b.Records() {
				require.Equal(t, uint64(seen/2), rec.Offset)
				seen++
			}
			if e := epochs[b.Partition()]; e != 0 {
				require.Equal(t, e, b.Epoch(), "it is the same ownership")
			}
			epochs[b.Partition()] = b.Epoch()
			switch {
			case seen == 10:
				require.Equal(t, int32(2), gained.Load())
				require.Zero(t, gone.Load())
			case seen%2 == 0:
				wire.drop()
				share(t, admin, 2, 1)
			}
			if seen == 10 {
				break
			}
		}
	})
}

func TestGroupInstanceGetsItsPartitionsBack(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		admin := open(t, b.Addr())
		topicOf(t, admin, 2)
		var epochs [2]uint32
		for round := range 3 {
			share(t, admin, 2, 1)
			seen := 0
			for batch, err := range joinGroup(t, another(t, b.Addr()), client.Instance("one")).Batches(within(t)) {
				require.NoError(t, err)
				require.Equal(t, uint64(round), batch.First())
				require.NoError(t, batch.Commit(within(t)))
				if e := epochs[batch.Partition()]; e != 0 {
					require.GreaterOrEqual(t, batch.Epoch(), e)
				}
				epochs[batch.Partition()] = batch.Epoch()
				if seen++; seen == 2 {
					break
				}
			}
			info, err := admin.DescribeGroup(within(t), "g")
			require.NoError(t, err)
			require.Len(t, info.Members, 1, "it did not leave")
			require.Equal(t, "one", info.Members[0].Instance)
		}
	})
}

func TestGroupSurvivesABrokerRestart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		topicOf(t, c, 2)
		share(t, c, 2, 2)
		seen := map[string]bool{}
		var restarted sync.WaitGroup
		for batch, err := range joinGroup(t, c).Batches(within(t)) {
			require.NoError(t, err)
			for rec := range batch.Records() {
				seen[fmt.Sprint(rec.Partition, rec.Offset)] = true
			}
			require.NoError(t, batch.Commit(within(t)))
			if len(seen) == 4 {
				restarted.Go(func() { // beside the loop: a broker that drains waits for the batch in hand
					b.Restart(true)
					share(t, c, 2, 1)
				})
			}
			if len(seen) == 6 {
				break
			}
		}
		restarted.Wait()
		at, err := c.Committed(within(t), "g", "t")
		require.NoError(t, err)
		require.Equal(t, []uint64{3, 3}, []uint64{at[0].Committed, at[1].Committed})
	})
}

func TestGroupAdminListsDescribesSeeksAndCommits(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		topicOf(t, c, 2)
		share(t, c, 2, 10)
		require.NoError(t, c.CommitGroup(within(t), "alone", "t", map[uint32]uint64{0: 4, 1: 10}))
		var e *client.CommitError
		require.ErrorAs(t, c.CommitGroup(within(t), "alone", "t", map[uint32]uint64{1: 11}), &e)
		require.Equal(t, "OFFSET_OUT_OF_RANGE: topic t, partition 1: offset 11 is outside [0, 10)", e.Err.Error(), "the range once")
		require.ErrorIs(t, e, protocol.OffsetOutOfRange)
		require.Equal(t, uint32(1), e.Partition)
		var from []uint64
		sought := false
		for b, err := range joinGroup(t, c).Batches(within(t)) {
			require.NoError(t, err)
			if b.Partition() == 1 {
				continue
			}
			from = append(from, b.First())
			if sought && b.First() == 7 {
				break
			}
			require.NoError(t, b.Commit(within(t)))
			if sought {
				continue
			}
			sought = true
			require.ErrorIs(t, c.CommitGroup(within(t), "g", "t", map[uint32]uint64{0: 1}), client.ErrFenced, "it has members")
			info, err := c.DescribeGroup(within(t), "g")
			require.NoError(t, err)
			require.Len(t, info.Members, 1)
			require.Len(t, info.Partitions, 2)
			require.Equal(t, uint64(10), info.Partitions[0].Committed+info.Partitions[0].Lag)
			to := []protocol.OffsetsItem{{Partition: 0, Position: protocol.Last(3)}}
			for _, preview := range []bool{true, false} {
				moved, err := c.SeekGroup(within(t), "g", "t", to, preview)
				require.NoError(t, err)
				require.Equal(t, []protocol.SeekItem{{Partition: 0, Before: b.End(), After: 7}}, moved)
			}
			require.ErrorIs(t, b.Commit(within(t)), client.ErrFenced, "a seek cannot be undone by who was at work")
		}
		require.Equal(t, uint64(7), from[len(from)-1])
		var names []string
		for g, err := range c.Groups(within(t)) {
			require.NoError(t, err)
			names = append(names, g.Name)
		}
		require.Equal(t, []string{"alone", "g"}, names)
		_, err := c.Committed(within(t), "g", "nope")
		require.ErrorIs(t, err, protocol.UnknownTopic)
	})
}

func TestGroupAllocatesNothingPerRecord(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		_, c := openTCP(t)
		topicOf(t, c, 1)
		const n = 100_000
		share(t, c, 1, n)
		var before, after runtime.MemStats
		seen := 0
		runtime.ReadMemStats(&before)
		for b, err := range joinGroup(t, c).Batches(within(t)) {
			if err != nil {
				t.Fatal(err)
			}
			for rec := range b.Records() {
				seen += len(rec.Topic)
			}
			if seen == n {
				break
			}
		}
		runtime.ReadMemStats(&after)
		require.Less(t, float64(after.Mallocs-before.Mallocs)/n, 0.05, "some for each batch, and the broker's")
	})
}
