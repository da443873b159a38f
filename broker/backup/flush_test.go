package backup

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"math"
	"os"
	"path"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/storage/redo"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/disktest"
)

func TestRestoreFlushesWhatItWrites(t *testing.T) {
	l := startLog(t, true)
	l.append(30)
	_, err := l.log.Retain(0, 600, math.MaxUint64) // archives some segments
	require.NoError(t, err)
	archive, _, err := backUp(t, l.disk, time.Now, false)
	require.NoError(t, err)
	for name, finish := range map[string]func(*restorer) error{
		"new directory":      func(r *restorer) error { return r.moveIntoEmpty("data") },
		"existing directory": func(r *restorer) error { return errors.Join(vfs.MakeDir(r.tree, catalog.Root), r.addToExisting()) },
	} {
		t.Run(name, func(t *testing.T) {
			disk := vfs.NewMem()
			r := &restorer{tree: disk, stage: "stage"}
			require.NoError(t, r.unpack(t.Context(), bytes.NewReader(archive), backupfile.Options{Now: time.Now}))
			require.NoError(t, finish(r))
			disktest.RequireDurable(t, disk, catalog.Root)
		})
	}
}

// A backup file must hold nothing that a power cut could remove from its source, which would then reuse the offsets.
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
	require.NoError(t, os.CopyFS(dir, os.DirFS("../../testdata/wal/journal")))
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

// The kernel refuses to flush the null device, so the error shows whether a flush was attempted.
func TestBackupFlushesABlockDevice(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("other systems may flush the null device")
	}
	work := func(io.Writer) error { return nil }
	var flush *fs.PathError
	require.ErrorAs(t, toDevice(os.DevNull, fs.ModeDevice, work), &flush)
	require.Equal(t, "sync", flush.Op)
	require.NoError(t, toDevice(os.DevNull, fs.ModeDevice|fs.ModeCharDevice, work))
	require.NoError(t, toDevice(os.DevNull, fs.ModeNamedPipe, work))
}

// Opening the topic flushes some of these directories again, so the test checks the order.
func TestRestoredTopicIsFlushedBeforeItIsOpened(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var mu sync.Mutex
		var ops []vfs.Op
		s := standaloneSite(t, func(op vfs.Op) error {
			mu.Lock()
			defer mu.Unlock()
			ops = append(ops, vfs.Op{Kind: op.Kind, Name: op.Name})
			return nil
		})
		archive := s.deleted(1)
		commit := s.prepared(s.cl, archive, "copy")
		require.NoError(t, commit(s.cl))
		mu.Lock()
		defer mu.Unlock()
		move := slices.IndexFunc(ops, func(op vfs.Op) bool {
			return op.Kind == vfs.OpRename && strings.HasSuffix(path.Dir(op.Name), "/"+catalog.Root)
		})
		require.Positive(t, move)
		staged := ops[move].Name
		require.Equal(t, []vfs.Op{{Kind: vfs.OpSyncDir, Name: catalog.Root}, {Kind: vfs.OpSyncDir, Name: path.Dir(staged)}}, ops[move+1:move+3])
		ofLog := slices.DeleteFunc(ops[:move], func(op vfs.Op) bool { return !strings.HasPrefix(op.Name, staged+"/0") })
		require.Equal(t, vfs.Op{Kind: vfs.OpSyncDir, Name: staged + "/0"}, ofLog[len(ofLog)-1], "old checkpoints could return")
	})
}

func TestCopiesOfARestoredTopicAreDurableBeforeTheCommit(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := clusterSite(t, clustertest.Options{})
		commit := s.prepared(s.cl, s.deleted(1), "copy")
		for _, n := range s.cluster.Nodes[1:] { // the first one has unpacked the backup file
			disktest.RequireDurable(t, n.Disk, backupfile.SeedRoot)
		}
		require.NoError(t, commit(s.cl))
	})
}
