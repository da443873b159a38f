package storage

import (
	"math"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// A former leader truncates its log while its committed frames are scrubbed, compared or applied.

const committedFrames = 3

// withUncommittedTail runs a test with a tail in the segment of the committed frames, and with one that has sealed it.
func withUncommittedTail(t *testing.T, test func(t *testing.T, b *busyStore, r *testReplica)) {
	for name, frames := range map[string]int{"one segment": 10, "several segments": 600} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newBusyStore(t, 2, StoreOptions{})
				replica, _, err := b.OpenReplica("p", LogOptions{SegmentBytes: 64 << 10}, func() {})
				require.NoError(t, err)
				r := &testReplica{replica, t, b.disk}
				r.lead(1, frames)
				synctest.Wait()
				b.drainBuffers()
				r.SetCommitted(committedFrames)
				test(t, b, r)
				require.EqualValues(t, committedFrames, r.log.Written().Index)
				require.Zero(t, r.log.Damaged())
			})
		})
	}
}

// committedReads are the ways to read the committed frames. Each returns the last index that it saw.
var committedReads = map[string]func(r *testReplica) (last uint64, err error){
	"Read": func(r *testReplica) (last uint64, err error) {
		frames := r.log.FrameReader()
		defer frames.Close()
		for err == nil && last < committedFrames {
			last++
			_, err = frames.Read(last)
		}
		return last, err
	},
	"Walk": func(r *testReplica) (last uint64, err error) {
		_, _, err = r.Walk(1, committedFrames, func(f protocol.Frame) bool {
			last++
			return f.Index() == last
		})
		return last, err
	},
}

func TestCommittedFramesAreReadableDuringATruncation(t *testing.T) {
	for _, read := range committedReads {
		withUncommittedTail(t, func(t *testing.T, b *busyStore, r *testReplica) {
			reads := 0
			b.on(func(op vfs.Op) error {
				if strings.HasPrefix(path.Base(op.Name), manifestName) {
					reads++
					last, err := read(r)
					require.NoError(t, err)
					require.EqualValues(t, committedFrames, last)
				}
				return nil
			})
			defer b.on(func(vfs.Op) error { return nil })
			require.NoError(t, r.log.TruncateFrom(committedFrames+1))
			require.Positive(t, reads)
		})
	}
}

func TestTruncationDuringAReadIsNoDamage(t *testing.T) {
	for _, read := range committedReads {
		withUncommittedTail(t, func(t *testing.T, b *busyStore, r *testReplica) {
			_, err := read(r) // opens the segment
			require.NoError(t, err)
			var truncated atomic.Bool
			b.on(func(op vfs.Op) error {
				if op.Kind == vfs.OpRead && !truncated.Swap(true) {
					return r.log.TruncateFrom(committedFrames + 1)
				}
				return nil
			})
			last, err := read(r)
			require.NoError(t, err)
			require.EqualValues(t, committedFrames, last)
		})
	}
}

// readToEnd returns the offset at which a cursor finds nothing more.
func (r *testReplica) readToEnd(c Cursor) uint64 {
	for {
		section, err := r.log.Next(&c, protocol.NoStop, 1<<20)
		require.NoError(r.t, err)
		if section.Size == 0 {
			return c.Offset
		}
		section.Release()
	}
}

func TestCursorGetsExactlyTheCommittedFramesAcrossATruncation(t *testing.T) {
	withUncommittedTail(t, func(t *testing.T, b *busyStore, r *testReplica) {
		c, err := r.log.Seek(0)
		require.NoError(t, err)
		committed := r.log.Visible().Offset
		b.on(func(op vfs.Op) error {
			if op.Kind == vfs.OpRemove && path.Ext(op.Name) == walSuffix {
				assert.Equal(t, committed, r.readToEnd(c))
			}
			return nil
		})
		defer b.on(func(vfs.Op) error { return nil })
		require.NoError(t, r.log.TruncateFrom(committedFrames+1))
		require.Equal(t, committed, r.readToEnd(c))
	})
}

func TestCursorsContinueInASegmentThatTheLeaderHasNotSealed(t *testing.T) {
	leader, follower := openTestReplica(t, vfs.NewMem(), 1<<20), openTestReplica(t, vfs.NewMem(), 1<<20)
	replicate := func() {
		leader.lead(1, 2)
		follower.follow(leader)
		follower.SetCommitted(math.MaxUint64)
	}
	replicate()
	inSealed, err := follower.log.Seek(follower.log.Visible().Offset)
	require.NoError(t, err)
	follower.log.mu.Lock()
	require.NoError(t, follower.log.roll())
	follower.log.mu.Unlock()
	inEmpty := Cursor{Offset: inSealed.Offset, seg: follower.log.writtenMark().seg}

	replicate()
	for _, c := range []Cursor{inSealed, inEmpty} {
		assert.Equal(t, leader.log.Written().Offset, follower.readToEnd(c))
	}
}

func TestReplayThatATruncationOvertakesFails(t *testing.T) {
	withUncommittedTail(t, func(t *testing.T, _ *busyStore, r *testReplica) {
		_, err := appendControl(r.log, protocol.AppendControl(nil, protocol.ControlNoop, nil, nil), false)
		require.NoError(t, err)
		err = r.log.Replay(0, func(protocol.Frame) error { return r.log.TruncateFrom(committedFrames + 1) })
		require.ErrorIs(t, err, errTruncated)
	})
}

func TestReplayOfTheHistoryThatATruncationOvertakesFails(t *testing.T) {
	withUncommittedTail(t, func(t *testing.T, _ *busyStore, r *testReplica) {
		_, err := appendControl(r.log, protocol.AppendControl(nil, protocol.ControlNoop, nil, nil), false)
		require.NoError(t, err)
		truncate := func(protocol.Frame) error { return r.log.TruncateFrom(committedFrames + 1) }
		require.ErrorIs(t, r.log.History().Replay(false, truncate, func() {}), errTruncated)
	})
}

func TestReadersSeeTheOldLogUntilASnapshotIsComplete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBusyStore(t, 2, StoreOptions{})
		replica, _, err := b.OpenReplica("p", LogOptions{}, func() {})
		require.NoError(t, err)
		leader, follower := openTestReplica(t, vfs.NewMem(), 1500), &testReplica{replica, t, b.disk}
		leader.lead(1, 1)
		follower.follow(leader)
		follower.SetCommitted(1)
		leader.lead(1, 25)
		leader.SetCommitted(math.MaxUint64)
		_, err = leader.log.Retain(0, 1, 30)
		require.NoError(t, err)
		_, err = follower.Stage(leader.Serve)
		require.NoError(t, err)

		reads := 0
		b.on(func(op vfs.Op) error {
			if strings.HasPrefix(path.Base(op.Name), manifestName) {
				reads++
				frames := follower.log.FrameReader()
				defer frames.Close()
				_, err := frames.Offset(0)
				assert.NoError(t, err)
				assert.EqualValues(t, 1, follower.Start())
				assert.EqualValues(t, 1, follower.log.Written().Index)
			}
			return nil
		})
		defer b.on(func(vfs.Op) error { return nil })
		require.NoError(t, follower.Restore())
		require.Equal(t, follower.Committed(), follower.log.LastBegin(), "a cursor that continues could meet a transaction")
		require.Positive(t, reads)
		_, err = follower.log.Seek(0)
		require.ErrorAs(t, err, new(*RangeError))
	})
}

func TestCursorBeforeTheFirstSegmentGetsItsControlRecords(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	c, err := l.Seek(0)
	require.NoError(t, err)
	for range 2 { // the log was empty; then retention has removed all that the cursor has read
		_, err = appendControl(l, protocol.AppendControl(nil, protocol.ControlOffset, []byte("group"), nil), false)
		require.NoError(t, err)
		putKey(t, l, "a", nil)
		section, err := l.Next(&c, protocol.NoStop, 1<<20)
		require.NoError(t, err)
		require.Len(t, framesOf(t, section), 2)
		require.NoError(t, l.Seal())
		_, err = l.Retain(0, 1, math.MaxUint64)
		require.NoError(t, err)
	}
}

func TestCursorOfAStandaloneLogDoesNotContinueInReplacedFrames(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	putSealed(t, l, "a", "b", "c")
	c, err := l.Seek(2)
	require.NoError(t, err)
	require.NoError(t, l.TruncateFrom(2))
	putSealed(t, l, "x", "y", "z")
	_, err = l.Next(&c, protocol.NoStop, 1<<20)
	require.ErrorAs(t, err, new(*RangeError))
}

func TestCursorOfAStandaloneLogSurvivesATruncationElsewhere(t *testing.T) {
	_, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	putSealed(t, l, "a", "a", "b")
	c, err := l.Seek(0)
	require.NoError(t, err)
	require.NoError(t, l.TruncateFrom(3))
	require.Positive(t, compact(t, l, CompactOptions{}).Rewritten)
	section, err := l.Next(&c, protocol.NoStop, 1<<20)
	require.NoError(t, err)
	require.NotEmpty(t, framesOf(t, section))
}
