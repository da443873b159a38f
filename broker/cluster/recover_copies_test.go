package cluster_test

import (
	"path"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestRecoveryReportsANewerDamagedCopy(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		cl, stale, newer := c.Client(), c.Nodes[0], c.Nodes[1]
		create(t, cl, "t", 1, setting(protocol.SettingSegmentBytes, 64<<10))
		fillSegments(t, cl, "t", "ab")
		c.Settle()
		dir := path.Join(catalog.Dir("t", newer.Member.Topic("t").ID), "0")
		stale.Kill()
		fillSegments(t, cl, "t", "cde")
		c.Settle()
		newer.Stop()
		c.Nodes[2].Kill()
		preview := func(survivors ...*clustertest.Node) cluster.DamagedCopy {
			o := recovery(c, survivors...)
			o.AcceptLoss = false
			r, err := cluster.Recover(t.Context(), o)
			require.NoError(t, err)
			require.Empty(t, r.Metadata.Unused)
			require.EqualValues(t, 2, r.Partitions[0].End)
			require.Len(t, r.Partitions[0].Unused, 1)
			return r.Partitions[0].Unused[0]
		}

		files, err := newer.Disk.ReadDir(dir)
		require.NoError(t, err)
		for _, f := range files {
			if strings.HasSuffix(f.Name, ".wal") { // the oldest
				require.NoError(t, newer.Disk.Remove(path.Join(dir, f.Name)))
				break
			}
		}
		for _, d := range []cluster.DamagedCopy{preview(stale, newer), preview(newer, stale)} {
			require.Equal(t, "node1", d.From)
			require.True(t, d.Newer)
			require.EqualValues(t, 5, d.End)
			require.Contains(t, d.Damage, "is missing")
		}

		f, err := newer.Disk.OpenWrite(path.Join(dir, manifest.Name))
		require.NoError(t, err)
		_, err = f.WriteAt([]byte("damage"), 60)
		require.NoError(t, err)
		require.NoError(t, f.Close())
		require.Zero(t, preview(stale, newer).End, "a copy whose end is unknown is reported too")
	})
}

func TestRecoveryDuringAMove(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		create(t, c.Client(), "t", 1, setting(protocol.SettingReplicas, 1))
		from := c.Leader("t", 0)
		to, third := c.Others(from)[0], c.Others(from)[1]
		target := idsOf(to)
		to.Kill()
		c.Settle()
		reassign(t, from, "t", meta.Move{Nodes: target})
		publish(t, from.Client(), "t", 0, 5)
		c.Settle()
		_, p := placementOf(t, from, "t")
		require.True(t, p.Moving())
		from.Kill()
		third.Kill()

		_, err := cluster.Recover(t.Context(), recovery(c, to, third))
		require.ErrorContains(t, err, "no copy here")
		_, err = cluster.Recover(t.Context(), recovery(c, to, from))
		require.NoError(t, err)
		to.Start()
		publish(t, to.Client(), "t", 5, 6)
		require.Equal(t, numbers(0, 6), read(t, to.Client(), "t"))
		_, p = placementOf(t, to, "t")
		require.False(t, p.Moving())
	})
}
