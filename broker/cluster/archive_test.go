package cluster_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// auditKeys are the keys of the messages in the topic "audit", one segment each.
const auditKeys = "abcdefgh"

func createAudit(t *testing.T, c *clustertest.Cluster, replicas uint64) {
	t.Helper()
	create(t, c.Client(), "audit", 1, setting(protocol.SettingReplicas, replicas), setting(protocol.SettingArchive, 1),
		setting(protocol.SettingSegmentBytes, 64<<10), setting(protocol.SettingRetentionBytes, 64<<10))
	c.Settle()
}

// fillAudit publishes auditKeys, and returns the leader once it has archived most of them.
func fillAudit(t *testing.T, c *clustertest.Cluster) *clustertest.Node {
	t.Helper()
	fillSegments(t, c.Client(), "audit", auditKeys)
	testenv.Sleep(70 * time.Second)
	leader := c.Leader("audit", 0)
	require.Greater(t, len(archivedOn(leader, "audit")), len(auditKeys)/2)
	return leader
}

// archivedOn returns the files of the archived segments of a topic's first partition.
func archivedOn(n *clustertest.Node, topic string) []string {
	return filesEnding(n.Disk, path.Join(catalog.Dir(topic, n.Member.Topic(topic).ID), "0", "archive"), ".wal")
}

// historyOn waits until a node reports that it is in sync, makes it the leader, and returns the keys of the history.
func historyOn(t *testing.T, c *clustertest.Cluster, n *clustertest.Node, topic string) (keys string) {
	t.Helper()
	c.Await("the node to be in sync", func() bool { return n.Member.Synced(t.Context()) == nil })
	if c.Leader(topic, 0) != n {
		c.Transfer(topic, 0, n)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for r, err := range n.Client().Read(ctx, topic, client.IncludeDeleted(), client.From(protocol.Start), client.Until(protocol.End)) {
		require.NoError(t, err)
		keys += string(r.Key)
	}
	return keys
}

func moveAudit(t *testing.T, from, to *clustertest.Node) error {
	return change(t, from.Client(), "audit", adminwire.Change{Action: adminwire.Move, Node: from.Addr, To: to.Addr})
}

// slowCopies makes the archive of "audit" take about ten seconds.
var slowCopies = clustertest.Options{Cluster: func(_ *clustertest.Node, o *cluster.Options) { o.CopyRate = 20 << 10 }}

func TestTheOnlyReplicaMovesWithItsArchive(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createAudit(t, c, 1)
		from := fillAudit(t, c)
		to := c.Others(from)[0]
		require.NoError(t, moveAudit(t, from, to))
		awaitProblem(c, from, "has yet to copy")
		testenv.Sleep(4 * time.Second)
		require.Error(t, to.Member.Synced(t.Context()))
		to.PowerCut(rand.New(rand.NewPCG(1, 2)))
		fillSegments(t, from.Client(), "audit", "i") // commits do not depend on the new replica yet
		require.True(t, storesFirst(from, "audit"))
		to.Start()
		awaitMoved(c, "audit")
		from.Kill()
		require.Equal(t, auditKeys+"i", historyOn(t, c, to, "audit"))
	}, slowCopies)
}

func TestRemovingANodeKeepsItsArchive(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createAudit(t, c, 1)
		gone := fillAudit(t, c)
		c.NewNode().Start()
		c.Settle()
		require.NoError(t, change(t, c.Client(), "", adminwire.Change{Action: adminwire.Remove, Node: gone.Addr}))
		awaitRemoval(c, gone)
		require.Equal(t, auditKeys, historyOn(t, c, c.Leader("audit", 0), "audit"))
	}, slowCopies)
}

func TestChangingReplicasKeepsTheArchive(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createAudit(t, c, 1)
		first := fillAudit(t, c)
		_, err := c.Client().AlterTopic(t.Context(), "audit", protocol.TopicSettings{setting(protocol.SettingReplicas, 3), setting(protocol.SettingArchive, 0)})
		require.NoError(t, err)
		awaitMoved(c, "audit")
		kept := c.Others(first)[0]
		require.Empty(t, archivedOn(kept, "audit"), "it is still copying")
		reassign(t, first, "audit", meta.Move{Nodes: idsOf(kept)})
		awaitMoved(c, "audit")
		require.Equal(t, auditKeys, historyOn(t, c, kept, "audit"))
	}, slowCopies)
}

func TestAFollowerCopiesWhatWasArchivedWhileItWasDown(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createAudit(t, c, 3)
		late := c.Others(c.Leader("audit", 0))[0]
		late.Stop()
		leader := fillAudit(t, c)
		_, err := c.Client().TrimTopic(t.Context(), "audit", 0, protocol.At(2), false)
		require.NoError(t, err)
		late.Start()
		require.Equal(t, auditKeys[2:], historyOn(t, c, late, "audit"))
		require.Equal(t, auditKeys[2:], historyOn(t, c, leader, "audit"))
	}, slowCopies)
}

func TestWipingEveryNodeInTurnKeepsTheArchive(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createAudit(t, c, 3)
		fillAudit(t, c)
		for _, n := range c.Nodes {
			n.Kill()
			n.Disk = vfs.NewMem()
			n.Start()
			c.Await("the node to be in sync", func() bool { return n.Member.Synced(t.Context()) == nil })
		}
		require.Equal(t, auditKeys, historyOn(t, c, c.Nodes[0], "audit"))
	}, slowCopies)
}

// archiveOnlyOn removes the archive of "audit" from all nodes but one, which are stopped afterwards.
func archiveOnlyOn(t *testing.T, c *clustertest.Cluster, holder *clustertest.Node) {
	dir := replicaDir(c, "audit")
	for _, n := range c.Others(holder) {
		n.Stop()
		for _, name := range []string{"archive", "ARCHIVE", "ARCHIVE.prev"} {
			require.NoError(t, n.Disk.RemoveAll(path.Join(dir, name)))
		}
	}
}

func TestARebuiltReplicaAdoptsTheArchiveOfItsOldCopy(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createAudit(t, c, 3)
		victim := fillAudit(t, c)
		dir, others := replicaDir(c, "audit"), c.Others(victim)
		archiveOnlyOn(t, c, victim)
		victim.Stop()
		flip(t, victim.Disk, dir+"/MANIFEST", dir+"/MANIFEST.prev")
		for _, n := range append(others, victim) {
			n.Start()
		}
		c.Await("the rebuild", func() bool { return statOf(victim, "cluster_rebuilds") == 1 })
		require.Equal(t, auditKeys, historyOn(t, c, victim, "audit"))
		require.Empty(t, filesEnding(victim.Disk, "damaged", ""))
	})
}

func TestRecoveryGathersTheArchivesOfAllSurvivors(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createAudit(t, c, 3)
		holder := c.Others(fillAudit(t, c))[0]
		survivor := c.Leader("audit", 0)
		archiveOnlyOn(t, c, holder)
		holder.Stop()
		_, err := cluster.Recover(t.Context(), recovery(c, survivor, holder))
		require.NoError(t, err)
		survivor.Start()
		require.Equal(t, auditKeys, historyOn(t, c, survivor, "audit"))
	})
}

func TestAMoveSaysWhyItCannotCopyTheArchive(t *testing.T) {
	var failing atomic.Bool
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createAudit(t, c, 1)
		from := fillAudit(t, c)
		to := c.Others(from)[0]
		failing.Store(true)
		require.NoError(t, moveAudit(t, from, to))
		awaitProblem(c, from, "no replica is dropped yet, because node "+to.Addr+" cannot copy the archive")
		require.Contains(t, fmt.Sprint(from.Member.Problems()), "1 archive cannot be copied now")
		failing.Store(false)
		awaitMoved(c, "audit")
		require.Equal(t, auditKeys, historyOn(t, c, to, "audit"))
		require.Empty(t, to.Member.Problems())
	}, failArchiveCopies(&failing))
}

func failArchiveCopies(failing *atomic.Bool) clustertest.Options {
	return clustertest.Options{Fault: func(_ *clustertest.Node, op vfs.Op) error {
		if failing.Load() && strings.Contains(op.Name, "/archive/") && strings.HasSuffix(op.Name, ".part") {
			return syscall.EACCES
		}
		return nil
	}}
}

// The leader has copied none of the archive when the trim arrives, and then fails.
func TestTrimOnALeaderThatLacksTheArchive(t *testing.T) {
	for name, test := range map[string]struct {
		position func(began time.Time) protocol.Position
		want     string
	}{
		"offset": {func(time.Time) protocol.Position { return protocol.At(2) }, auditKeys[2:]},
		"last":   {func(time.Time) protocol.Position { return protocol.Last(6) }, auditKeys[2:]},
		"time":   {protocol.Since, auditKeys},
	} {
		t.Run(name, func(t *testing.T) {
			var failing atomic.Bool
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				createAudit(t, c, 3)
				late, began := c.Others(c.Leader("audit", 0))[0], time.Now()
				late.Stop()
				holder := fillAudit(t, c)
				failing.Store(true)
				late.Start()
				awaitProblem(c, late, "cannot copy the archive")
				c.Settle()
				c.Transfer("audit", 0, late)
				testenv.Sleep(30 * time.Second)
				_, err := late.Client().TrimTopic(t.Context(), "audit", 0, test.position(began), false)
				require.NoError(t, err)
				late.Kill()
				failing.Store(false)
				testenv.Sleep(30 * time.Second)
				require.Equal(t, test.want, historyOn(t, c, holder, "audit"))
				late.Start()
				require.Equal(t, test.want, historyOn(t, c, late, "audit"))
				testenv.Sleep(30 * time.Second)
				require.Equal(t, test.want, historyOn(t, c, holder, "audit"))
			}, failArchiveCopies(&failing))
		})
	}
}
