package storage

import (
	"errors"
	"path"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// aged opens a log whose time the test moves.
func aged(t *testing.T, m *vfs.Mem, o LogOptions) (l *Log, now, passed *atomic.Int64) {
	t.Helper()
	now, passed = new(atomic.Int64), new(atomic.Int64)
	now.Store(1_800_000_000_000_000_000)
	s, err := tryStore(t, m, StoreOptions{Now: now.Load, Elapsed: passed.Load})
	require.NoError(t, err)
	l, _, err = s.OpenLog(testDir, o)
	require.NoError(t, err)
	return l, now, passed
}

func pass(now, passed *atomic.Int64, d time.Duration) {
	now.Add(int64(d))
	passed.Add(int64(d))
}

func TestRetentionByAgeTakesWholeOldSegmentsAndQuietOnesToo(t *testing.T) {
	m := vfs.NewMem()
	l, now, passed := aged(t, m, LogOptions{SegmentBytes: 64 << 10})
	for i := range 30 {
		appendRun(t, l, runOf(t, 2, 5, 500, uint64(i)))
		pass(now, passed, time.Minute)
	}
	_, before := l.Size()
	n, err := l.Retain(15*time.Minute, 0, ^uint64(0))
	require.NoError(t, err)
	require.Positive(t, n)
	_, after := l.Size()
	require.Equal(t, before-n, after)
	require.Positive(t, l.Start())
	_, err = l.Seek(l.Start() - 1)
	var r *RangeError
	require.ErrorAs(t, err, &r)
	require.Equal(t, l.Start(), r.Start)
	require.Len(t, readAll(t, l, l.Start(), 1<<20), int(l.Written().Offset-l.Start()))

	pass(now, passed, time.Hour) // nobody appends any more
	_, err = l.Retain(15*time.Minute, 0, ^uint64(0))
	require.NoError(t, err)
	require.Equal(t, l.Written().Offset, l.Start(), "a quiet log expires too")
	require.Empty(t, readAll(t, l, l.Start(), 1<<20))
	next := appendRun(t, l, runOf(t, 1, 1, 10, 1))
	require.Equal(t, uint64(300), next, "offsets go on")
	noOrphans(t, m, l, "removed segments are off the disk")
}

func TestRetentionByBytesKeepsTheNewest(t *testing.T) {
	l, _, _ := aged(t, vfs.NewMem(), LogOptions{SegmentBytes: 64 << 10})
	for i := range 60 {
		appendRun(t, l, runOf(t, 2, 5, 500, uint64(i)))
	}
	before, _ := l.Size()
	_, err := l.Retain(0, 150<<10, ^uint64(0))
	require.NoError(t, err)
	size, _ := l.Size()
	require.LessOrEqual(t, size, int64(150<<10))
	require.Equal(t, before-size, l.Dropped())
	require.Greater(t, size, int64(50<<10))
}

func TestClockJumpForwardRemovesNothing(t *testing.T) {
	l, now, passed := aged(t, vfs.NewMem(), LogOptions{SegmentBytes: 64 << 10})
	for i := range 30 {
		appendRun(t, l, runOf(t, 2, 5, 500, uint64(i)))
		pass(now, passed, time.Second)
	}
	now.Add(int64(365 * 24 * time.Hour))
	n, err := l.Retain(time.Hour, 0, ^uint64(0))
	require.NoError(t, err)
	require.Zero(t, n)
	require.True(t, l.store.Stats().ClockAhead)
	now.Add(-int64(365 * 24 * time.Hour)) // set right again
	pass(now, passed, 2*time.Hour)
	n, err = l.Retain(time.Hour, 0, ^uint64(0))
	require.NoError(t, err)
	require.Positive(t, n)
}

func TestClockJumpBackwardKeepsTimesAscending(t *testing.T) {
	l, now, _ := aged(t, vfs.NewMem(), LogOptions{})
	last := l.Newest()
	for i := range 20 {
		now.Add(int64(time.Duration(7-i) * time.Second))
		appendRun(t, l, runOf(t, 1, 1, 10, uint64(i)))
		require.GreaterOrEqual(t, l.Newest(), last)
		last = l.Newest()
	}
}

func TestSeekTimeFindsTheFirstRecordOfThatTime(t *testing.T) {
	l, now, passed := aged(t, vfs.NewMem(), LogOptions{SegmentBytes: 100 << 10})
	type at struct {
		ts  int64
		off uint64
	}
	var all []at
	for i := range 400 {
		if i%3 != 0 { // several appends within one instant
			pass(now, passed, time.Duration(i%5)*time.Millisecond)
		}
		all = append(all, at{now.Load(), appendRun(t, l, runOf(t, 1, 3, 200, uint64(i)))})
	}
	_, segments := l.Size()
	require.Greater(t, segments, 2)
	for _, a := range all {
		for _, ts := range []int64{a.ts - 1, a.ts, a.ts + 1} {
			want := l.Visible().Offset
			for _, b := range all {
				if b.ts >= ts {
					want = b.off
					break
				}
			}
			got, err := l.SeekTime(ts)
			require.NoError(t, err)
			require.Equal(t, want, got)
		}
	}
}

func TestReaderOutlivesTheRemovalOfItsSegment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := vfs.NewMem()
		l, _, _ := aged(t, m, LogOptions{SegmentBytes: 64 << 10})
		for i := range 60 {
			appendRun(t, l, runOf(t, 2, 5, 500, uint64(i)))
		}
		c, err := l.Seek(0)
		require.NoError(t, err)
		s, err := l.Next(&c, protocol.NoStop, 1<<20)
		require.NoError(t, err)
		before := make([]byte, s.Size)
		_, err = s.File().ReadAt(before, s.Pos())
		require.NoError(t, err)
		_, err = l.Retain(0, 70<<10, ^uint64(0))
		require.NoError(t, err)
		after := make([]byte, s.Size)
		_, err = s.File().ReadAt(after, s.Pos())
		require.NoError(t, err, "the file is there as long as it is held")
		require.Equal(t, before, after)
		name := s.files.owner.walName()
		s.Release()
		requireGoes(t, m, testDir+"/"+name, "and goes with its last reader")
		_, err = l.Next(&c, protocol.NoStop, 1<<20)
		var r *RangeError
		require.ErrorAs(t, err, &r, "what was removed is not skipped in silence")
	})
}

func TestCheckpointsAreKeptAndDamagedOnesSkipped(t *testing.T) {
	c := newClock()
	m := vfs.NewMem()
	s, l, _ := testLog(t, m, c, LogOptions{})
	for i := range 5 {
		durably(t, l, 2)
		require.NoError(t, l.SaveCheckpoint(l.Durable().Index, []byte{byte(i)}))
	}
	list, err := checkpointfile.List(l.fs)
	require.NoError(t, err)
	require.Equal(t, []uint64{10, 8}, list)
	index, body, err := l.LoadCheckpoint()
	require.NoError(t, err)
	require.Equal(t, uint64(10), index)
	require.Equal(t, []byte{4}, body)
	flip(t, m, testDir+"/"+checkpointfile.Name(10), 30, 1)
	index, body, err = l.LoadCheckpoint()
	require.NoError(t, err)
	require.Equal(t, uint64(8), index)
	require.Equal(t, []byte{3}, body)
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
}

func TestCheckpointThatIsUnusableIsQuarantinedAndThePreviousOneIsUsed(t *testing.T) {
	for what, spoil := range map[string]func(disk vfs.FS, own, foreign string) error{
		"damaged": func(disk vfs.FS, own, _ string) error {
			flip(t, disk.(*vfs.Mem), own, 50, 1)
			return nil
		},
		"of another log": func(disk vfs.FS, own, foreign string) error {
			return errors.Join(disk.Remove(own), disk.Rename(foreign, own))
		},
		"of another log, beyond the end of this one": func(disk vfs.FS, own, foreign string) error {
			return errors.Join(disk.Remove(own), disk.Rename(foreign, path.Join(path.Dir(own), checkpointfile.Name(1000))))
		},
	} {
		t.Run(what, func(t *testing.T) {
			c, m := newClock(), vfs.NewMem()
			s, l, _ := testLog(t, m, c, LogOptions{})
			other, _, err := s.OpenLog("other", LogOptions{})
			require.NoError(t, err)
			for i, l := range []*Log{l, l, other} {
				durably(t, l, 6)
				require.NoError(t, l.SaveCheckpoint(l.Durable().Index, []byte{byte(i)}))
			}
			own := testDir + "/" + checkpointfile.Name(12)
			require.NoError(t, errors.Join(l.Close(), other.Close(), s.Close()))
			require.NoError(t, spoil(m, own, "other/"+checkpointfile.Name(6)))

			s, l, r := testLog(t, m, c, LogOptions{})
			require.False(t, r.ReadOnly, r.Reason)
			require.Len(t, r.SetAside, 1)
			require.Contains(t, r.SetAside[0], "its state is rebuilt from the remaining data")
			index, body, err := l.LoadCheckpoint()
			require.NoError(t, err)
			require.Equal(t, uint64(6), index)
			require.Equal(t, []byte{0}, body)
			durably(t, l, 1)
			require.NoError(t, l.SaveCheckpoint(l.Durable().Index, []byte("next")))
			list, err := checkpointfile.List(l.fs)
			require.NoError(t, err)
			require.Equal(t, []uint64{13, 6}, list, "two that can be used")
			require.NoError(t, errors.Join(l.Close(), s.Close()))
		})
	}
}

func TestReplayFindsControlRecordsWithoutReadingMessages(t *testing.T) {
	c := newClock()
	_, l, _ := testLog(t, vfs.NewMem(), c, LogOptions{SegmentBytes: 100 << 10})
	want := map[uint64]bool{}
	for i := range 200 {
		appendRun(t, l, runOf(t, 1, 5, 400, uint64(i)))
		if i%40 == 7 {
			index, err := appendControl(l, protocol.AppendControl(nil, protocol.ControlOffset, nil,
				protocol.AppendGroupOffsets(nil, []protocol.GroupOffset{{Group: "g", Offset: uint64(i)}})), false)
			require.NoError(t, err)
			want[index] = true
		}
	}
	end := l.Written()
	require.Equal(t, uint64(1000), end.Offset, "control records take no offset")
	for from := uint64(0); from <= end.Index; from += 9 {
		got := map[uint64]bool{}
		require.NoError(t, l.Replay(from, func(f protocol.Frame) error {
			require.Equal(t, protocol.ControlOffset, f.Opcode())
			got[f.Index()] = true
			return nil
		}))
		for index := range want {
			require.Equal(t, index > from, got[index], "index %d from %d", index, from)
		}
		require.LessOrEqual(t, len(got), len(want))
	}
}

func TestFullDiskRefusesMessagesAndKeepsRoomForControlRecords(t *testing.T) {
	m := vfs.NewMem()
	c := newClock()
	s, l, _ := testLog(t, m, c, LogOptions{})
	appendRun(t, l, runOf(t, 1, 1, 10, 1))
	m.SetSpace(1<<20, 1<<30)
	s.checkSpace()
	_, err := l.Append([]Entry{{Run: runOf(t, 1, 1, 10, 1)}}, false)
	require.ErrorIs(t, err, ErrNoSpace)
	_, err = appendControl(l, protocol.AppendControl(nil, protocol.ControlNoop, nil, nil), false)
	require.NoError(t, err)
	m.SetSpace(1<<30, 1<<30)
	s.checkSpace()
	appendRun(t, l, runOf(t, 1, 1, 10, 1))
	require.Len(t, readAll(t, l, 0, 1<<20), 2)
}

func TestRetentionOverdueMatchesRetainWithoutAPin(t *testing.T) {
	l, now, passed := aged(t, vfs.NewMem(), LogOptions{SegmentBytes: 64 << 10})
	for i := range 40 {
		appendRun(t, l, runOf(t, 2, 5, 500, uint64(i)))
		pass(now, passed, time.Minute)
	}
	for _, rule := range []struct {
		age   time.Duration
		bytes int64
	}{{0, 0}, {time.Hour, 0}, {35 * time.Minute, 0}, {0, 150 << 10}, {20 * time.Minute, 100 << 10}, {time.Second, 0}} {
		_, err := l.Retain(rule.age, rule.bytes, 0) // seals what is old
		require.NoError(t, err)
		before, _ := l.Size()
		end, size := l.Overdue(rule.age, rule.bytes)
		if size > 0 {
			n, err := l.Retain(rule.age, rule.bytes, end.Index) // the last of them stays, and those behind it
			require.NoError(t, err)
			left, rest := l.Overdue(rule.age, rule.bytes)
			require.Equal(t, end, left)
			require.Equal(t, n > 0, rest < size)
		}
		_, err = l.Retain(rule.age, rule.bytes, ^uint64(0))
		require.NoError(t, err)
		after, _ := l.Size()
		require.Equal(t, size, before-after, rule)
		require.Equal(t, end.Offset, max(end.Offset, l.Start()))
		_, size = l.Overdue(rule.age, rule.bytes)
		require.Zero(t, size)
	}
	now.Add(int64(365 * 24 * time.Hour))
	_, size := l.Overdue(time.Minute, 0)
	require.Zero(t, size, "the clock is ahead")
}

func TestSegmentAgeSealsNoSegmentOfControlRecordsInAnIdleLog(t *testing.T) {
	c := newClock()
	_, l, _ := testLog(t, vfs.NewMem(), c, LogOptions{SegmentAge: time.Second})
	_, err := appendControl(l, protocol.AppendControl(nil, protocol.ControlNoop, nil, nil), true)
	require.NoError(t, err)
	c.ns.Add(int64(time.Minute))
	_, err = l.Retain(0, 0, 0)
	require.NoError(t, err)
	_, segments := l.Size()
	require.Equal(t, 1, segments)
}
