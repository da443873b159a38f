package storage

import (
	"math"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// These tests delay a reader or a background task across a truncation, a snapshot or Close.

// openReplica opens the replica in the directory "p" of the store.
func (b *busyStore) openReplica(o LogOptions) *testReplica {
	b.t.Helper()
	replica, _, err := b.OpenReplica("p", o, func() {})
	require.NoError(b.t, err)
	return &testReplica{replica, b.t, b.disk}
}

// firstSection returns the section at the start of the log.
func (r *testReplica) firstSection() Section {
	r.t.Helper()
	c, err := r.log.Seek(r.log.Start())
	require.NoError(r.t, err)
	section, err := r.log.Next(&c, protocol.NoStop, 1<<20)
	require.NoError(r.t, err)
	require.Positive(r.t, section.Size)
	return section
}

func TestLatePreallocationLeavesAReopenedSegmentIntact(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const committed = 100
		b := newBusyStore(t, 1, StoreOptions{JournalBytes: -1})
		r := b.openReplica(LogOptions{SegmentBytes: 64 << 10, Durable: true})
		r.lead(1, committed)
		r.SetCommitted(committed)
		want := r.contents()
		synctest.Wait()

		// The preallocator is busy with another log until the truncation has opened the sealed segment for writing.
		free := make(chan struct{})
		release := sync.OnceFunc(func() { close(free) })
		defer release()
		var truncating atomic.Bool
		b.on(func(op vfs.Op) error {
			switch {
			case strings.HasPrefix(op.Name, "other/") && op.Kind == vfs.OpStartWriteback:
				<-free
			case truncating.Load() && op.Kind == vfs.OpOpenWrite && strings.HasSuffix(op.Name, walSuffix):
				release()
			case truncating.Load() && op.Kind == vfs.OpRead:
				runtime.Gosched()
			}
			return nil
		})
		other, _, err := b.OpenLog("other", LogOptions{Durable: true})
		require.NoError(t, err)
		appendRun(t, other, runOf(t, 1, 1, 10, 0))
		synctest.Wait()
		r.lead(1, 600)
		require.Positive(t, r.log.Sealed())

		truncating.Store(true)
		require.NoError(t, r.log.TruncateFrom(committed+1))
		release()
		synctest.Wait()
		require.Equal(t, want, r.contents())
		require.Zero(t, r.log.Damaged())
	})
}

func TestLastReaderClosesASegmentThatATruncationHasReopened(t *testing.T) {
	withUncommittedTail(t, func(t *testing.T, b *busyStore, r *testReplica) {
		section := r.firstSection()
		file := section.File()
		require.NoError(t, r.log.TruncateFrom(committedFrames+1))
		_, err := file.ReadAt(make([]byte, section.Size), section.Pos())
		require.NoError(t, err)
		section.Release()
		require.NoError(t, r.log.Close())
		require.EqualValues(t, len(b.logs), b.Stats().OpenSegments, "only those of the other logs")
	})
}

func TestLateReaderOfAClosedReplicaLeavesItsSuccessorAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBusyStore(t, 1, StoreOptions{})
		open := func() *testReplica {
			r := b.openReplica(LogOptions{SegmentBytes: 8 << 10})
			r.lead(1, 100)
			r.SetCommitted(math.MaxUint64)
			return r
		}
		old := open()
		section := old.firstSection()
		removed, err := old.log.Retain(0, 1, math.MaxUint64)
		require.NoError(t, err)
		require.Positive(t, removed)
		require.NoError(t, old.log.Close())
		require.NoError(t, b.RemoveReplica("p"))

		successor := open()
		want := successor.contents()
		section.Release()
		require.NoError(t, successor.log.Close())
		successor = b.openReplica(LogOptions{})
		require.Equal(t, want, successor.contents())
	})
}
