package storage

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// TestDamageToAHeaderOfAnOpenLogIsReportedToReaders damages headers of frames below an open log: a reader that has to
// look at them is told CORRUPT with the range, every other record is served, to a reader of few bytes at a
// time as to one of many, and a start finds no other damage than that.
func TestDamageToAHeaderOfAnOpenLogIsReportedToReaders(t *testing.T) {
	const sealed, active = "sealed", "active"
	for _, where := range []string{sealed, active} {
		for _, field := range []int64{0, 1, 20, 22} { // magic, flags, lengths
			for _, places := range [][]uint64{{50}, {0}, {7, 8, 90}} {
				t.Run(fmt.Sprint(where, field, places), func(t *testing.T) {
					c := newClock()
					m := vfs.NewMem()
					_, l, _ := testLog(t, m, c, LogOptions{Durable: true, SegmentBytes: 64 << 10})
					durably(t, l, 150)
					want := readAll(t, l, 0, 1<<20)
					back := 0
					if where == sealed {
						for appendRun(t, l, runOf(t, 1, 1, 30<<10, 0)); len(l.segments()) < 2; {
							appendRun(t, l, runOf(t, 1, 1, 30<<10, 0))
						}
						require.NoError(t, l.Sync(t.Context()))
						want = readAll(t, l, 0, 1<<20)
						back = len(l.segments()) - 1
					}
					var at []int64
					for _, p := range places {
						at = append(at, placeOfFrame(t, l, p))
						delete(want, p)
					}
					for _, pos := range at {
						flip(t, m, walOf(t, m, back), pos+field, 6)
					}
					got, told := aroundBy(t, l, 0, 1) // frame by frame
					require.Equal(t, want, got)
					require.NotEmpty(t, told)
					for _, from := range slices.Sorted(maps.Keys(want)) {
						cur, err := l.Seek(from)
						require.NoError(t, err)
						require.LessOrEqual(t, cur.Offset, from)
					}
					got, told = aroundBy(t, l, 0, 64<<10)
					require.Equal(t, want, got, "what is known is cut out of large sections")
					require.NotEmpty(t, told)
					_, err := l.SeekTime(c.now())
					require.NoError(t, err)

					_, l2, rep := testLog(t, m.CrashClean(), c, LogOptions{Durable: true, SegmentBytes: 64 << 10})
					require.False(t, rep.ReadOnly, rep.Reason)
					got, _ = aroundBy(t, l2, 0, 1)
					require.Equal(t, want, got, rep.String())
				})
			}
		}
	}
}

// soundBehind returns how far behind the start of b, where a damaged frame is, a sound one begins, and its offset.
func soundBehind(b []byte) (n int, base uint64) {
	n, err := protocol.SizeStored(b, protocol.MaxDataFrame)
	if err != nil || n == 0 || n >= len(b) {
		return 0, 0
	}
	if _, err := protocol.CheckStored(b[n:], protocol.MaxDataFrame); err != nil {
		return 0, 0
	}
	base, _ = protocol.Frame(b[n:]).Span()
	return n, base
}

// aroundBy reads as a client does, with sections of at most limit bytes: bytes that are no good frame end the
// connection, and it goes on behind the next offset.
func aroundBy(t testing.TB, l *Log, from uint64, limit int64) (got map[uint64]string, damage [][2]uint64) {
	t.Helper()
	got, next := map[uint64]string{}, from
	c, err := l.Seek(from)
	require.NoError(t, err)
	for range 10_000 {
		s, err := l.Next(&c, protocol.NoStop, limit)
		if bad, ok := err.(*CorruptError); ok {
			require.Greater(t, bad.To, bad.From)
			require.GreaterOrEqual(t, bad.From, c.Offset, "what lies in front of damage is served first")
			damage = append(damage, [2]uint64{bad.From, bad.To})
			next = max(next, bad.To)
			c, err = l.Seek(next)
			require.NoError(t, err)
			continue
		}
		require.NoError(t, err)
		if s.Size == 0 {
			return got, damage
		}
		b := make([]byte, s.Size)
		_, err = s.File().ReadAt(b, s.Pos())
		require.NoError(t, err)
		s.Release()
		for len(b) > 0 {
			n, err := protocol.CheckStored(b, protocol.MaxDataFrame)
			if err != nil {
				if n, base := soundBehind(b); n > 0 && base <= next { // all that it held was read, or told of
					b = b[n:]
					continue
				}
				damage = append(damage, [2]uint64{next, next + 1})
				next++
				c, err = l.Seek(next)
				require.NoError(t, err)
				break
			}
			for it := protocol.Records(protocol.Frame(b[:n])); it.Next(); {
				got[it.Record.Offset] = string(it.Record.Value)
				next = max(next, it.Record.Offset+1)
			}
			b = b[n:]
		}
	}
	t.Fatal("no end")
	return nil, nil
}
