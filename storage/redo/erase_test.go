package redo

import (
	"bytes"
	"io"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

var secret = []byte("ann@example.com\n")

// erasing is a journal on a disk whose operations a test can watch and fail.
type erasing struct {
	*Journal
	t      *testing.T
	disk   *vfs.Mem
	decide func(vfs.Op) error
}

func newErasing(t *testing.T, disk *vfs.Mem) *erasing {
	e := &erasing{t: t, disk: disk, decide: func(vfs.Op) error { return nil }}
	var err error
	e.Journal, err = Create(vfs.Fault(disk, func(op vfs.Op) error { return e.decide(op) }), 16<<20, nil)
	require.NoError(t, err)
	return e
}

// store flushes a record of size bytes that repeats the secret.
func (e *erasing) store(size int) error {
	_, ok := e.Add(&Segment{Path: "a"}, 0, [][]byte{bytes.Repeat(secret, size/len(secret))}, size)
	require.True(e.t, ok)
	return e.Flush()
}

// settle runs checkpoints until the journal rests or one fails.
func (e *erasing) settle() error {
	for range 5 {
		g, ok := e.Rotate()
		if !ok {
			return nil
		}
		if err := e.Release(g); err != nil {
			return err
		}
	}
	e.t.Fatal("the journal does not rest")
	return nil
}

// requireErased checks what a power cut would leave.
func (e *erasing) requireErased() {
	image := e.disk.CrashClean()
	for _, name := range Names {
		f, err := image.Open(name)
		require.NoError(e.t, err)
		content, err := io.ReadAll(io.NewSectionReader(f, 0, MaxBytes))
		require.NoError(e.t, err)
		require.False(e.t, bytes.Contains(content, secret), name)
	}
}

func isErasure(op vfs.Op) bool { return op.Kind == vfs.OpWrite && op.Pos >= firstBatch }

func TestErasureFlushesInStepsAndHoldsUpNoFlush(t *testing.T) {
	e := newErasing(t, vfs.NewMem())
	require.NoError(t, e.store(3<<20))
	var unflushed int64
	e.decide = func(op vfs.Op) error {
		switch {
		case isErasure(op):
			unflushed += op.Size
			require.LessOrEqual(t, unflushed, int64(1<<20))
		case op.Kind == vfs.OpSync && unflushed > 0:
			unflushed = 0
			require.True(t, e.syncMu.TryLock())
			e.syncMu.Unlock()
		}
		return nil
	}
	require.NoError(t, e.settle())
	e.requireErased()
}

func TestReusedFilesAreErased(t *testing.T) {
	e := newErasing(t, vfs.NewMem())
	_, ok := e.Rotate()
	require.False(t, ok, "new files have nothing to erase")
	require.NoError(t, e.store(1<<10))
	g, _ := e.Rotate()
	require.NoError(t, e.Release(g))
	require.NoError(t, e.Close())

	e = newErasing(t, e.disk)
	require.NoError(t, e.settle())
	e.requireErased()
}

func TestErasureGrowsNoFileOnAFullDisk(t *testing.T) {
	e := newErasing(t, vfs.NewMem())
	require.NoError(t, e.store(1<<10))
	e.disk.SetCapacity(e.disk.Used())
	require.ErrorIs(t, e.store(1<<20), syscall.ENOSPC)
	require.NoError(t, e.settle())
	e.requireErased()
}

func TestErasureContinuesAfterAFailedWrite(t *testing.T) {
	e := newErasing(t, vfs.NewMem())
	require.NoError(t, e.store(1<<20))
	isBroken := true
	e.decide = func(op vfs.Op) error {
		if isBroken && isErasure(op) && op.Pos > firstBatch {
			return syscall.EIO
		}
		return nil
	}
	require.ErrorIs(t, e.settle(), syscall.EIO)
	require.NoError(t, e.store(1<<10))
	isBroken = false
	require.NoError(t, e.settle())
	e.requireErased()
}

func TestFailedFlushOfAnErasureStopsTheJournal(t *testing.T) {
	e := newErasing(t, vfs.NewMem())
	require.NoError(t, e.store(1<<10))
	hasZeros := false
	e.decide = func(op vfs.Op) error {
		hasZeros = hasZeros || isErasure(op)
		if hasZeros && op.Kind == vfs.OpSync {
			return syscall.EIO
		}
		return nil
	}
	require.ErrorIs(t, e.settle(), syscall.EIO)
	require.ErrorIs(t, e.Flush(), syscall.EIO)
}
