package cluster_test

import (
	"io/fs"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// growMetadata writes enough to the metadata log for so many snapshots, and leaves the state small.
func growMetadata(t *testing.T, n *clustertest.Node, snapshots int) {
	t.Helper()
	require.NoError(t, n.Member.Sync(t.Context()))
	add := &meta.AddOrigins{Topic: n.Member.Topic("orders").ID, Origins: slices.Repeat([]string{strings.Repeat("o", 200)}, 2700)}
	for range 2 * snapshots {
		require.NoError(t, n.Member.Propose(t.Context(), meta.Command{AddOrigins: add}))
		testenv.Sleep(time.Second) // followers copy every snapshot
	}
	testenv.Sleep(2 * time.Second)
}

// metadataFiles returns the names in a node's meta/ with a suffix.
func metadataFiles(t *testing.T, n *clustertest.Node, suffix string) (names []string) {
	t.Helper()
	files, err := n.Disk.ReadDir("meta")
	require.NoError(t, err)
	for _, f := range files {
		if strings.HasSuffix(f.Name, suffix) {
			names = append(names, f.Name)
		}
	}
	return names
}

func TestTheMetadataLogIsTrimmedAndNodesContinueFromASnapshot(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		a, lagging := c.Nodes[0], c.Nodes[2]
		cl := a.Client()
		create(t, cl, "orders", 1)
		create(t, cl, "renewed", 2)
		publish(t, cl, "orders", 0, 5)
		publish(t, cl, "renewed", 0, 5)
		growMetadata(t, a, 1)
		old := a.Member.Topic("renewed").ID

		lagging.Kill()
		c.Settle()
		require.NoError(t, cl.DeleteTopic(t.Context(), "renewed"))
		create(t, cl, "renewed", 1)
		publish(t, cl, "renewed", 5, 8)
		growMetadata(t, a, 3)
		lagging.Start()
		c.Settle()
		c.NewNode().Start()
		c.Settle()

		check := func() {
			testenv.Sleep(2 * time.Second)
			for _, n := range c.Nodes {
				require.LessOrEqual(t, len(metadataFiles(t, n, ".wal")), 3, "node %d", n.Index)
				require.Equal(t, a.Member.Topic("renewed"), n.Member.Topic("renewed"))
				require.Len(t, n.Member.Nodes(), 4)
				_, err := n.Disk.Stat(catalog.Dir("renewed", old))
				require.ErrorIs(t, err, fs.ErrNotExist, "node %d", n.Index)
				require.Equal(t, numbers(5, 8), read(t, n.Client(), "renewed"))
			}
		}
		check()
		for _, n := range c.Nodes[2:] {
			require.NotZero(t, (&protocol.Stats{Items: n.Member.Stats()}).Get("cluster_snapshots"), "node %d", n.Index)
		}

		for i, n := range c.Nodes {
			n.PowerCut(rand.New(rand.NewPCG(1, uint64(i))))
		}
		// The previous snapshot and the frames after it replace a damaged one.
		names := metadataFiles(t, a, checkpointfile.Suffix)
		require.Len(t, names, 2)
		f, err := a.Disk.OpenWrite(path.Join("meta", names[1]))
		require.NoError(t, err)
		_, err = f.WriteAt([]byte("damage"), 100)
		require.NoError(t, err)
		require.NoError(t, f.Close())
		for _, n := range c.Nodes {
			n.Start()
		}
		c.Settle()
		c.Transfer("", 0, lagging)
		create(t, lagging.Client(), "later", 1)
		check()
		require.Equal(t, numbers(0, 5), read(t, lagging.Client(), "orders"))
	})
}

// The node's next start sees neither the creation of the topic nor its deletion.
func TestSchemaReachesANodeThroughASnapshot(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		cl, lagging := c.Nodes[0].Client(), c.Nodes[2]
		create(t, cl, "orders", 1)
		for i, document := range []string{"true", "false"} {
			_, _, err := cl.SetSchema(t.Context(), "orders", []byte(document), client.SchemaEnforce)
			require.NoError(t, err)
			if i == 0 {
				lagging.Kill()
				c.Settle()
			}
		}
		growMetadata(t, c.Nodes[0], 4)
		lagging.Start()
		c.Settle()
		require.NotZero(t, (&protocol.Stats{Items: lagging.Member.Stats()}).Get("cluster_snapshots"))
		for range 2 { // from the leader's snapshot, then from its own
			c.Transfer("orders", 0, lagging)
			p, err := lagging.Client().NewProducer()
			require.NoError(t, err)
			_, err = p.Send(t.Context(), client.Message{Topic: "orders", Value: []byte("1")})
			require.ErrorContains(t, err, "does not match version 2 of the schema")
			lagging.Kill()
			lagging.Start()
			c.Settle()
		}
	})
}

func TestANodeThatCrashesWhileItInstallsASnapshotRemovesDeletedTopics(t *testing.T) {
	var failing atomic.Bool
	fault := func(n *clustertest.Node, op vfs.Op) error {
		installs := op.Kind == vfs.OpRename && strings.HasSuffix(op.Name, checkpointfile.Suffix)
		if failing.Load() && n.Index == 2 && (installs || strings.HasPrefix(op.Name, catalog.Root+"/gone")) {
			return fs.ErrPermission
		}
		return nil
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		a, lagging := c.Nodes[0], c.Nodes[2]
		create(t, a.Client(), "orders", 1)
		growMetadata(t, a, 1)
		create(t, a.Client(), "gone", 1)
		c.Settle()
		dir := catalog.Dir("gone", a.Member.Topic("gone").ID)
		lagging.Isolate()
		testenv.Sleep(3 * time.Second)
		require.NoError(t, a.Client().DeleteTopic(t.Context(), "gone"))
		growMetadata(t, a, 3)

		failing.Store(true)
		c.Heal()
		c.Await("the snapshot", func() bool { return lagging.Member.Topic("gone") == nil })
		lagging.Kill()
		failing.Store(false)
		waiting, err := checkpointfile.List(vfs.Folder(lagging.Disk, "meta/incoming"))
		require.NoError(t, err)
		require.Len(t, waiting, 1)
		_, err = lagging.Disk.Stat(dir)
		require.NoError(t, err)

		lagging.Isolate()
		lagging.Start()
		require.NotNil(t, lagging.Member.Topic("orders"))
		_, err = lagging.Disk.Stat(dir)
		require.ErrorIs(t, err, fs.ErrNotExist)
		c.Heal()
		c.Settle()
	}, clustertest.Options{Fault: fault})
}

func TestRecoveryReadsATrimmedMetadataLog(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		survivor := c.Nodes[2]
		create(t, c.Client(), "orders", 1)
		publish(t, c.Client(), "orders", 0, 5)
		growMetadata(t, survivor, 2)
		create(t, c.Client(), "later", 1)
		c.Settle()
		for _, n := range c.Nodes {
			n.Kill()
		}
		require.Len(t, metadataFiles(t, survivor, checkpointfile.Suffix), 2)
		_, err := cluster.Recover(t.Context(), recovery(c, survivor))
		require.NoError(t, err)
		survivor.Start()
		c.Settle()
		require.Len(t, survivor.Member.Nodes(), 1)
		require.NotNil(t, survivor.Member.Topic("later"))
		require.Equal(t, numbers(0, 5), read(t, survivor.Client(), "orders"))
	})
}
