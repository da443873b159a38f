package integration

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/diskwatch"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// slowRemover calls step as a part of each step of a removal.
type slowRemover struct {
	vfs.FS
	step func()
}

func (s slowRemover) RemoveInSteps(name string, progress func()) error {
	return s.FS.(diskwatch.StepRemover).RemoveInSteps(name, func() {
		s.step()
		progress()
	})
}

func TestLargeRemovalIsTimedInSteps(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		for _, name := range []string{"topic/0/0.wal", "topic/0/1.wal", "kept/0.wal"} {
			name = filepath.Join(dir, name)
			require.NoError(t, os.MkdirAll(filepath.Dir(name), 0o700))
			require.NoError(t, os.WriteFile(name, make([]byte, 1<<20), 0o600))
		}
		require.NoError(t, os.Symlink("../kept", filepath.Join(dir, "topic/link")))
		require.NoError(t, os.Symlink("kept", filepath.Join(dir, "link")))
		fsys, err := vfs.OS(dir)
		require.NoError(t, err)
		defer fsys.Close()
		var disk *diskwatch.Disk
		steps := 0
		disk = diskwatch.New(slowRemover{fsys, func() {
			steps++
			testenv.Sleep(time.Second)
			require.Equal(t, time.Second, disk.Status().Oldest.Age)
		}})
		require.NoError(t, disk.RemoveAll("topic"))
		require.Equal(t, 4, steps)
		require.NoDirExists(t, filepath.Join(dir, "topic"))

		require.NoError(t, disk.RemoveAll("link"))
		for _, name := range []string{".", "kept/..", "link/"} {
			require.ErrorIs(t, disk.RemoveAll(name), fs.ErrInvalid, name)
		}
		require.FileExists(t, filepath.Join(dir, "kept/0.wal"))
	})
}
