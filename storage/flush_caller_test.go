package storage

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// inBusyStore runs test in a bubble. The journal is in use if there are several logs.
func inBusyStore(t *testing.T, logs int, test func(*testing.T, *busyStore)) {
	synctest.Test(t, func(t *testing.T) { test(t, newBusyStore(t, logs, StoreOptions{})) })
}

// withAndWithoutJournal runs test with logs that share the journal, and with one that is flushed on its own.
func withAndWithoutJournal(t *testing.T, test func(*testing.T, *busyStore)) {
	t.Run("own flush", func(t *testing.T) { inBusyStore(t, 1, test) })
	t.Run("journal", func(t *testing.T) { inBusyStore(t, 2, test) })
}

// holdFlushes delays all flushes until release, which returns when the store has nothing to do. begun counts them.
func (b *busyStore) holdFlushes() (begun *atomic.Int64, release func()) {
	begun = new(atomic.Int64)
	gate := make(chan struct{})
	b.on(func(op vfs.Op) error {
		if op.Kind == vfs.OpSync {
			begun.Add(1)
			<-gate
		}
		return nil
	})
	release = sync.OnceFunc(func() {
		close(gate)
		synctest.Wait()
	})
	b.t.Cleanup(release)
	return begun, release
}

// hasReturned starts f, and waits until it has returned or is blocked.
func hasReturned(f func()) *atomic.Bool {
	returned := new(atomic.Bool)
	go func() {
		f()
		returned.Store(true)
	}()
	synctest.Wait()
	return returned
}

// waitsForFlush appends to each log and reports whether flush then blocks. It must make them durable either way.
func (b *busyStore) waitsForFlush(size int, flush func([]*Log)) bool {
	b.t.Helper()
	b.round(size, false)
	_, release := b.holdFlushes()
	blocked := !hasReturned(func() { flush(b.logs) }).Load()
	release()
	b.requireDurable()
	return blocked
}

func (b *busyStore) requireDurable() {
	b.t.Helper()
	for _, l := range b.logs {
		require.Equal(b.t, l.Written(), l.Durable())
	}
}

func flushingAs(caller FlushCaller) func([]*Log) {
	return func(logs []*Log) { FlushAs(caller, logs) }
}

func TestFlushNowFlushesOnTheCallersGoroutine(t *testing.T) {
	withAndWithoutJournal(t, func(t *testing.T, b *busyStore) {
		var reported End
		b.logs[0].SetOptions(LogOptions{OnDurable: func(end End) { reported = end }})
		for range 2 {
			require.True(t, b.waitsForFlush(10, FlushNow))
			require.Equal(t, b.logs[0].Written(), reported)
		}
		b.requireAll(b.powerCut())

		before := b.Stats().Syncs
		FlushNow(b.logs)
		FlushAs(1, nil)
		synctest.Wait()
		require.Equal(t, before, b.Stats().Syncs, "nothing was due")
	})
}

func TestFlushNowLeavesSeveralSegmentsToTheWorkers(t *testing.T) {
	inBusyStore(t, 2, func(t *testing.T, b *busyStore) {
		require.False(t, b.waitsForFlush(smallAppend+1, FlushNow))
		b.requireAll(b.powerCut())
	})
}

func TestFlushNowCallersShareTheFlushAfterARunningOne(t *testing.T) {
	withAndWithoutJournal(t, func(t *testing.T, b *busyStore) {
		begun, release := b.holdFlushes()
		b.round(10, true)
		for _, l := range b.logs {
			_, err := l.Stage([]Entry{{Run: runOf(t, 1, 1, 10, 0)}}, false)
			require.NoError(t, err)
		}
		first := hasReturned(func() { FlushNow(b.logs) })
		second := hasReturned(func() { FlushNow(b.logs) })
		require.False(t, first.Load() || second.Load())
		require.EqualValues(t, 1, begun.Load(), "flushes never overlap")
		release()
		require.True(t, first.Load() && second.Load())
		require.EqualValues(t, 2, begun.Load())
		b.requireDurable()
	})
}

func TestFlushAsDoesNotBlockWhileTheDiskIsSlow(t *testing.T) {
	withAndWithoutJournal(t, func(t *testing.T, b *busyStore) {
		b.flushedFrames(1, int64(1000*slowFlush))
		require.True(t, b.waitsForFlush(10, flushingAs(1)), "one hung flush does not count")
		for range 3 {
			b.flushedFrames(1, int64(4*slowFlush))
		}
		require.False(t, b.waitsForFlush(10, flushingAs(1)))
		for range 8 {
			b.round(10, true)
		}
		require.True(t, b.waitsForFlush(10, flushingAs(1)))
	})
}

func TestFlushAsDoesNotBlockWhileCallersCompete(t *testing.T) {
	withAndWithoutJournal(t, func(t *testing.T, b *busyStore) {
		b.round(10, false)
		_, release := b.holdFlushes()
		require.False(t, hasReturned(func() { FlushAs(1, b.logs) }).Load())
		require.True(t, hasReturned(func() { FlushAs(2, b.logs) }).Load())
		release()
		for range contendedFlushes - 1 {
			require.False(t, b.waitsForFlush(10, flushingAs(1)))
		}
		require.True(t, b.waitsForFlush(10, flushingAs(2)))
	})
}
