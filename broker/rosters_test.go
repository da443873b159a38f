package broker

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestRostersOfVersion1OpenAndDamagedOnesAreReplaced(t *testing.T) {
	stored, err := os.ReadFile("testdata/ROSTERS.v1")
	require.NoError(t, err)
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	disk, err := vfs.OS(dir)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, meta.RostersFile), stored, 0o600))
	roster := openRosters(disk, log).Roster("nestjs-group-client")
	require.EqualValues(t, 2, roster.Generation)
	require.Equal(t, meta.RosterMember{ID: 3690938239841515982, Session: 30 * time.Second, Rebalance: time.Minute}, roster.Members[1])

	require.NoError(t, os.WriteFile(filepath.Join(dir, meta.RostersFile), stored[:100], 0o600))
	roster.Version = 1
	require.NoError(t, openRosters(disk, log).SetRoster(t.Context(), &meta.SetRoster{Group: "g", Roster: roster}))
	require.Equal(t, meta.Rosters{"g": roster}, openRosters(disk, log).current.Load().All())
}

func TestRosterChangesThatWaitShareOneWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var writes atomic.Int64
		resume, log := make(chan struct{}), slog.New(slog.DiscardHandler)
		disk := vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpSync {
				writes.Add(1)
				<-resume
			}
			return nil
		})
		f := openRosters(disk, log)
		set := func(ctx context.Context, group string, version uint64) <-chan error {
			done := make(chan error, 1)
			go func() {
				done <- f.SetRoster(ctx, &meta.SetRoster{Group: group, Roster: meta.Roster{Version: version, Members: []meta.RosterMember{{ID: 1}}}})
			}()
			synctest.Wait()
			return done
		}
		abandoned, abandon := context.WithCancel(t.Context())
		a, b, c := set(t.Context(), "a", 1), set(t.Context(), "b", 1), set(t.Context(), "c", 1)
		repeated, late := set(t.Context(), "b", 1), set(abandoned, "d", 1)
		abandon()
		require.ErrorIs(t, <-late, context.Canceled)
		require.Empty(t, f.RosterGroups(), "nothing is durable yet")

		close(resume)
		require.NoError(t, errors.Join(<-a, <-b, <-c))
		require.ErrorIs(t, <-repeated, protocol.Fenced)
		require.EqualValues(t, 2, writes.Load())
		require.ElementsMatch(t, []string{"a", "b", "c"}, openRosters(disk, log).RosterGroups())
	})
}
