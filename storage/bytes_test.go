package storage

import (
	"context"
	"fmt"
	"maps"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// span is where a frame of one record lies.
type span struct {
	back   int // segments behind its own
	offset uint64
	pos    int64
	end    int64
}

// threeSegments makes a durable log of three segments with a few frames each, so small that every
// byte of it can be tried.
func threeSegments(t testing.TB, c *clock) (m *vfs.Mem, want map[uint64]string, frames []span) {
	t.Helper()
	m = vfs.NewMem()
	s, l, _ := testLog(t, m, c, LogOptions{Durable: true})
	for back := 2; back >= 0; back-- {
		for range 4 {
			from := l.writtenMark().pos
			o := appendRun(t, l, runOf(t, 1, 1, 30, uint64(len(frames))))
			frames = append(frames, span{back, o, from, l.writtenMark().pos})
		}
		require.NoError(t, l.Sync(context.Background()))
		if back > 0 {
			require.NoError(t, l.Seal())
		}
	}
	_, segments := l.Size()
	require.Equal(t, 3, segments)
	want = readAll(t, l, 0, 1<<20)
	require.Len(t, want, 12)
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
	return m, want, frames
}

// onlyMissing requires that a log gives all of want but one message, tells of that, takes another message,
// and does so again after it was killed.
func onlyMissing(t testing.TB, img *vfs.Mem, c *clock, want map[uint64]string, lost uint64, note string) {
	t.Helper()
	want = maps.Clone(want)
	delete(want, lost)
	for range 2 {
		s, l, rep := testLog(t, img, c, LogOptions{Durable: true})
		require.False(t, rep.ReadOnly, "%s: %s", note, rep.Reason)
		got, damage := aroundBy(t, l, 0, 64<<10)
		require.Equal(t, want, got, note)
		require.Equal(t, [][2]uint64{{lost, lost + 1}}, damage, note)
		o := appendRun(t, l, runOf(t, 1, 1, 10, 99))
		require.Equal(t, uint64(len(want)+1), o, note)
		require.NoError(t, l.Sync(context.Background()))
		want[o] = "99/0/0\x00\x00\x00\x00"
		img = kill(t, img)
		stop(s)
	}
}

// TestDamageOfAnyByteAffectsOnlyItsFrame flips a bit of each byte of a log, one after the other.
func TestDamageOfAnyByteAffectsOnlyItsFrame(t *testing.T) {
	soak.Exhaustive(t)
	c := newClock()
	m, want, frames := threeSegments(t, c)
	for _, f := range frames {
		for pos := f.pos; pos < f.end; pos++ {
			img := kill(t, m)
			flip(t, img, walOf(t, img, f.back), pos, uint(pos%8))
			onlyMissing(t, img, c, want, f.offset, fmt.Sprintf("segment %d, byte %d", 2-f.back, pos))
		}
	}
}

// TestTornTailInTheLastFrameLosesOnlyThatFrame cuts a segment that was sealed, or leaves it
// with zeros from there on. What follows it is served, and never taken for its end.
func TestTornTailInTheLastFrameLosesOnlyThatFrame(t *testing.T) {
	soak.Exhaustive(t)
	c := newClock()
	m, want, frames := threeSegments(t, c)
	last := frames[7]
	require.Equal(t, 1, last.back)
	for pos := last.pos; pos < last.end; pos += int64(soak.Step(3)) {
		for _, zeros := range []int64{0, last.end - pos, 1 << 20} {
			img := kill(t, m)
			edit(t, img, walOf(t, img, last.back), func(f vfs.File) {
				require.NoError(t, f.Truncate(pos))
				require.NoError(t, f.Truncate(pos+zeros))
			})
			onlyMissing(t, img, c, want, last.offset, fmt.Sprintf("cut at %d, %d zeros", pos, zeros))
		}
	}
}

// TestTornTailLeavesEveryOtherOffsetSeekable cuts a log in half below an index that knows all of it, and
// appends: what the index said of the other half leads nobody astray.
func TestTornTailLeavesEveryOtherOffsetSeekable(t *testing.T) {
	const message = index.BlockBytes / 4 // so that the index has entries in both halves
	c := newClock()
	m := vfs.NewMem()
	_, l, _ := testLog(t, m, c, LogOptions{})
	for i := range 64 {
		appendRun(t, l, runOf(t, 1, 1, message, uint64(i)))
	}
	img := kill(t, m)
	edit(t, img, walOf(t, img, 0), func(f vfs.File) { require.NoError(t, f.Truncate(l.writtenMark().pos/2)) })
	_, l, rep := testLog(t, img, c, LogOptions{})
	require.False(t, rep.ReadOnly, rep.Reason)
	require.Equal(t, uint64(32), l.Written().Offset)
	for i := range 40 {
		require.EqualValues(t, 32+i, appendRun(t, l, runOf(t, 1, 1, message*3/4, uint64(132+i))))
	}
	for o := range uint64(72) {
		seed := o
		if o >= 32 {
			seed += 100
		}
		require.Contains(t, readAll(t, l, o, 1<<20)[o], fmt.Sprintf("%d/0/0\x00", seed), "offset %d", o)
	}
	require.Zero(t, l.Damaged(), "nobody met a place that is none")
}
