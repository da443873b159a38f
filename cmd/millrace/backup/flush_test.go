package backup

import (
	"bytes"
	"errors"
	"math"
	"os"
	"path"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/internal/format/redo"
	"github.com/millrace-mq/millrace/internal/testenv/disktest"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestRestoreFlushesWhatItWrites(t *testing.T) {
	l := startLog(t, true)
	l.append(30)
	_, err := l.log.Retain(0, 600, math.MaxUint64) // archives some segments
	require.NoError(t, err)
	archive, _, err := backUp(t, l.disk, time.Now, false)
	require.NoError(t, err)
	for name, finish := range map[string]func(*restorer) error{
		"new directory":      func(r *restorer) error { return r.place("data") },
		"existing directory": func(r *restorer) error { return errors.Join(vfs.MakeDir(r.tree, catalog.Root), r.join()) },
	} {
		t.Run(name, func(t *testing.T) {
			disk := vfs.NewMem()
			r := &restorer{tree: disk, stage: "stage", now: time.Now, dirs: map[string]bool{}, topics: map[string]*restored{},
				facts: map[string]*PartitionCopy{}, report: &Report{}}
			require.NoError(t, r.mkdir(path.Join(r.stage, catalog.Root)))
			require.NoError(t, r.unpack(t.Context(), bytes.NewReader(archive)))
			require.NoError(t, finish(r))
			disktest.RequireDurable(t, disk, catalog.Root)
		})
	}
}

// An archive must hold nothing that a power cut could remove from its source, which would then reuse the offsets.
func TestBackupFlushesTheLastSegmentOfItsSource(t *testing.T) {
	for name, change := range map[string]func([]byte){
		"sound":     func([]byte) {},
		"torn tail": func(b []byte) { b[len(bytes.TrimRight(b, "\x00"))-1] ^= 0x40 },
		"damaged":   func(b []byte) { b[10] ^= 0x40 },
	} {
		t.Run(name, func(t *testing.T) {
			l := startLog(t)
			l.append(2)
			l.append(1)
			segment := path.Join(l.dir, "00000000000000000000-0.wal")
			changed(t, l.disk, segment, change)
			require.Contains(t, flushedByBackup(t, l.disk), segment)
		})
	}
}

func TestBackupFlushesTheJournalOfItsSource(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS("../../../testdata/wal/journal")))
	tree, err := vfs.OS(dir)
	require.NoError(t, err)
	defer func() { require.NoError(t, tree.Close()) }()
	require.Subset(t, flushedByBackup(t, tree), redo.Names[:])
}

func flushedByBackup(t *testing.T, source vfs.FS) (names []string) {
	_, _, err := backUp(t, vfs.Fault(source, func(op vfs.Op) error {
		if op.Kind == vfs.OpSync {
			names = append(names, op.Name)
		}
		return nil
	}), time.Now, true)
	require.NoError(t, err)
	return names
}
