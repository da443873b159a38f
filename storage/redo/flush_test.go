package redo

import (
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/ends"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/disktest"
)

func TestCreateMakesTheNamesOfTheJournalDurable(t *testing.T) {
	disk := vfs.NewMem()
	f, err := vfs.NewMem().Create(ends.Name)
	require.NoError(t, err)
	table, err := ends.Read(f)
	require.NoError(t, err)
	j, err := Create(disk, MinBytes, table)
	require.NoError(t, err)
	disktest.RequireDurable(t, disk, ".")
	require.NoError(t, j.Close())
}

// Until the segments are flushed, the journal has the only durable copy of their last frames.
func TestReplayAndClearFlushBeforeTheJournalIsOverwritten(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS("../../testdata/wal/journal")))
	tree, err := vfs.OS(dir)
	require.NoError(t, err)
	defer func() { require.NoError(t, tree.Close()) }()
	flushed := map[string]bool{}
	disk := vfs.Fault(tree, func(op vfs.Op) error {
		switch op.Kind {
		case vfs.OpSync:
			flushed[op.Name] = true
		case vfs.OpWrite, vfs.OpWritev:
			if slices.Contains(Names[:], op.Name) {
				require.True(t, flushed[op.Name], "one header of %s is overwritten while the other may be only in the page cache", op.Name)
			}
			flushed[op.Name] = false
		}
		return nil
	})
	c, err := Read(disk)
	require.NoError(t, err)
	require.NoError(t, c.Replay(disk))
	require.NotEmpty(t, flushed)
	for segment, done := range flushed {
		require.True(t, done, segment)
	}
	require.NoError(t, c.Clear(disk))
}
