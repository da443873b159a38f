package cluster_test

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// withBlockedRead runs a test in which the first node leads orders, and its first read of them after block waits for
// release. Later reads pass, because one that blocked under a lock would stop virtual time.
func withBlockedRead(t *testing.T, test func(t *testing.T, c *clustertest.Cluster, block, release func())) {
	var hold atomic.Pointer[chan struct{}]
	fault := func(n *clustertest.Node, op vfs.Op) error {
		if n.Index != 0 || !readsSegment(op) || op.Pos > 100 { // replication reads the tail
			return nil
		}
		if free := hold.Swap(nil); free != nil {
			<-*free
		}
		return nil
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		storeOrders(t, c)
		free := make(chan struct{})
		release := sync.OnceFunc(func() { close(free) })
		defer release()
		test(t, c, func() { hold.Store(&free) }, release)
	}, clustertest.Options{Fault: fault})
}

func TestLeaderWithABlockedReadHandsOverAndIsRebuilt(t *testing.T) {
	withBlockedRead(t, func(t *testing.T, c *clustertest.Cluster, block, release func()) {
		block()
		began := time.Now()
		require.Equal(t, numbers(0, 10), read(t, c.Client(), "orders"))
		require.Less(t, time.Since(began), 15*time.Second)
		testenv.Sleep(20 * time.Second)
		require.Contains(t, problemsOf(c.Nodes[0]), "disk stalled")
		c.Await("the rebuild", func() bool { return statOf(c.Nodes[0], "cluster_rebuilds") == 1 })
		result, _ := compareReplicas(t, c.Nodes[1].Client(), "orders")
		for _, r := range result.Replicas {
			require.Empty(t, r.Problem, "the old read must not count against the new copy")
		}
		release()
		awaitRebuilds(t, c, c.Nodes[0], 1)
		requireOnEveryNode(t, c, "orders", numbers(0, 10))
	})
}

func TestVerifyCountsABlockedReadAsDamageUntilItReturns(t *testing.T) {
	for _, asked := range []int{0, 1} {
		withBlockedRead(t, func(t *testing.T, c *clustertest.Cluster, block, release func()) {
			block()
			for range 2 { // the first meets the read, and the second knows of it
				result, _ := compareReplicas(t, c.Nodes[asked].Client(), "orders")
				require.Equal(t, adminwire.Unreadable, result.Verdict)
			}
			testenv.Sleep(30 * time.Second)
			release()
			awaitRebuilds(t, c, c.Nodes[0], 0)
		})
	}
}

// A takeover cannot be interrupted while it reads, so the replica cannot stop.
func TestRebuildThatWaitsForABlockedReadDelaysNoOtherChange(t *testing.T) {
	withBlockedRead(t, func(t *testing.T, c *clustertest.Cluster, block, release func()) {
		c.Transfer("orders", 0, c.Nodes[1])
		block()
		_ = c.Nodes[0].Member.Transfer(t.Context(), "orders", &adminwire.Transfer{To: c.Nodes[0].Member.Self().String()}) // it never serves
		testenv.Sleep(80 * time.Second)
		require.Contains(t, problemsOf(c.Nodes[0]), "cannot carry out a change")
		create(t, c.Nodes[1].Client(), "other", 1)
		c.Await("the new topic", func() bool { return c.Nodes[0].Member.Topic("other") != nil })
		require.Zero(t, statOf(c.Nodes[0], "cluster_rebuilds"))
		release()
		awaitRebuilds(t, c, c.Nodes[0], 1)
	})
}

func TestBlockedVerificationOfALeaseLeavesTheQueueUsable(t *testing.T) {
	withBlockedRead(t, func(t *testing.T, c *clustertest.Cluster, block, release func()) {
		p := partitionOn(t, c.Nodes[0]).Core
		spec := protocol.SubscriptionSpec{Name: "q", Settings: protocol.SubscriptionSettings{setting(protocol.SettingMaxAttempts, 1)}}
		_, err := p.ApplySubscription(&protocol.SubscriptionRecord{Action: protocol.SubscriptionCreated, Generation: 1, Spec: spec})
		require.NoError(t, err)
		consumer, _, err := p.Consume(t.Context(), 1, &spec, partition.ConsumerOptions{Consumer: 1, Detached: true, Wake: func() {}})
		require.NoError(t, err)
		block()
		leased := make(chan error, 1)
		go func() {
			_, _, err := consumer.Lease(10, nil)
			leased <- err
		}()
		testenv.Sleep(100 * time.Millisecond)
		require.Empty(t, leased)
		_, err = consumer.Settle(nil, new(protocol.SettleReply))
		require.NoError(t, err)
		release()
		require.NoError(t, <-leased)
	})
}
