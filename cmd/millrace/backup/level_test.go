package backup

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/base/releases"
	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/message/clusterinfo"
	"github.com/millrace-mq/millrace/internal/message/preflight"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/internal/testenv/clustertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestAnArchiveHasTheLevelOfItsCluster(t *testing.T) {
	require.Zero(t, levelOfStatus(&clusterinfo.Status{}))
	for _, c := range []struct {
		state   clusterinfo.UpgradeState
		release string
		want    meta.Level
	}{
		{clusterinfo.UpgradeHeld, "0.3.0", 0},
		{clusterinfo.UpgradeComplete, "0.3.0", 3},
		{clusterinfo.UpgradeRolling, "0.4.0", 3},
		{clusterinfo.UpgradeComplete, "0.4.0", 4},
		{clusterinfo.UpgradeHeld, "0.5.0", 4},
		{clusterinfo.UpgradeComplete, "0.5.0", 5},
		{clusterinfo.UpgradeUnknown, "0.3.0", meta.CurrentLevel},
		{clusterinfo.UpgradeHeld, "99.0.0", meta.CurrentLevel},
		{clusterinfo.UpgradeComplete, "99.0.0", meta.CurrentLevel + 1},
	} {
		status := &clusterinfo.Status{Upgrade: string(c.state), PreviousRelease: c.release, CanReturn: new(c.state.CanReturn())}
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
	case *preflight.Reply:
		answer.Level = preflight.Level(c.level)
	case *clusterinfo.Status:
		c.statuses++
		*answer = clusterinfo.Status{Upgrade: string(clusterinfo.UpgradeComplete), PreviousRelease: c.from, CanReturn: new(false)}
	}
	return nil
}

func TestAContinuousBackupNoticesALaterUpgrade(t *testing.T) {
	var followed followedLevel
	c := &upgradedCluster{from: releases.Latest().Version, level: meta.CurrentLevel}
	for range 2 {
		require.Equal(t, meta.CurrentLevel, followed.ask(t.Context(), c))
	}
	c.from, c.level = "99.0.0", meta.CurrentLevel+1
	for range 2 {
		require.Equal(t, meta.CurrentLevel+1, followed.ask(t.Context(), c))
	}
	require.Equal(t, 2, c.statuses, "one for each level")
}

func TestADirectoryRefusesAnArchiveOfAHigherLevel(t *testing.T) {
	disk := vfs.NewMem()
	require.NoError(t, passOnLevel(disk, 3))
	require.NoError(t, passOnLevel(disk, 3))
	require.ErrorContains(t, passOnLevel(disk, 4), "can still return to release 0.4.0")
}

func TestAHeldClusterRestoresOnlyWhatItsReleaseCanRead(t *testing.T) {
	var newer []byte
	testenv.Run(t, func(t *testing.T) { newer = clusterSite(t, clustertest.Options{Nodes: 1}).deleted(1) })
	testenv.Run(t, func(t *testing.T) {
		s := clusterSite(t, clustertest.Options{Cluster: func(_ *clustertest.Node, o *cluster.Options) {
			o.Build.Level, o.Build.Hold = meta.CurrentLevel, meta.LevelRestores
		}})
		require.Contains(t, s.restore(newer, "orders").stderr, "the upgrade is held")
		require.False(t, s.has("orders"))
		s.requireTidy(3 * time.Second)
		s.restored(s.deleted(1), "orders")
	})
}
