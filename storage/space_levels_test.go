package storage

import (
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestRegularCheckReportsHowMuchOfTheReserveIsLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const reserve = 1 << 20
		var changes []bool
		b := newBusyStore(t, 1, StoreOptions{Reserve: reserve, WriteBehindInterval: time.Millisecond, OnSpace: func(full bool, _ uint64) { changes = append(changes, full) }})
		for _, c := range []struct {
			free      uint64
			left      float64
			exhausted bool
			err       error
		}{{2 * reserve, 1, false, nil}, {reserve / 4, 0.25, false, ErrNoSpace}, {reserve / 128, 1.0 / 128, true, ErrNoSpace}, {reserve, 1, false, nil}} {
			b.disk.SetSpace(c.free, 1<<30)
			elapse(4 * time.Millisecond)
			require.Equal(t, c.left, b.ReserveLeft())
			require.Equal(t, c.exhausted, b.Exhausted())
			require.Equal(t, c.err != nil, b.Stats().Full)
			require.ErrorIs(t, b.logs[0].Prepare(Growth{}), c.err)
		}
		require.Equal(t, []bool{true, false}, changes)

		b.failOn(vfs.OpSpace, "", syscall.EIO)
		elapse(4 * time.Millisecond)
		require.False(t, b.Full(), "a failed check changes nothing")
		require.EqualValues(t, 1, b.Stats().Errors)
	})
}

// crowdedDisk is a disk with a reserve file, on which one kind of operation lacks space until that file shrinks.
type crowdedDisk struct {
	*reserveFS
	mem     *vfs.Mem
	lacking map[vfs.OpKind]bool
	failure error // of allocations in the reserve file
}

const testReserveFile = reserveSteps << 10

func newCrowdedDisk(t *testing.T) *crowdedDisk {
	d := &crowdedDisk{mem: vfs.NewMem()}
	d.mem.SetSpace(1<<20, 1<<30)
	disk := vfs.Fault(d.mem, func(op vfs.Op) error {
		switch {
		case op.Name != reserveName && d.lacking[op.Kind]:
			return syscall.ENOSPC
		case op.Name == reserveName && op.Kind == vfs.OpTruncate:
			d.lacking = nil
		case op.Name == reserveName && op.Kind == vfs.OpAllocate:
			return d.failure
		}
		return nil
	})
	d.reserveFS = &reserveFS{FS: disk, size: testReserveFile, onRelease: func(err error) { require.NoError(t, err) }}
	return d
}

func TestReserveFileServesEveryKindOfWrite(t *testing.T) {
	for _, kind := range []vfs.OpKind{vfs.OpMkdirAll, vfs.OpCreate, vfs.OpRename, vfs.OpWrite, vfs.OpWritev, vfs.OpAllocate} {
		d := newCrowdedDisk(t)
		require.NoError(t, d.refill())
		d.lacking = map[vfs.OpKind]bool{kind: true}
		require.NoError(t, d.MkdirAll("d"))
		f, err := d.Create("d/a")
		require.NoError(t, err)
		require.NoError(t, f.Close())
		require.NoError(t, d.Rename("d/a", "d/b"))
		f, err = d.OpenWrite("d/b")
		require.NoError(t, err)
		_, err = f.WriteAt([]byte("x"), 0)
		require.NoError(t, err)
		_, err = f.WritevAt([][]byte{[]byte("x")}, 1)
		require.NoError(t, err)
		require.NoError(t, f.Allocate(2, 1))
		require.InDelta(t, testReserveFile-testReserveFile/reserveSteps, d.held.Load(), 1, "%v takes one step", kind)
	}
}

func TestWriteIsRepeatedIfAnotherHasJustShrunkTheReserveFile(t *testing.T) {
	d := newCrowdedDisk(t)
	require.NoError(t, d.refill())
	require.True(t, d.release(0, testReserveFile))
	held := d.held.Load()
	require.True(t, d.release(0, testReserveFile))
	require.Equal(t, held, d.held.Load())
}

func TestReserveFileReportsTheFirstFailureOfASeries(t *testing.T) {
	d := newCrowdedDisk(t)
	for range 2 {
		d.failure = syscall.EIO
		require.ErrorIs(t, d.refill(), syscall.EIO)
		require.NoError(t, d.refill())
		d.failure = nil
		require.NoError(t, d.refill())
		require.EqualValues(t, testReserveFile, d.held.Load())
		require.True(t, d.release(0, testReserveFile))
	}
	d.failure = syscall.ENOSPC
	require.NoError(t, d.refill(), "a full disk is reported elsewhere")
}

func TestStoreTakesOverTheReserveFileOfAnEarlierRun(t *testing.T) {
	const reserve = 64 << 10
	disk := vfs.NewMem()
	for _, free := range []uint64{1 << 20, reserve / 4} {
		disk.SetSpace(free, 1<<30)
		s, err := tryStore(t, disk, StoreOptions{Now: newClock().now, Reserve: reserve, HoldReserve: true})
		require.NoError(t, err)
		require.False(t, s.Full())
		require.NoError(t, s.Close())
	}
}

func TestRefusalNamesQueuesIfTheyRaisedTheReserve(t *testing.T) {
	disk := vfs.NewMem()
	l, _ := quietLog(t, disk, LogOptions{})
	disk.SetSpace(defaultReserve-1, 1<<40)
	l.store.checkSpace()
	require.ErrorContains(t, tryAppend(t, l, 10), "reserved for control records")
	l.store.queues.bytes.Store(2 * queueReserveShare * defaultReserve)
	require.ErrorContains(t, tryAppend(t, l, 10), "reserved for the jobs of queues")
}
