package storage

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// lockedStore opens a store on the real disk. Its ticker never fires.
func lockedStore(t *testing.T, dir string) (*Store, error) {
	t.Helper()
	disk, err := vfs.OS(dir)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, disk.Close()) })
	return OpenStore(disk, StoreOptions{Now: func() int64 { return 1 }, Holder: "the first", WriteBehindInterval: time.Hour})
}

// lockFileOnly locks as older versions do.
func lockFileOnly(t *testing.T, name string) error {
	t.Helper()
	f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o600)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, f.Close()) })
	return syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
}

// Guarantee: a directory has one broker at a time.
func TestLockExcludesASecondStoreAfterItsFileIsRemovedOrReplaced(t *testing.T) {
	dir := t.TempDir()
	lock := filepath.Join(dir, lockName)
	s, err := lockedStore(t, dir)
	require.NoError(t, err)
	require.NoError(t, os.Remove(lock))
	_, err = lockedStore(t, dir)
	require.ErrorIs(t, err, vfs.ErrLocked)
	require.NoError(t, os.WriteFile(lock, nil, 0o600))
	_, err = lockedStore(t, dir)
	require.ErrorIs(t, err, vfs.ErrLocked)

	s.renewLock()
	require.ErrorIs(t, lockFileOnly(t, lock), syscall.EWOULDBLOCK)
	_, err = lockedStore(t, dir)
	require.ErrorContains(t, err, "the first")

	require.NoError(t, s.Close())
	s, err = lockedStore(t, dir)
	require.NoError(t, err)
	require.NoError(t, s.Close())
}

func TestLockTakenByAnOlderVersionStopsTheLogs(t *testing.T) {
	dir := t.TempDir()
	s, err := lockedStore(t, dir)
	require.NoError(t, err)
	l, _, err := s.OpenLog("log", LogOptions{})
	require.NoError(t, err)
	require.NoError(t, os.Remove(filepath.Join(dir, lockName)))
	require.NoError(t, lockFileOnly(t, filepath.Join(dir, lockName)))
	s.renewLock()
	_, err = l.State()
	require.ErrorIs(t, err, ErrFailed)
	require.ErrorIs(t, l.Close(), ErrFailed)
	require.NoError(t, s.Close())
}
