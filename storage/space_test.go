package storage

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestFullDiskIsNotAssumedIfTheSizeIsUnknown(t *testing.T) {
	m := vfs.NewMem()
	m.SetSpace(0, 0)
	s, l, _ := testLog(t, m, newClock(), LogOptions{SegmentBytes: 12 << 10})
	require.False(t, s.Stats().Full)
	for range 40 {
		dated(t, l, 0, "key", make([]byte, 700))
	}
	r, err := l.Compact(t.Context(), CompactOptions{})
	require.NoError(t, err)
	require.Positive(t, r.Rewritten)
	require.Equal(t, int64(assumedSpare), s.spare())

	m.SetSpace(0, 1<<30)
	s.checkSpace()
	_, err = l.Append([]Entry{{Run: runOf(t, 1, 1, 10, 1)}}, false)
	require.ErrorIs(t, err, ErrNoSpace, "no free block on a disk with a size")
}

func TestANearlyFullDiskIsAskedBeforeEachAppend(t *testing.T) {
	m := vfs.NewMem()
	m.SetSpace(20<<20, 1<<30)
	_, l, _ := testLog(t, m, newClock(), LogOptions{})
	m.SetSpace(15<<20, 1<<30)
	_, err := l.Append([]Entry{{Run: runOf(t, 1, 1, 10, 1)}}, false)
	require.ErrorIs(t, err, ErrNoSpace)
}

func TestClaimsTogetherLeaveHalfOfTheReserve(t *testing.T) {
	m := vfs.NewMem()
	m.SetSpace(15<<20, 1<<30)
	s := openStore(t, m, newClock())
	release, err := s.ClaimReserve(4 << 20)
	require.NoError(t, err)
	_, err = s.ClaimReserve(4 << 20)
	require.ErrorIs(t, err, ErrNoSpace)
	release()
	_, err = s.ClaimReserve(7 << 20)
	require.NoError(t, err)
}

func TestAFullFollowerTreatsResultsAndLargeTransactionsAsMessages(t *testing.T) {
	m := vfs.NewMem()
	m.SetSpace(4<<20, 1<<30)
	r := openTestReplica(t, m, 0)
	r.SetNeeded(true)
	admits := func(op protocol.ControlOpcode, size int) bool {
		return r.admits(protocol.AppendControl(nil, op, nil, make([]byte, size)), 0)
	}
	require.False(t, admits(protocol.ControlResult, 2000))
	require.False(t, admits(protocol.ControlTxn, 20_000))
	require.True(t, admits(protocol.ControlTxn, 2000))
	require.True(t, admits(protocol.ControlSettle, 20_000))
	end := txn.Record{Opcode: protocol.ControlTxnID, Outputs: make([]txn.Output, 4096)}
	require.True(t, r.admits(end.Frame(), 0))
}

func TestOnlyLogsWithQueuesRaiseTheDefaultReserveAndGetSmallSegments(t *testing.T) {
	for name, c := range map[string]struct {
		reserve  int64
		queues   bool
		free     uint64
		grows    bool
		segments int
	}{
		"queues":          {queues: true, free: 32 << 20, grows: true, segments: 3},
		"a large disk":    {queues: true, free: 1 << 30, grows: true, segments: 1},
		"no queues":       {free: 32 << 20, segments: 1},
		"a fixed reserve": {reserve: defaultReserve, queues: true, free: 32 << 20, segments: 1},
	} {
		t.Run(name, func(t *testing.T) {
			m := vfs.NewMem()
			m.SetSpace(c.free, 1<<30)
			s, err := OpenStore(m, StoreOptions{Now: func() int64 { return 1 }, Reserve: c.reserve, WriteBehindInterval: time.Hour, ParallelSyncs: -1})
			require.NoError(t, err)
			l, _, err := s.OpenLog("l", LogOptions{HasQueues: func() bool { return c.queues }})
			require.NoError(t, err)
			for range 6 {
				appendRun(t, l, runOf(t, 1, 1, 200<<10, 1))
			}
			_, segments := l.Size()
			require.Equal(t, c.segments, segments)

			l.countAppend(1 << 30)
			m.SetSpace(60<<20, 1<<30)
			s.checkSpace()
			require.Equal(t, c.grows, s.Full())
			release, err := s.ClaimReserve(50 << 20)
			require.NoError(t, err)
			release()
			s.measureQueues()
			s.checkSpace()
			require.False(t, s.Full())
			require.NoError(t, l.Close())
			require.NoError(t, s.Close())
		})
	}
}
