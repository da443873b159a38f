package inspect

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// compactedDir is a partition that was compacted, and how many records are left in it.
func compactedDir(t *testing.T) (dir string, records int64) {
	t.Helper()
	dir = t.TempDir()
	disk, err := vfs.OS(dir)
	require.NoError(t, err)
	s, err := storage.OpenStore(disk, storage.StoreOptions{Now: func() int64 { return stamp }})
	require.NoError(t, err)
	l, _, err := s.OpenLog("0", storage.LogOptions{SegmentBytes: 64 << 10})
	require.NoError(t, err)
	for i := range 900 {
		var b protocol.Batch
		for k := range 2 {
			require.NoError(t, b.Add(fmt.Append(nil, (i+k)%7), make([]byte, 200), nil))
		}
		if i%50 == 0 {
			require.NoError(t, b.Add(nil, []byte("stays"), nil))
		}
		run, err := protocol.CheckRun(append([]byte(nil), b.Seal()...), 1<<20)
		require.NoError(t, err)
		_, err = l.Append([]storage.Entry{{Run: run}}, false)
		require.NoError(t, err)
	}
	require.NoError(t, l.Sync(context.Background()))
	r, err := l.Compact(context.Background(), storage.CompactOptions{})
	require.NoError(t, err)
	require.Positive(t, r.Frames)
	records = int64(l.Written().Offset) - r.Records
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
	require.NoError(t, disk.Close())
	return dir, records
}

func TestCompactionGapsAreNotDamage(t *testing.T) {
	dir, records := compactedDir(t)
	c := &cli.Call{World: cli.World{Stdout: new(bytes.Buffer), Stderr: new(bytes.Buffer), Now: time.Now}}
	report, err := Verify(context.Background(), c, dir)
	require.NoError(t, err)
	require.True(t, report.OK, "%+v", report.Damage)
	require.Equal(t, records, report.Records)

	logs, err := filepath.Glob(filepath.Join(dir, "0", "*.wal"))
	require.NoError(t, err)
	require.Greater(t, len(logs), 3)
	sparse, gaps, n := 0, 0, 0
	for _, name := range logs {
		last := uint64(0)
		for _, row := range dumpRows(t, cli.ExitOK, name, Options{Records: true}) {
			n += len(row.Messages)
			if row.Kind == "sparse" {
				sparse++
			}
			if row.Index != nil {
				if last > 0 && *row.Index > last+1 {
					gaps++
				}
				last = *row.Index
			}
		}
		require.Equal(t, cli.ExitOK, runDump(cli.OutputText, name[:len(name)-len(logSuffix)]+indexSuffix, Options{}).code)
	}
	require.Equal(t, records, int64(n))
	require.Positive(t, sparse)
	require.Positive(t, gaps)
	first := dumpRows(t, cli.ExitOK, logs[0], Options{At: 30, Most: 1})
	require.GreaterOrEqual(t, *first[0].Offset, uint64(29), "one that is gone is followed by the next")

	b, err := os.ReadFile(logs[0])
	require.NoError(t, err)
	b[40] ^= 1
	require.NoError(t, os.WriteFile(logs[0], b, 0o600))
	require.Equal(t, cli.ExitDamage, runDump(cli.OutputText, logs[0], Options{}).code, "damage is damage all the same")
	require.NoError(t, os.Remove(filepath.Join(dir, "0", "MANIFEST")))
	require.Contains(t, runDump(cli.OutputText, logs[1], Options{}).stdout, ", expected ", "nothing says that it was compacted")
}
