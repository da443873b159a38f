package cluster_test

import (
	"path"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// placementOf returns the current placement of a topic's first partition.
func placementOf(t *testing.T, n *clustertest.Node, topic string) (meta.PartitionID, meta.Partition) {
	t.Helper()
	require.NoError(t, n.Member.Sync(t.Context()))
	mt := n.Member.Topic(topic)
	return meta.PartitionID{Topic: mt.ID}, mt.Partitions[0]
}

func idsOf(nodes ...*clustertest.Node) (ids []meta.NodeID) {
	for _, n := range nodes {
		ids = append(ids, n.Member.Self())
	}
	return ids
}

// reassign changes the replicas of a topic's first partition through a node.
func reassign(t *testing.T, through *clustertest.Node, topic string, m meta.Move) {
	t.Helper()
	id, p := placementOf(t, through, topic)
	m.PartitionID, m.Version = id, p.Version
	require.NoError(t, through.Member.Propose(t.Context(), meta.Command{Reassign: []meta.Move{m}}))
}

// awaitMoved waits until no running node knows of a move of the topic.
func awaitMoved(c *clustertest.Cluster, topic string) {
	c.Await("the moves of "+topic, func() bool {
		return !slices.ContainsFunc(c.Others(nil), func(n *clustertest.Node) bool {
			mt := n.Member.Topic(topic)
			return mt == nil || slices.ContainsFunc(mt.Partitions, func(p meta.Partition) bool { return p.Moving() })
		})
	})
}

// storesFirst reports whether a running node has the directory of a topic's first partition.
func storesFirst(n *clustertest.Node, topic string) bool {
	_, err := n.Disk.Stat(path.Join(catalog.Dir(topic, n.Member.Topic(topic).ID), "0"))
	return err == nil
}

func TestTheOnlyReplicaMovesAwayAndReturnsUnderANewID(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 1, setting(protocol.SettingReplicas, 1))
		first := c.Leader("orders", 0)
		for i, to := range []*clustertest.Node{c.Others(first)[0], first} {
			publish(t, c.Client(), "orders", 10*i, 10*i+10)
			reassign(t, first, "orders", meta.Move{Nodes: idsOf(to)})
			awaitMoved(c, "orders")
			require.Same(t, to, c.Leader("orders", 0))
			for _, n := range c.Nodes {
				require.Equal(t, n == to, storesFirst(n, "orders"), "node %d", n.Index)
			}
		}
		_, p := placementOf(t, first, "orders")
		require.Equal(t, []meta.Replica{{ID: 3, Node: first.Member.Self()}}, p.Replicas)
		require.Equal(t, numbers(0, 20), read(t, c.Client(), "orders"))
	})
}

func TestTheLeadersReplicaIsRenewedOnItsOwnNode(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 1)
		publish(t, c.Client(), "orders", 0, 20)
		leader := c.Leader("orders", 0)
		reassign(t, leader, "orders", meta.Move{Renew: idsOf(leader)})
		awaitMoved(c, "orders")
		_, p := placementOf(t, leader, "orders")
		require.Contains(t, p.Replicas, meta.Replica{ID: 4, Node: leader.Member.Self()})
		requireOnEveryNode(t, c, "orders", numbers(0, 20))
	})
}

func TestANodeThatMissedAMoveDeletesItsReplica(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 1)
		publish(t, c.Client(), "orders", 0, 20)
		away, stays := c.Nodes[2], c.Nodes[0]
		away.Kill()
		c.Settle()
		reassign(t, stays, "orders", meta.Move{Nodes: idsOf(stays)})
		awaitMoved(c, "orders")
		away.Start()
		c.Await("the deletion", func() bool { return !storesFirst(away, "orders") })

		_, err := stays.Client().AlterTopic(t.Context(), "orders", protocol.TopicSettings{setting(protocol.SettingReplicas, 3)})
		require.NoError(t, err)
		awaitMoved(c, "orders")
		requireOnEveryNode(t, c, "orders", numbers(0, 20))
	})
}

func TestAReplicaStaysWhileItsSuccessorIsDown(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 1, setting(protocol.SettingReplicas, 1))
		from := c.Leader("orders", 0)
		to := c.Others(from)[0]
		target := idsOf(to)
		to.Kill()
		c.Settle()
		reassign(t, from, "orders", meta.Move{Nodes: target})
		publish(t, from.Client(), "orders", 0, 20)
		c.Settle()
		_, p := placementOf(t, from, "orders")
		require.True(t, p.Moving())
		to.Start()
		awaitMoved(c, "orders")
		require.False(t, storesFirst(from, "orders"))
		require.Equal(t, numbers(0, 20), read(t, to.Client(), "orders"))
	})
}

func TestALeaderMovesEightPartitionsAtATime(t *testing.T) {
	var full atomic.Pointer[clustertest.Node]
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "orders", 10, setting(protocol.SettingReplicas, 1))
		from, to := c.Nodes[0], c.Nodes[1]
		moveAll := func(to *clustertest.Node) {
			require.NoError(t, from.Member.Sync(t.Context()))
			var moves []meta.Move
			mt := from.Member.Topic("orders")
			for i, p := range mt.Partitions {
				moves = append(moves, meta.Move{PartitionID: meta.PartitionID{Topic: mt.ID, Partition: uint32(i)}, Version: p.Version, Nodes: idsOf(to), Manual: time.Now().UnixNano()})
			}
			require.NoError(t, from.Member.Propose(t.Context(), meta.Command{Reassign: moves}))
		}
		moveAll(from)
		awaitMoved(c, "orders")
		before := from.Status("orders").Partitions
		begun := func() (n int) { // adding a learner commits a frame
			for i, p := range from.Status("orders").Partitions {
				if p.Commit > before[i].Commit {
					n++
				}
			}
			return n
		}
		full.Store(to)
		moveAll(to)
		testenv.Sleep(30 * time.Second)
		require.Equal(t, 8, begun())
		testenv.Sleep(40 * time.Second)
		require.Equal(t, 10, begun(), "moves that make no progress let the others begin")
		full.Store(nil)
		awaitMoved(c, "orders")
	}, clustertest.Options{Fault: func(n *clustertest.Node, op vfs.Op) error {
		if n == full.Load() && op.Kind == vfs.OpMkdirAll {
			return syscall.ENOSPC
		}
		return nil
	}})
}
