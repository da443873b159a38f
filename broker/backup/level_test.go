package backup

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/internal/releases"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/storage/nodefile"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestAnArchiveHasTheLevelOfItsCluster(t *testing.T) {
	for _, c := range []struct {
		state   adminwire.UpgradeState
		release string
		want    meta.Level
	}{
		{adminwire.UpgradeComplete, "0.9.0", 9},
		{adminwire.UpgradeRolling, "0.10.0", 9},
		{adminwire.UpgradeHeld, "0.10.0", 9},
		{adminwire.UpgradeComplete, "0.10.0", 10},
		{adminwire.UpgradeUnknown, "0.10.0", meta.CurrentLevel},
		{adminwire.UpgradeHeld, "99.0.0", meta.CurrentLevel},
		{adminwire.UpgradeComplete, "99.0.0", meta.CurrentLevel + 1},
	} {
		status := &adminwire.Status{Upgrade: string(c.state), PreviousRelease: c.release, CanReturn: new(c.state.CanReturn())}
		require.Equal(t, c.want, levelOfStatus(status), c)
	}
}

// upgradedCluster has completed the upgrade from a release to a level.
type upgradedCluster struct {
	from     string
	level    meta.Level
	statuses int // how often it was asked for its status
}

func (c *upgradedCluster) Ask(_ context.Context, _ protocol.Opcode, _ string, _ interface{ AppendTo([]byte) []byte }, answer interface{ Decode([]byte) error }) error {
	switch answer := answer.(type) {
	case *rpc.PreflightReply:
		answer.Level = rpc.PreflightLevel(c.level)
	case *adminwire.Status:
		c.statuses++
		*answer = adminwire.Status{Upgrade: string(adminwire.UpgradeComplete), PreviousRelease: c.from, CanReturn: new(false)}
	}
	return nil
}

func TestAContinuousBackupNoticesALaterUpgrade(t *testing.T) {
	var followed clusterLevel
	c := &upgradedCluster{from: releases.Latest().Version, level: meta.CurrentLevel}
	for range 2 {
		level, _ := followed.ask(t.Context(), c)
		require.Equal(t, meta.CurrentLevel, level)
	}
	c.from, c.level = "99.0.0", meta.CurrentLevel+1
	for range 2 {
		level, _ := followed.ask(t.Context(), c)
		require.Equal(t, meta.CurrentLevel+1, level)
	}
	require.Equal(t, 2, c.statuses, "one for each level")
}

func TestARestoreRaisesAnOldDirectoryOnlyIfItAcceptsTheArchive(t *testing.T) {
	disk := vfs.NewMem()
	require.NoError(t, sealed.Write(disk, nodefile.Name, nodefile.Kind, 1, []byte(`{"id":1}`)))
	require.ErrorContains(t, passOnLevel(disk, meta.CurrentLevel), "can still return to release 0.10.0")
	require.Zero(t, levelOfDirectory(disk))

	for _, tree := range []vfs.FS{disk, vfs.NewMem()} {
		require.NoError(t, passOnLevel(tree, 0))
		require.Equal(t, meta.BaseLevel, levelOfDirectory(tree))
	}
}

func TestAHeldClusterRestoresOnlyWhatItsReleaseCanRead(t *testing.T) {
	var newer []byte
	testenv.Run(t, func(t *testing.T) { newer = clusterSite(t, clustertest.Options{Nodes: 1}).deleted(1) })
	testenv.Run(t, func(t *testing.T) {
		s := clusterSite(t, clustertest.Options{Cluster: func(_ *clustertest.Node, o *cluster.Options) {
			o.Build.Level, o.Build.Hold = meta.CurrentLevel, meta.BaseLevel
		}})
		require.Contains(t, s.restore(newer, "orders").stderr, "the upgrade is held")
		require.False(t, s.has("orders"))
		s.requireTidy(3 * time.Second)
		s.restored(s.deleted(1), "orders")
	})
}

// The clusters that cannot store data of the current level yet, by what they say about it.
var clustersAtBaseLevel = map[string]clustertest.Options{
	"the upgrade is held": {Cluster: func(_ *clustertest.Node, o *cluster.Options) {
		o.Build.Level, o.Build.Hold = meta.CurrentLevel, meta.BaseLevel
	}},
	"runs a version that does not support": {Cluster: func(n *clustertest.Node, o *cluster.Options) {
		o.Build.Level = meta.CurrentLevel
		if n.Index == 2 {
			o.Build.Level = meta.BaseLevel
		}
	}},
}

func TestAnArchiveOfTheCurrentLevelIsRefusedBeforeItsFilesAreRead(t *testing.T) {
	var newer []byte
	testenv.Run(t, func(t *testing.T) { newer = clusterSite(t, clustertest.Options{Nodes: 1}).deleted(1) })
	onlyHead := newer[:bytes.Index(newer, []byte("topics/orders"))] // reading on would find it truncated
	for reason, options := range clustersAtBaseLevel {
		testenv.Run(t, func(t *testing.T) {
			s := clusterSite(t, options)
			refusal := s.restore(onlyHead, "orders").stderr
			require.Contains(t, refusal, "the archive was made after a completed upgrade")
			require.Contains(t, refusal, reason)
			require.False(t, s.has("orders"))
			s.requireTidy(3 * time.Second)
		})
	}
}

// Release 0.10.0 accepts a backup file of any level, but no format after BaseFormat.
func TestOnlyBackupsOfTheCurrentLevelHaveAFormatThatTheReleaseRefuses(t *testing.T) {
	headOf := func(t *testing.T, archive []byte) (head backupfile.Head) {
		require.NoError(t, json.Unmarshal(pieces(t, archive)[0].body, &head))
		return head
	}
	pointOf := func(s *site) backupfile.Head {
		store := s.TempDir()
		s.point(s.follower(store))
		view, err := backupstore.Find(s.Context(), backupstore.Directory(store), backupstore.Query{Usable: func(backupstore.Point) bool { return true }, Wanted: func(string) bool { return false }})
		require.NoError(s, err)
		return view.Head
	}
	for _, held := range []bool{false, true} {
		requireFormat := func(t *testing.T, head backupfile.Head) {
			t.Helper()
			require.Equal(t, !held, head.Format > backupfile.BaseFormat, "%+v", head)
		}
		testenv.Run(t, func(t *testing.T) {
			var options clustertest.Options
			if held {
				options = clustersAtBaseLevel["the upgrade is held"]
			}
			options.Nodes = 1
			s := clusterSite(t, options)
			requireFormat(t, headOf(t, s.deleted(1)))
			requireFormat(t, pointOf(s))
		})
		testenv.Run(t, func(t *testing.T) {
			var disk vfs.FS
			testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
				disk = o.FS
				if held {
					o.UpgradeHold = "0.10.0"
				}
			}})
			requireFormat(t, pointOf(&site{T: t, disks: func() []vfs.FS { return []vfs.FS{disk} }}))
		})
	}
	testenv.Run(t, func(t *testing.T) {
		s := clusterSite(t, clustertest.Options{Nodes: 1})
		made(t, s.cl, "orders", partitions(1))
		require.NoError(t, s.cl.Close())
		s.cluster.Nodes[0].Kill()
		file := filepath.Join(t.TempDir(), "survivor.tar")
		_, err := survivorToFile(t.Context(), s.cluster.Nodes[0].Disk, file)
		require.NoError(t, err)
		archive, err := os.ReadFile(file)
		require.NoError(t, err)
		require.Greater(t, headOf(t, archive).Format, backupfile.BaseFormat)
	})
}

// statusFailures fails the first requests for the cluster's status.
type statusFailures struct {
	rpc.Asker
	left int
}

func (a *statusFailures) Ask(ctx context.Context, op protocol.Opcode, key string, ask interface{ AppendTo([]byte) []byte }, answer interface{ Decode([]byte) error }) error {
	if _, isStatus := answer.(*adminwire.Status); isStatus && a.left > 0 {
		a.left--
		return protocol.NoQuorum
	}
	return a.Asker.Ask(ctx, op, key, ask, answer)
}

func TestABackupAsksAgainForTheLevelAndWarnsIfItMustAssumeOne(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := clusterSite(t, clustersAtBaseLevel["the upgrade is held"])
		made(t, s.cl, "orders", partitions(1))
		for _, failures := range []int{statusAttempts - 1, statusAttempts} {
			wantWarning := failures == statusAttempts
			report, err := clusterToFile(t.Context(), &statusFailures{raw.Of(s.cl), failures}, filepath.Join(t.TempDir(), "b.tar"), Options{})
			require.NoError(t, err)
			require.Equal(t, wantWarning, slices.Contains(report.Notes, levelAssumedWarning))

			var stderr bytes.Buffer
			f := s.follower(t.TempDir())
			cut := f.source
			hear(f, io.Discard, &stderr)
			f.source = func(ctx context.Context, resume resumeFunc) (*snapshot, error) {
				m, err := cut(ctx, resume)
				require.NoError(t, err)
				m.setLevel(new(clusterLevel).ask(ctx, &statusFailures{raw.Of(s.cl), failures}))
				return m, nil
			}
			s.point(f)
			require.Equal(t, wantWarning, bytes.Contains(stderr.Bytes(), []byte(levelAssumedWarning)))
		}
	})
}

// The fixture is a backup of the topic compacted in test/compat/testdata/batches.tar.gz, which has Kafka frames.
func TestArchiveOfFormat4IsRestored(t *testing.T) {
	archive, err := os.ReadFile("testdata/format4.tar")
	require.NoError(t, err)
	require.Contains(t, string(pieces(t, archive)[0].body), `"format":4`)
	dir := filepath.Join(t.TempDir(), "restored")
	r := must(t, "restore", "testdata/format4.tar", dir, "--allow-expiry")
	verified(t, dir)
	require.EqualValues(t, 80, r.Partitions[0].End)
}

// The fixture is a backup of the topic t in test/integration/testdata/steps.tar.gz.
func TestArchiveOfFormat5IsRestored(t *testing.T) {
	archive, err := os.ReadFile("testdata/format5.tar")
	require.NoError(t, err)
	require.Contains(t, string(pieces(t, archive)[0].body), `"format":5`)
	dir := filepath.Join(t.TempDir(), "restored")
	r := must(t, "restore", "testdata/format5.tar", dir, "--allow-expiry")
	verified(t, dir)
	require.EqualValues(t, 7, r.Partitions[0].End)
}

// The fixture has three messages, and a queue that was rewound to the second.
func TestArchiveOfFormat6IsRestored(t *testing.T) {
	archive, err := os.ReadFile("testdata/format6.tar")
	require.NoError(t, err)
	require.Contains(t, string(pieces(t, archive)[0].body), `"format":6`)
	dir := filepath.Join(t.TempDir(), "restored")
	r := must(t, "restore", "testdata/format6.tar", dir, "--allow-expiry")
	verified(t, dir)
	require.EqualValues(t, 3, r.Partitions[0].End)
}

// Each fixture has three messages.
func TestArchivesOfFormats7To9AreRestored(t *testing.T) {
	for _, format := range []string{"7", "8", "9"} {
		file := "testdata/format" + format + ".tar"
		archive, err := os.ReadFile(file)
		require.NoError(t, err)
		require.Contains(t, string(pieces(t, archive)[0].body), `"format":`+format)
		dir := filepath.Join(t.TempDir(), "restored")
		r := must(t, "restore", file, dir, "--allow-expiry")
		verified(t, dir)
		require.EqualValues(t, 3, r.Partitions[0].End)
	}
}
