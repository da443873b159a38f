package storage

import (
	"math/rand/v2"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/scan"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestJournaledAppendsAreWrittenBackEvenly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const logs, size = 8, 15 << 10 // a round is less than half a range
		b := newBusyStore(t, logs, StoreOptions{})
		started := make(chan vfs.Op, maxWritebacks)
		b.on(func(op vfs.Op) error {
			if op.Kind == vfs.OpStartWriteback {
				started <- op
			}
			return nil
		})
		ends := map[string]int64{}
		for range 3 * writebackRange / size {
			b.round(size, true)
			require.LessOrEqual(t, len(started), 1, "although all logs complete their ranges together")
			for range len(started) {
				op := <-started
				require.Equal(t, ends[op.Name], op.Pos)
				ends[op.Name] += op.Size
			}
		}
		for _, l := range b.logs {
			require.EqualValues(t, 2*writebackRange, ends[l.active.path()])
		}
		b.requireAll(b.powerCut())
	})
}

func TestWritebackNeitherDelaysAppendsNorReplacesTheFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBusyStore(t, 2, StoreOptions{})
		blocked := make(chan error)
		b.on(func(op vfs.Op) error {
			if op.Kind == vfs.OpStartWriteback {
				return <-blocked
			}
			if isSegmentFlush(op) {
				return syscall.EIO
			}
			return nil
		})
		for range 20 {
			b.round(30<<10, true)
		}
		require.Equal(t, b.logs[0].Written(), b.logs[0].Durable())
		blocked <- syscall.EIO
		close(blocked)

		require.NoError(t, b.journal.checkpoint())
		_, err := b.logs[0].State()
		require.ErrorIs(t, err, ErrFailed)
		require.Zero(t, b.Stats().JournalCheckpoints)
		b.requireAll(b.powerCut())
	})
}

func TestWrittenBackFramesStillNeedTheirFlush(t *testing.T) {
	for _, journalIsFlushed := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			b := newBusyStore(t, 2, StoreOptions{})
			var calls vfs.Counter
			b.on(calls.Decide)
			durable := []End{b.logs[0].Durable(), b.logs[1].Durable()}
			for calls.N(vfs.OpStartWriteback) == 0 {
				b.round(30<<10, journalIsFlushed)
			}
			if !journalIsFlushed {
				require.Equal(t, durable, []End{b.logs[0].Durable(), b.logs[1].Durable()})
			}

			require.NoError(t, b.journal.checkpoint()) // the segments now have the only copy
			require.EqualValues(t, 1, b.Stats().JournalCheckpoints)
			for seed := range uint64(4) {
				b.requireAll(b.disk.Crash(rand.New(rand.NewPCG(seed, 1))))
			}
		})
	}
}

func TestCompactionWritesBackEachStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBusyStore(t, 1, StoreOptions{})
		l := b.logs[0]
		old := l.active
		require.NoError(t, l.Seal())
		c := compaction{log: l, view: l.view(), list: []input{inputOf(old)}}
		out, err := c.create(c.list[0].start(), *c.list[0].end, c.list...)
		require.NoError(t, err)
		var calls vfs.Counter
		b.on(calls.Decide)
		out.buf = make([]byte, scan.WindowStep)
		require.NoError(t, out.flush())
		require.Equal(t, 1, calls.N(vfs.OpStartWriteback))
		require.NoError(t, out.discard())
	})
}

func isSegmentFlush(op vfs.Op) bool {
	return op.Kind == vfs.OpSync && strings.HasSuffix(op.Name, walSuffix)
}
