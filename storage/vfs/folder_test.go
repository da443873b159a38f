package vfs

import (
	"errors"
	"math/rand/v2"
	"path"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFolderJoinsNamesAsPathDoes(t *testing.T) {
	all := []string{".", "..", "/", "a", "a/", "/a", "a/b", "a/../b", ".a"}
	for _, dir := range all {
		for _, name := range append(all, "") {
			require.Equal(t, path.Join(dir, name), Folder(nil, dir).(folder).at(name), "%q in %q", name, dir)
		}
	}
}

func TestMakeDirRepeatsASyncThatFailed(t *testing.T) {
	for failing := 1; failing <= 3; failing++ {
		disk := NewMem()
		faulty := Fault(disk, FailNth(failing, errors.New("failed sync"), OpSyncDir))
		require.Error(t, MakeDir(faulty, "a/b/c"))
		require.NoError(t, MakeDir(faulty, "a/b/c"))
		for seed := range uint64(16) {
			_, err := disk.Crash(rand.New(rand.NewPCG(seed, 1))).Stat("a/b/c")
			require.NoError(t, err, "sync %d failed", failing)
		}
	}
}
