package replica

import (
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/storage/diskwatch"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// countedFlushes is a transport that only counts its flushes.
type countedFlushes struct {
	Transport
	flushes atomic.Int64
}

func (c *countedFlushes) Flush() { c.flushes.Add(1) }

// withIdleNode runs a test on a node without groups, in virtual time.
func withIdleNode(t *testing.T, test func(*testing.T, *Node, *countedFlushes)) {
	synctest.Test(t, func(t *testing.T) {
		transport := new(countedFlushes)
		n, err := Open(Config{Store: openStoreOn(t, vfs.NewMem()), Self: 1, Transport: transport})
		require.NoError(t, err)
		defer func() { require.NoError(t, n.Close()) }()
		pass(roundPatience)
		transport.flushes.Store(0)
		test(t, n, transport)
	})
}

// emptyGroup returns a group without a replica, which only runs what is posted to it.
func emptyGroup(n *Node) *Group { return &Group{n: n, stopped: make(chan struct{})} }

func TestMessagesLeaveAtTheEndOfAPassAndAtEachTick(t *testing.T) {
	withIdleNode(t, func(t *testing.T, n *Node, transport *countedFlushes) {
		emptyGroup(n).poll()
		synctest.Wait()
		require.EqualValues(t, 1, transport.flushes.Load())
		pass(time.Second)
		require.EqualValues(t, electionTicks, n.now.Load(), "the default election timeout")
		require.EqualValues(t, 1+electionTicks, transport.flushes.Load())
	})
}

func TestEachBlockedWorkerIsRelievedByAnother(t *testing.T) {
	withIdleNode(t, func(t *testing.T, n *Node, transport *countedFlushes) {
		disk := make(chan struct{})
		defer close(disk)
		var began atomic.Int64
		for range 4 {
			emptyGroup(n).post(func() {
				began.Add(1)
				<-disk
			})
		}
		pass(10 * roundPatience)
		require.EqualValues(t, 4, began.Load())
		require.NotZero(t, transport.flushes.Load(), "their messages do not wait either")
	})
}

func TestAWorkerThatWasReplacedEndsAndTheirNumberIsBounded(t *testing.T) {
	withIdleNode(t, func(t *testing.T, n *Node, _ *countedFlushes) {
		ran := make(chan int, 1)
		emptyGroup(n).post(func() {
			started := 0
			for n.startWorker() {
				started++
			}
			synctest.Wait()
			for range started {
				n.queue.rejoin()
			}
			ran <- started
		})
		require.Equal(t, spareWorkers, <-ran)
		synctest.Wait()
		require.Equal(t, workers+spareWorkers-1, n.liveWorkers(), "the first one without work has ended")
	})
}

func TestANodeIsNamedByItsIDUnlessItHasAName(t *testing.T) {
	_, h := ledGroup(t, 1)
	require.Equal(t, []string{"0000000000000001"}, h.w.Holders(1))
	require.Empty(t, h.w.Holders(2))
}

func TestOnlySoManyPartitionsReplayTheirLogsAtATime(t *testing.T) {
	withCluster(t, 2, func(t *testing.T, c *testCluster) {
		n := c.node(2)
		for range maxLeads {
			n.leading <- struct{}{}
		}
		for i := range c.groups {
			require.NoError(t, c.node(1).group(i).Transfer(t.Context(), 2))
		}
		synctest.Wait()
		serving := []bool{n.writer(0) != nil, n.writer(1) != nil}
		<-n.leading
		synctest.Wait()
		require.Equal(t, []bool{true, false}, serving, "only the metadata does not wait")
		c.requireLeader(2)
		require.Len(t, n.leading, maxLeads-1)
	})
}

func TestANodeActsOnBlockedAndFailedReadsOfItsDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mem, device := vfs.NewMem(), make(chan struct{})
		var blocked atomic.Bool
		disk := diskwatch.New(vfs.Fault(mem, func(op vfs.Op) error {
			if op.Kind == vfs.OpRead && blocked.Load() {
				<-device
			}
			return nil
		}))
		defer disk.Start(slog.New(slog.DiscardHandler))()
		n, err := Open(Config{Store: openStoreOn(t, disk), Disk: disk, Self: 1, Transport: new(countedFlushes)})
		require.NoError(t, err)
		defer func() { require.NoError(t, n.Close()) }()
		require.Same(t, disk, n.Disk())
		host := &testNode{writers: map[meta.PartitionID]clusterapi.Writer{}}
		g, err := n.Start(GroupConfig{ID: simGroup, Dir: "p", Self: 11, Members: threeMembers[:1], Host: host})
		require.NoError(t, err)
		pass(time.Second)
		require.NoError(t, g.BlockedRead())

		blocked.Store(true)
		go func() { _, _ = g.Log().ReadFrame(1, nil) }() // only its delay matters
		pass(diskwatch.BlockedAfter + 2*time.Second)
		read, damage, early := g.BlockedRead(), g.Status().Err, n.Unfit(1)
		pass(stalledRead)
		late := n.Unfit(1)
		close(device)
		pass(2 * time.Second)
		require.Error(t, read)
		require.ErrorIs(t, damage, ErrDamaged)
		require.Equal(t, []Unfit{0, StalledDisk, 0}, []Unfit{early, late, n.Unfit(1)})
		require.NoError(t, g.Status().Err)
	})
}
