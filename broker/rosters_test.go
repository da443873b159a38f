package broker

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestRostersOfVersion1OpenAndDamagedOnesAreReplaced(t *testing.T) {
	stored, err := os.ReadFile("testdata/ROSTERS.v1")
	require.NoError(t, err)
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	disk, err := vfs.OS(dir)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, meta.RostersFile), stored, 0o600))
	roster := openRosters(disk, log).Rosters()["nestjs-group-client"]
	require.EqualValues(t, 2, roster.Generation)
	require.Equal(t, meta.RosterMember{ID: 3690938239841515982, Session: 30 * time.Second, Rebalance: time.Minute}, roster.Members[1])

	require.NoError(t, os.WriteFile(filepath.Join(dir, meta.RostersFile), stored[:100], 0o600))
	roster.Version = 1
	require.NoError(t, openRosters(disk, log).SetRoster(t.Context(), &meta.SetRoster{Group: "g", Roster: roster}))
	require.Equal(t, meta.Rosters{"g": roster}, openRosters(disk, log).Rosters())
}
