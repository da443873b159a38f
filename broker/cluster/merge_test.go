package cluster_test

import (
	"fmt"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// fewSegments bounds those of a table: one for each eighth of delete_retention, and a few expired and new ones.
const fewSegments = 16

// table is a compacted topic with five keys, which gets a new segment in each round.
type table struct {
	*testing.T
	c      *clustertest.Cluster
	cl     *client.Client
	rounds int
	want   map[string]string // without the deleted keys
}

func newTable(t *testing.T, c *clustertest.Cluster) *table {
	k := &table{T: t, c: c, cl: c.Client(), want: map[string]string{}}
	create(t, k.cl, "table", 1, setting(protocol.SettingCleanup, uint64(protocol.CleanupCompact)),
		setting(protocol.SettingSegmentBytes, 64<<10), setting(protocol.SettingSegmentAge, 1000))
	return k
}

// update runs rounds of an hour each. A round changes the five keys, adds another, deletes the one that was added three
// rounds earlier, and commits the position of a group.
func (k *table) update(rounds int) {
	k.Helper()
	p, err := k.cl.NewProducer()
	require.NoError(k, err)
	send := func(key string, value []byte) uint64 {
		ack, err := p.Send(k.Context(), client.Message{Topic: "table", Key: []byte(key), Value: value})
		require.NoError(k, err)
		if k.want[key] = string(value); value == nil {
			delete(k.want, key)
		}
		return ack.Offset
	}
	for range rounds {
		k.rounds++
		for _, key := range []string{"a", "b", "c", "d", "e", fmt.Sprint(k.rounds)} {
			send(key, fmt.Appendf(nil, "%-1000d", k.rounds))
		}
		last := send(fmt.Sprint(k.rounds-3), nil)
		require.NoError(k, k.cl.CommitGroup(k.Context(), "readers", "table", map[uint32]uint64{0: last + 1}))
		k.c.Advance(time.Hour)
		testenv.Sleep(11 * time.Second) // maintenance runs
	}
	require.NoError(k, p.Close(k.Context()))
}

// requireContent reads the table from a node.
func (k *table) requireContent(n *clustertest.Node) {
	k.Helper()
	got := map[string]string{}
	for r, err := range n.Client().Read(k.Context(), "table", client.From(protocol.Start), client.Until(protocol.End)) {
		require.NoError(k, err)
		if got[string(r.Key)] = string(r.Value); r.Value == nil {
			delete(got, string(r.Key))
		}
	}
	require.Equal(k, k.want, got, "node %d", n.Index)
}

// requireOnEveryNode compares the replicas, and reads the table from each.
func (k *table) requireOnEveryNode() {
	k.Helper()
	k.c.Settle()
	result, _ := compareReplicas(k.T, k.cl, "table")
	require.Equal(k, adminwire.Equal, result.Verdict, "%+v", result)
	for _, n := range k.c.Others(nil) {
		require.Empty(k, n.Member.Problems())
		k.c.Transfer("table", 0, n)
		k.requireContent(n)
	}
}

func (k *table) alter(s protocol.Setting) {
	k.Helper()
	_, err := k.cl.AlterTopic(k.Context(), "table", protocol.TopicSettings{s})
	require.NoError(k, err)
}

// segmentsOn returns the number of the table's segment files on a node.
func (k *table) segmentsOn(n *clustertest.Node) int {
	info, err := k.cl.DescribeTopic(k.Context(), "table")
	require.NoError(k, err)
	return len(filesEnding(n.Disk, path.Join(catalog.Dir("table", info.ID), "0"), ".wal"))
}

// segments is segmentsOn for each running node.
func (k *table) segments() (counts []int) {
	for _, n := range k.c.Others(nil) {
		counts = append(counts, k.segmentsOn(n))
	}
	return counts
}

func (k *table) requireFewSegments() {
	k.Helper()
	counts := k.segments()
	require.NotZero(k, slices.Min(counts))
	require.LessOrEqual(k, slices.Max(counts), fewSegments, "%v after %d rounds", counts, k.rounds)
}

func TestStandaloneTableKeepsFewSegments(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.New(t, clustertest.Options{Standalone: true})
		n := c.NewNode()
		n.Start()
		k := newTable(t, c)
		for range 10 {
			k.update(12)
			k.requireFewSegments()
			k.requireContent(n)
			n.Kill()
			n.Start()
		}
		k.requireContent(n)
	})
}

func TestTableKeepsFewSegmentsOnEveryNode(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		k := newTable(t, c)
		k.update(30)
		k.requireFewSegments()

		// The former leader misses deletions, and the removal of their tombstones.
		former := c.Leader("table", 0)
		former.Kill()
		k.update(30)
		former.Start()
		k.requireOnEveryNode()
		k.requireFewSegments()

		replaced := c.Leader("table", 0)
		remove := adminwire.Change{Action: adminwire.Remove, Node: replaced.Member.Self().String()}
		c.NewNode().Start()
		c.Settle()
		replaced.Kill()
		k.update(5)
		require.NoError(t, change(t, k.cl, "", remove))
		awaitRemoval(c, replaced)
		k.update(10)
		k.requireOnEveryNode()
		k.requireFewSegments()
	})
}

func TestLeaderWithOtherBoundariesIsFollowed(t *testing.T) {
	var lagging atomic.Pointer[clustertest.Node]
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		k := newTable(t, c)
		c.Settle()
		merged := c.Leader("table", 0)
		unmerged := c.Others(merged)[0]
		lagging.Store(unmerged)
		k.update(3)
		require.Less(t, k.segmentsOn(merged), k.segmentsOn(unmerged))
		result, _ := compareReplicas(t, k.cl, "table")
		require.Nil(t, result.Difference)

		// The trim ends inside the others' first segment.
		k.alter(setting(protocol.SettingCleanup, uint64(protocol.CleanupDelete)))
		c.Transfer("table", 0, unmerged)
		const secondRound = 7
		trimmed, err := k.cl.TrimTopic(t.Context(), "table", 0, protocol.At(secondRound), false)
		require.NoError(t, err)
		require.EqualValues(t, secondRound, trimmed[0].Start)
		delete(k.want, "1")
		testenv.Sleep(5 * time.Second)
		result, _ = compareReplicas(t, k.cl, "table")
		require.Nil(t, result.Difference)
		c.Transfer("table", 0, merged)
		k.requireContent(merged)

		lagging.Store(nil)
		c.Transfer("table", 0, unmerged)
		k.alter(setting(protocol.SettingCleanup, uint64(protocol.CleanupCompact)))
		k.update(10)
		k.requireOnEveryNode()
		require.Len(t, slices.Compact(k.segments()), 1)
	}, clustertest.Options{Fault: failCopiesTo(&lagging)})
}

// failCopiesTo keeps a node from copying compacted segments.
func failCopiesTo(lagging *atomic.Pointer[clustertest.Node]) func(*clustertest.Node, vfs.Op) error {
	return func(n *clustertest.Node, op vfs.Op) error {
		copiesSegment := strings.HasSuffix(op.Name, ".part") && !strings.HasSuffix(op.Name, ".state.part")
		if n == lagging.Load() && copiesSegment {
			return syscall.EACCES
		}
		return nil
	}
}

func TestTrimRemovesOldMessagesFromAMergedSegment(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		k := newTable(t, c)
		const year = 365 * 24 * time.Hour
		k.alter(setting(protocol.SettingDeleteRetention, uint64(year.Milliseconds()))) // all rounds can then be merged
		k.update(3)
		const secondRound = 7 // only the first has the key "1"
		for _, preview := range []bool{true, false} {
			trimmed, err := k.cl.TrimTopic(t.Context(), "table", 0, protocol.At(secondRound), preview)
			require.NoError(t, err)
			require.EqualValues(t, secondRound, trimmed[0].Start)
			testenv.Sleep(11 * time.Second) // maintenance runs
		}
		delete(k.want, "1")
		k.requireOnEveryNode()
	})
}

func TestLeaderThatMissedACompactionRepeatsIt(t *testing.T) {
	var lagging atomic.Pointer[clustertest.Node]
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		k := newTable(t, c)
		k.update(6)
		k.alter(setting(protocol.SettingMinDirty, 99))
		late := c.Others(c.Leader("table", 0))[0]
		lagging.Store(late)
		k.update(1)
		_, err := k.cl.CompactTopic(t.Context(), "table", 0)
		require.NoError(t, err)
		testenv.Sleep(11 * time.Second)

		c.Transfer("table", 0, late)
		lagging.Store(nil)
		testenv.Sleep(time.Minute)
		result, _ := compareReplicas(t, k.cl, "table")
		require.Equal(t, adminwire.Equal, result.Verdict, "%+v", result)
	}, clustertest.Options{Fault: failCopiesTo(&lagging)})
}
