package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestArchiveRetriesASegmentWhoseIndexCannotBeMoved(t *testing.T) {
	m, c := vfs.NewMem(), newClock()
	boom, broken := errors.New("boom"), true
	fsys := vfs.Fault(m, func(op vfs.Op) error {
		if op.Kind == vfs.OpRename && strings.HasSuffix(op.Name, idxSuffix) && broken { // other goroutines must not read broken
			return boom
		}
		return nil
	})
	_, l, _ := testLog(t, fsys, c, LogOptions{SegmentBytes: 4 << 10, Archive: true})
	for range 6 {
		appendRun(t, l, runOf(t, 1, 1, 3<<10, 1))
	}
	_, err := l.Retain(0, 10<<10, ^uint64(0))
	require.NoError(t, err)
	inside := func() (names []string) {
		list, err := m.ReadDir(path.Join(testDir, archiveDir))
		if !errors.Is(err, fs.ErrNotExist) {
			require.NoError(t, err)
		}
		for _, e := range list {
			names = append(names, e.Name)
		}
		return names
	}
	require.Empty(t, inside())
	_, err = l.RetainArchive()
	require.NoError(t, err)
	require.Empty(t, inside(), "not yet")
	broken = false
	_, err = l.RetainArchive()
	require.NoError(t, err)
	for _, s := range l.inArchive() {
		require.Contains(t, inside(), stem(s.base, s.id)+walSuffix)
		require.Contains(t, inside(), stem(s.base, s.id)+idxSuffix, fmt.Sprint(inside()))
	}
	require.NotEmpty(t, l.inArchive())
}

func TestFailedMoveIntoTheArchiveIsLogged(t *testing.T) {
	var logged []error
	s, err := tryStore(t, vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
		if op.Kind == vfs.OpRename && strings.HasSuffix(op.Name, walSuffix) {
			return syscall.EIO
		}
		return nil
	}), StoreOptions{Now: newClock().now, OnError: func(err error) { logged = append(logged, err) }})
	require.NoError(t, err)
	l, _, err := s.OpenLog(testDir, LogOptions{Archive: true})
	require.NoError(t, err)
	putSealed(t, l, "a")
	_, err = l.Retain(0, 1, ^uint64(0))
	require.NoError(t, err)
	require.Len(t, logged, 1)
	require.ErrorIs(t, logged[0], syscall.EIO)
}
