package inspect

import (
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestVerifyOfAPartOfADataDirectoryFindsAnEmptiedSegment(t *testing.T) {
	live, killed := t.TempDir(), t.TempDir()
	disk, err := vfs.OS(live)
	require.NoError(t, err)
	b, err := broker.Open(broker.Options{FS: disk, Now: func() int64 { return stamp }})
	require.NoError(t, err)
	topic, err := b.Create("t", nil)
	require.NoError(t, err)
	require.NoError(t, topic.Partitions()[0].Groups().Commit(t.Context(), "g", 0))
	require.NoError(t, os.CopyFS(killed, os.DirFS(live)))
	require.NoError(t, b.Close())
	require.NoError(t, disk.Close())

	segments, err := filepath.Glob(filepath.Join(killed, "topics", "*", "0", "*.wal"))
	require.NoError(t, err)
	require.Len(t, segments, 1)
	c := &cli.Call{World: cli.World{Stdout: io.Discard, Stderr: io.Discard, Now: time.Now}}
	for _, emptied := range []bool{false, true} {
		if emptied {
			require.NoError(t, os.Truncate(segments[0], 0))
		}
		for dir := segments[0]; dir != killed; {
			dir = filepath.Dir(dir)
			report, err := Verify(t.Context(), c, dir)
			require.NoError(t, err)
			require.Equal(t, !emptied, report.OK, "%s: %+v", dir, report.Damage)
			if emptied {
				require.Equal(t, segments[0], filepath.Join(dir, report.Damage[0].File))
			}
		}
	}
}

func TestVerifyFindsDamagedRosters(t *testing.T) {
	stored, err := os.ReadFile("../../../broker/testdata/ROSTERS.v1")
	require.NoError(t, err)
	dir, c := t.TempDir(), &cli.Call{World: cli.World{Stdout: io.Discard, Stderr: io.Discard, Now: time.Now}}
	for _, size := range []int{len(stored), len(stored) / 2} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, "ROSTERS"), stored[:size], 0o600))
		report, err := Verify(t.Context(), c, dir)
		require.NoError(t, err)
		require.Equal(t, size == len(stored), report.OK)
	}
}
