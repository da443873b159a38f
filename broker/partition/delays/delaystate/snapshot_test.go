package delaystate

import (
	"encoding/binary"
	"math"
	"testing"

	"github.com/stretchr/testify/require"
)

// list returns all tickets of a book.
func list(b *Book) []Ticket { return b.List(0, 0, math.MaxInt, nil) }

func TestSnapshotHoldsEveryTicketAndFiringOnesAsPending(t *testing.T) {
	b := bookOf(500)
	b.Add(Ticket{Index: 1 << 40, Due: math.MaxInt64, Size: math.MaxUint32})
	b.Add(Ticket{Index: math.MaxUint64, Due: -5, Size: 0})
	b.Take(somewhere+10*sec, 5, nil)
	b.Cancel(3)
	b.Cancel(100)
	snapshot := b.AppendSnapshot([]byte("before"))[6:]

	c := bookOf(7)
	require.NoError(t, c.Restore(snapshot))
	require.Equal(t, list(b), list(c))
	require.Equal(t, b.Bytes(), c.Bytes())
	require.Equal(t, b.Oldest(), c.Oldest())
	_, state, _ := c.Get(1)
	require.Equal(t, Pending, state)
	require.Equal(t, snapshot, c.AppendSnapshot(nil))
	taken := c.Take(somewhere+10*sec, 100, nil)
	require.Equal(t, []uint64{math.MaxUint64, 1, 2, 3, 4}, indexes(taken)[:5])

	require.NoError(t, c.Restore(new(Book).AppendSnapshot(nil)))
	require.Zero(t, c.Len())
}

func TestDamagedSnapshotIsRefusedAndChangesNothing(t *testing.T) {
	good := bookOf(3).AppendSnapshot(nil)
	b := bookOf(9)
	before := list(b)
	refuse := func(src []byte) {
		t.Helper()
		require.ErrorIs(t, b.Restore(src), ErrSnapshot)
		require.Equal(t, before, list(b))
	}
	for n := range good {
		refuse(good[:n])
	}
	refuse(append(good[:len(good):len(good)], 0))
	header := func(version byte, count uint64, rest ...byte) []byte {
		return append(binary.BigEndian.AppendUint64([]byte{version}, count), rest...)
	}
	refuse(header(0, 0))
	refuse(header(3, 0))
	refuse(header(1, math.MaxUint64))
	refuse(header(2, 1, 1, 255, 255, 255, 255, 255, 255, 255, 255, 255, 1, 0, 0, 0, 0, 0, 0, 0, 0, 1)) // carried beyond all indexes
	refuse(header(2, 1, append(append([]byte{1}, binary.AppendUvarint(nil, maxCarried)...), make([]byte, 9)...)...))
	require.ErrorContains(t, b.Restore(header(1, 10, make([]byte, 99)...)), "10 tickets in 108 bytes")
	refuse(header(1, 1<<62, make([]byte, 100)...))
	refuse(header(1, 11, make([]byte, 100)...))
	refuse(header(1, 2, make([]byte, 20)...)) // the same index twice
	due := make([]byte, 8)
	ten := []byte{255, 255, 255, 255, 255, 255, 255, 255, 255, 1} // 2^64 − 1
	cat := func(parts ...[]byte) (out []byte) {
		for _, p := range parts {
			out = append(out, p...)
		}
		return out
	}
	refuse(header(1, 1, cat([]byte{1}, due, ten)...))                            // size
	refuse(header(1, 2, cat([]byte{9}, due, []byte{0}, ten, due, []byte{0})...)) // index wraps
	refuse(header(1, 1, cat(ten[:9], []byte{255, 255}, due, []byte{0})...))      // uvarint
}

func TestRestoredTicketsLieInTheWheelBeforeItIsToldTheTime(t *testing.T) {
	b := new(Book)
	require.NoError(t, b.Restore(bookOf(100).AppendSnapshot(nil)))
	require.Empty(t, b.wheel.overflow)
	require.Equal(t, somewhere+sec, b.Next())
}

func TestASnapshotOfTheFirstVersionIsRead(t *testing.T) {
	want := bookOf(100)
	src := binary.BigEndian.AppendUint64([]byte{oldestSnapshot}, 100)
	for _, ticket := range list(want) {
		src = binary.BigEndian.AppendUint64(binary.AppendUvarint(src, 1), uint64(ticket.Due))
		src = binary.AppendUvarint(src, uint64(ticket.Size))
	}
	b := new(Book)
	require.NoError(t, b.Restore(src))
	require.Equal(t, list(want), list(b))
}

func TestPlacesOutliveASnapshot(t *testing.T) {
	b := bookOf(3)
	b.Add(Ticket{Index: 2, Carried: 77, Due: 1, Size: 108})
	c := new(Book)
	require.NoError(t, c.Restore(b.AppendSnapshot(nil)))
	require.Equal(t, Ticket{Index: 2, Carried: 77, Due: somewhere + 2*sec, Size: 108}, list(c)[1])
	require.Equal(t, list(b), list(c))
	c.Add(Ticket{Index: 9, Carried: 80, Due: somewhere, Size: 1})
	require.True(t, c.Cancel(1))
	require.True(t, c.Cancel(3))
	require.EqualValues(t, 77, c.Oldest())
	c.Take(somewhere+day, 10, nil)
	require.EqualValues(t, 77, c.Oldest(), "firing")
	c.Return(2)
	require.EqualValues(t, 77, c.Oldest())
	require.True(t, c.Fired(2))
	require.EqualValues(t, 80, c.Oldest(), "one whose first record is gone is known by it all the same")
}

func TestHostileCountTakesNoMemory(t *testing.T) {
	src := binary.BigEndian.AppendUint64([]byte{1}, 1<<27)
	b := new(Book)
	require.LessOrEqual(t, testing.AllocsPerRun(10, func() { require.Error(t, b.Restore(src)) }), 30.0)
	require.Zero(t, cap(b.rows))
}

func FuzzRestore(f *testing.F) {
	f.Add(new(Book).AppendSnapshot(nil))
	f.Add(bookOf(3).AppendSnapshot(nil))
	f.Add(binary.BigEndian.AppendUint64([]byte{1}, math.MaxUint64))
	f.Fuzz(func(t *testing.T, src []byte) {
		b := new(Book)
		if b.Restore(src) != nil {
			require.Zero(t, b.Len())
			return
		}
		require.LessOrEqual(t, cap(b.rows), len(src)/minTicketSize+1)
		c := new(Book)
		require.NoError(t, c.Restore(b.AppendSnapshot(nil)))
		require.Equal(t, list(b), list(c))
		taken := c.Take(math.MaxInt64, math.MaxInt, nil)
		require.Len(t, taken, b.Len())
		for _, ticket := range taken {
			require.True(t, c.Fired(ticket.Index))
		}
		require.Zero(t, c.Len())
		require.Zero(t, c.Bytes())
	})
}

func BenchmarkSnapshotOfMillion(b *testing.B) {
	book := million(7 * day)
	var dst []byte
	for b.Loop() {
		dst = book.AppendSnapshot(dst[:0])
	}
	b.ReportMetric(float64(len(dst))/1e6, "bytes/ticket")
}

func BenchmarkRestoreOfMillion(b *testing.B) {
	for name, span := range map[string]int64{"7days": 7 * day, "5years": 5 * 365 * day} {
		src := million(span).AppendSnapshot(nil)
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				book := new(Book)
				require.NoError(b, book.Restore(src))
				book.Take(somewhere, 0, nil)
			}
		})
	}
}
