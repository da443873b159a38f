package latest

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// frameOf builds a frame at that offset and index. A record is "key=value", "key" for a tombstone, or
// "=value" without a key.
func frameOf(t testing.TB, offset, index uint64, p protocol.Prelude, records ...string) protocol.Frame {
	t.Helper()
	b := protocol.Batch{Prelude: p}
	for _, r := range records {
		var key, value []byte
		for i := range r {
			if r[i] == '=' {
				key, value = []byte(r[:i]), []byte(r[i+1:])
				if i == 0 {
					key = nil
				}
			}
		}
		if value == nil {
			key = []byte(r)
		}
		require.NoError(t, b.Add(key, value, nil))
	}
	f := append(protocol.Frame(nil), b.Seal()...)
	new(protocol.Stamp{Offset: offset, Index: index, Term: 1}).Apply(f)
	return f
}

// left is what a judge leaves of frames that it learned before.
func left(t testing.TB, j *Judge, frames []protocol.Frame) (list []string) {
	t.Helper()
	for _, f := range frames {
		before := j.Tally
		switch j.Look(f) {
		case Gone:
			continue
		case Thin:
			out, err := j.AppendThin(nil, f, before)
			require.NoError(t, err)
			f = out
		}
		text := fmt.Sprintf("#%d", f.Index())
		for it := protocol.Records(f); it.Next(); {
			text += fmt.Sprintf(" %d:%s=%s", it.Record.Offset, it.Record.Key, it.Record.Value)
		}
		list = append(list, text)
	}
	return list
}

func TestJudgeKeepsTheLatestRecordOfEachKey(t *testing.T) {
	none := protocol.Prelude{}
	frames := []protocol.Frame{
		frameOf(t, 0, 1, none, "a=1", "b=1", "=x", "a=2"),
		frameOf(t, 4, 2, none, "b=2"),
		frameOf(t, 5, 3, protocol.Prelude{Codec: 1}, "b=3"),
		frameOf(t, 6, 4, protocol.Prelude{Flags: protocol.FlagTicket, Ticket: 1}, "b=4"),
		frameOf(t, 7, 5, none, "d", "b=5"),
		frameOf(t, 9, 6, none, "b=6", "d"),
	}
	for _, c := range []struct {
		what string
		r    Range
		over bool
		want []string
	}{
		{"all", Range{End: 11, Index: 6}, true, []string{"#1 2:=x 3:a=2", "#3", "#4", "#6 9:b=6 10:d="}},
		{"a shorter range", Range{End: 7, Index: 4}, false, []string{"#1 2:=x 3:a=2", "#3", "#4 6:b=4", "#5 7:d= 8:b=5", "#6 9:b=6 10:d="}},
		{"a window behind", Range{Clean: 4, End: 11, Index: 6}, false, []string{"#1 0:a=1 2:=x 3:a=2", "#3", "#4", "#6 9:b=6 10:d="}},
	} {
		j, err := NewJudge(nil)
		require.NoError(t, err)
		j.Begin(c.r, 1<<20)
		for _, f := range frames {
			require.True(t, j.Learn(f))
		}
		j.Segment(6, c.over)
		require.Equal(t, c.want, left(t, j, frames), c.what)
		require.True(t, j.Blind, "the codec")
	}
}

func TestJudgeRemovesATombstoneOnlyWhenCleanAndExpired(t *testing.T) {
	frames := []protocol.Frame{frameOf(t, 0, 1, protocol.Prelude{}, "a", "=x"), frameOf(t, 2, 2, protocol.Prelude{}, "b", "=y"), frameOf(t, 4, 3, protocol.Prelude{}, "=z", "c")}
	for _, over := range []bool{false, true} {
		j, err := NewJudge(nil)
		require.NoError(t, err)
		j.Begin(Range{Clean: 2, End: 6, Index: 3}, 1<<20)
		for _, f := range frames {
			require.True(t, j.Learn(f))
		}
		j.Segment(3, over)
		got := left(t, j, frames)
		if over {
			require.Equal(t, []string{"#1 1:=x", "#2 2:b= 3:=y", "#3 4:=z 5:c="}, got, "b is not clean, c is the last record")
			require.Equal(t, Tally{Records: 1, Tombstones: 1, Waiting: 1}, j.Tally)
		} else {
			require.Equal(t, "#1 0:a= 1:=x", got[0])
			require.Equal(t, Tally{Waiting: 2}, j.Tally)
		}
	}
}

func TestWindowEndsBeforeTheKeyThatDoesNotFit(t *testing.T) {
	j, err := NewJudge(nil)
	require.NoError(t, err)
	j.Begin(Range{End: 1000, Index: 1000}, 0)
	n := uint64(0)
	for ; n < 1000; n++ {
		require.True(t, j.Learn(frameOf(t, n, n+1, protocol.Prelude{}, "again=")))
		if !j.Learn(frameOf(t, n, n+1, protocol.Prelude{}, fmt.Sprint(n, "="))) {
			break
		}
	}
	require.Equal(t, n, j.To())
	require.Equal(t, int(n)+1, j.Keys())
	require.Greater(t, n, uint64(40))
}

func TestWindowEndsBeforeAnOffsetThatLiesTooFarAhead(t *testing.T) {
	j, err := NewJudge(nil)
	require.NoError(t, err)
	far := uint64(1) << 40
	frames := []protocol.Frame{frameOf(t, 7, 1, protocol.Prelude{}, "a=1", "a=2"), frameOf(t, far, 2, protocol.Prelude{}, "a=3", "b=1", "=x")}
	j.Begin(Range{End: far + 3, Index: 2}, 1<<20)
	require.True(t, j.Learn(frames[0]))
	require.False(t, j.Learn(frames[1]))
	require.Equal(t, far, j.To())
	j.Segment(2, false)
	require.Equal(t, []string{"#1 8:a=2"}, left(t, j, frames[:1]))
	j.Begin(Range{Clean: far, End: far + 3, Index: 2}, 1<<20)
	require.True(t, j.Learn(frames[1]), "the next window begins with it, wherever it lies")
	j.Segment(2, false)
	require.Equal(t, []string{fmt.Sprintf("#2 %d:a=3 %d:b=1 %d:=x", far, far+1, far+2)}, left(t, j, frames))
}

func TestKeyTableFindsEveryKeyWhileItGrows(t *testing.T) {
	h, err := newKeyHash()
	require.NoError(t, err)
	var k keyTable
	k.reset(8 << 20)
	key := func(i int) keySum { return h.sum(fmt.Appendf(nil, "%0*d", i%60, i)) }
	n := 0
	for ; k.put(key(n), uint64(n)); n++ {
	}
	require.Greater(t, n, 100_000)
	require.LessOrEqual(t, len(k.slots)*keySlotBytes*3/2, 8<<20)
	for i := range n {
		require.False(t, k.superseded(key(i), uint64(i)))
		if i > 0 {
			require.True(t, k.superseded(key(i), uint64(i-1)))
		}
	}
	require.Equal(t, n, k.used)
}

func TestFingerprintsTellKeysApart(t *testing.T) {
	h, err := newKeyHash()
	require.NoError(t, err)
	seen := map[keySum]string{}
	buf := make([]byte, 70)
	for n := range buf {
		for at := range n + 1 {
			clear(buf)
			if at < n {
				buf[at] = 1
			}
			s := h.sum(buf[:n])
			require.Equal(t, s, h.sum(buf[:n]))
			require.Empty(t, seen[s])
			seen[s] = fmt.Sprint(n, at)
		}
	}
	other, err := newKeyHash()
	require.NoError(t, err)
	require.NotEqual(t, h.sum([]byte("key")), other.sum([]byte("key")), "nobody can choose keys that collide")
	require.Zero(t, testing.AllocsPerRun(100, func() { h.sum(buf) }))
}

func TestJudgeRemovesControlRecordsWhenSpentAndExpired(t *testing.T) {
	control := func(op protocol.ControlOpcode, offset, index uint64) protocol.Frame {
		f := protocol.Frame(protocol.AppendControl(nil, op, nil, []byte("body")))
		stamp := protocol.Stamp{Timestamp: 7, Offset: offset, Index: index, Term: 3}
		stamp.Apply(f)
		return f
	}
	fired := protocol.Prelude{Flags: protocol.FlagTicket, Ticket: 1}
	frames := []protocol.Frame{control(protocol.ControlSettle, 0, 1), control(protocol.ControlSubscr, 0, 2), frameOf(t, 0, 3, fired, "a=1"),
		frameOf(t, 1, 4, protocol.Prelude{}, "a=2"), frameOf(t, 2, 5, protocol.Prelude{}, "b=1"), control(protocol.ControlSettle, 3, 6)}
	for _, over := range []bool{false, true} {
		for _, ticket := range []bool{false, true} {
			j, err := NewJudge(func(f protocol.Frame) bool {
				return f.Opcode() == protocol.ControlSettle || ticket && f.Opcode() == protocol.ControlNone
			})
			require.NoError(t, err)
			j.Begin(Range{End: 3, Index: 6}, 1<<20)
			for _, f := range frames {
				require.True(t, j.Learn(f))
			}
			j.Segment(6, over)
			var got []Verdict
			for _, f := range frames {
				got = append(got, j.Look(f))
			}
			want := []Verdict{Whole, Whole, Thin, Whole, Whole, Whole}
			tally := Tally{Records: 1, Waiting: 2}
			if over {
				want[0], want[5] = Gone, Thin
				tally = Tally{Records: 1, Controls: 2}
			}
			switch {
			case over && ticket:
				want[2], tally.Frames = Gone, 1
			case ticket:
				tally.Waiting++
			}
			want[3] = Whole
			require.Equal(t, want, got)
			require.Equal(t, tally, j.Tally)
		}
	}
	j, err := NewJudge(nil)
	require.NoError(t, err)
	place, err := j.AppendThin([]byte("x"), frames[5], Tally{})
	require.NoError(t, err)
	f := protocol.Frame(place[1:])
	n, err := protocol.CheckStored(f, protocol.MaxDataFrame)
	require.NoError(t, err)
	require.Equal(t, len(f), n)
	require.Equal(t, protocol.ControlNoop, f.Opcode())
	require.Equal(t, []uint64{3, 6, 3, 7}, []uint64{f.Header().Offset(), f.Index(), uint64(f.Term()), f.Header().Timestamp()})
	j.Begin(Range{End: 3, Index: 6}, 1<<20)
	j.Segment(6, true)
	require.Equal(t, Whole, j.Look(f), "a place stays as it is")
}

func TestJudgeRemovesTheCopyOfADeletedKeyButNotAKeysOnlyRecord(t *testing.T) {
	var none, copied protocol.Prelude
	copied.RedriveTo(1)
	copied.HideFromReaders()
	frames := []protocol.Frame{
		frameOf(t, 0, 1, none, "deleted"),
		frameOf(t, 1, 2, copied, "deleted=old", "only=value"),
		frameOf(t, 3, 3, none, "=end"),
	}
	for clean, first := range map[uint64][]string{0: {"#1 0:deleted="}, 3: nil} {
		j, err := NewJudge(nil)
		require.NoError(t, err)
		j.Begin(Range{Clean: clean, End: 4, Index: 3}, 1<<20)
		for _, f := range frames {
			require.True(t, j.Learn(f))
		}
		j.Segment(3, true)
		require.Equal(t, append(first, "#2 2:only=value", "#3 3:=end"), left(t, j, frames))
	}
}
