package delaystate

import (
	"cmp"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/soak"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// bookOf returns a book of count tickets, one due each second from somewhere + 1 s on.
func bookOf(count int) *Book {
	b := new(Book)
	b.Take(somewhere, 0, nil)
	for i := range count {
		b.Add(Ticket{Index: uint64(i + 1), Due: somewhere + int64(i+1)*sec, Size: 100})
	}
	return b
}

// indexes of tickets.
func indexes(list []Ticket) (out []uint64) {
	for _, t := range list {
		out = append(out, t.Index)
	}
	return out
}

func TestTicketIsTakenWhenDueAndNeverBefore(t *testing.T) {
	b := bookOf(3)
	require.Equal(t, somewhere+sec, b.Next())
	require.Empty(t, b.Take(somewhere+sec-1, 10, nil))
	got := b.Take(somewhere+sec, 10, nil)
	require.Equal(t, []Ticket{{Index: 1, Due: somewhere + sec, Size: 100}}, got)
	require.Empty(t, b.Take(somewhere+sec, 10, nil), "it is firing")
	require.Equal(t, []uint64{1, 2, 3}, indexes(b.Take(somewhere+day, 10, got)))
	require.Equal(t, 3, b.Len())
	require.EqualValues(t, math.MaxInt64, b.Next())
}

// What is due in one tick is put into its order in steps, so that live traffic beside them has the processor.
func TestBookSortsABurstInSteps(t *testing.T) {
	const count = 5*drainStep + 100
	for _, ahead := range []int64{tick, 300 * tick, 20_000 * tick} { // of level 0, 1 and 2
		b := bookOf(0)
		due := (somewhere + ahead) / tick * tick
		for i := uint64(1); i <= count; i++ {
			b.Add(Ticket{Index: i, Due: due + int64(i%3)})
		}
		require.LessOrEqual(t, b.Next(), due)
		var got []Ticket
		sorted := 0 // calls that took nothing and had something to sort
		for more := true; more; {
			had := len(got)
			got = b.Take(due+2, 10_000, got)
			more = b.Sorting() || len(got) > had
			if !b.Sorting() || len(got) > had {
				continue
			}
			require.LessOrEqual(t, b.Next(), due, "a sleep until Next ends at once")
			if sorted++; sorted == 2 { // the first are in the due list, the last in the bucket
				for _, index := range []uint64{1, 3, count, count - 1} {
					require.True(t, b.Cancel(index))
				}
				b.Add(Ticket{Index: count + 1, Due: due - tick})
				b.Add(Ticket{Index: count + 2, Due: due + 1})
			}
		}
		require.GreaterOrEqual(t, sorted, 5)
		require.Len(t, got, count-4+2)
		require.Equal(t, uint64(count+1), got[0].Index, "it was due before all others")
		require.True(t, slices.IsSortedFunc(got, func(x, y Ticket) int {
			return cmp.Or(cmp.Compare(x.Due, y.Due), cmp.Compare(x.Index, y.Index))
		}))
		require.Equal(t, int64(math.MaxInt64), b.Next())
	}
}

func TestTicketsOfOneTimeAreTakenInTheOrderOfTheirIndexes(t *testing.T) {
	b := bookOf(200)
	for i := uint64(200); i > 0; i-- {
		require.True(t, b.Move(i, somewhere+sec))
	}
	var got []uint64
	for range 10 {
		got = append(got, indexes(b.Take(somewhere+sec, 20, nil))...)
		for i := len(got) - 1; i >= 0 && len(got) == 100; i-- {
			b.Return(got[i])
		}
	}
	want := make([]uint64, 0, 200)
	for i := range uint64(100) {
		want = append(want, i+1)
	}
	require.Equal(t, slices.Concat(want, want), got, "the second hundred is the first, returned")
}

// Guarantee: a delayed message is published once and never early, unless it is cancelled.
func TestCancelIsTrueExactlyWhenTheTicketNeverFires(t *testing.T) {
	b := bookOf(6)
	require.True(t, b.Cancel(1))
	require.False(t, b.Cancel(1), "cancelled")
	require.False(t, b.Cancel(0))
	require.False(t, b.Cancel(7), "unknown")
	require.Equal(t, []uint64{2, 3}, indexes(b.Take(somewhere+day, 2, nil)))
	require.False(t, b.Cancel(2), "firing")
	require.False(t, b.Move(2, somewhere+day), "firing")
	require.True(t, b.Cancel(4), "due, and not taken yet")
	require.True(t, b.Fired(2))
	require.False(t, b.Cancel(2), "fired")
	require.False(t, b.Move(2, somewhere+day), "fired")
	require.False(t, b.Fired(2), "a repeat")
	b.Return(3)
	require.True(t, b.Cancel(3), "its append failed, it waits again")
	require.Equal(t, []uint64{5, 6}, indexes(b.Take(somewhere+day, 10, nil)))
	require.Equal(t, 2, b.Len())
}

func TestTicketWhoseAppendFailedIsTakenAgain(t *testing.T) {
	b := bookOf(2)
	got := b.Take(somewhere+day, 10, nil)
	b.Return(2)
	b.Return(2)
	b.Return(9)
	require.Equal(t, somewhere+2*sec, b.Next())
	require.Equal(t, got[1:], b.Take(somewhere+day, 10, nil))
	require.True(t, b.Fired(1))
	b.Return(1)
	require.Empty(t, b.Take(somewhere+day, 10, nil), "what has fired does not come back")
	require.Equal(t, 1, b.Len())
}

func TestMovedTicketFiresAtItsNewTimeOnly(t *testing.T) {
	b := bookOf(3)
	require.True(t, b.Move(1, somewhere+30*day))
	require.True(t, b.Move(3, 0))
	require.Equal(t, []uint64{3}, indexes(b.Take(somewhere, 10, nil)))
	require.Equal(t, []uint64{2}, indexes(b.Take(somewhere+30*day-1, 10, nil)))
	require.Equal(t, []uint64{1}, indexes(b.Take(somewhere+30*day, 10, nil)))
}

func TestReplayOfScheduleAndFiredFramesLeavesWhatIsOutstanding(t *testing.T) {
	b := bookOf(4)
	b.Add(Ticket{Index: 2, Due: 1, Size: 9})
	require.Equal(t, 4, b.Len(), "a second record of an index is ignored")
	require.EqualValues(t, 400, b.Bytes())
	require.True(t, b.Cancel(2))
	b.Add(Ticket{Index: 2, Due: somewhere + 2*sec, Size: 100})
	require.Equal(t, []uint64{1, 2, 3, 4}, indexes(list(b)), "one that was gone is not here already")
	require.True(t, b.Fired(3), "pending: replay knows of no Take")
	require.False(t, b.Fired(3))

	restored := new(Book)
	require.NoError(t, restored.Restore(b.AppendSnapshot(nil)))
	require.True(t, restored.Fired(1), "its SCHEDULE record is before the checkpoint")
	require.False(t, restored.Fired(3))
	require.Equal(t, []uint64{2, 4}, indexes(restored.Take(somewhere+day, 10, nil)))
	require.EqualValues(t, 200, restored.Bytes())
}

func TestOldestIsTheLeastIndexThatIsHere(t *testing.T) {
	b := new(Book)
	require.EqualValues(t, uint64(math.MaxUint64), b.Oldest())
	for _, i := range []uint64{10, 20, 30, 15, 5} {
		b.Add(Ticket{Index: i, Due: somewhere + int64(i)})
	}
	require.EqualValues(t, 5, b.Oldest())
	require.True(t, b.Cancel(5))
	require.True(t, b.Cancel(15))
	require.EqualValues(t, 10, b.Oldest())
	b.Take(somewhere+10, 1, nil)
	require.EqualValues(t, 10, b.Oldest(), "firing")
	require.True(t, b.Fired(10))
	require.EqualValues(t, 20, b.Oldest())
	b.Add(Ticket{Index: 10, Due: somewhere})
	require.EqualValues(t, 10, b.Oldest())
	for _, i := range []uint64{30, 20, 10} {
		require.True(t, b.Fired(i))
	}
	require.EqualValues(t, uint64(math.MaxUint64), b.Oldest())
	require.Zero(t, b.Bytes())
}

func TestListIsPagedByIndexAndBoundedByTime(t *testing.T) {
	b := bookOf(10)
	b.Cancel(4)
	b.Take(somewhere+2*sec, 10, nil)
	require.Equal(t, []uint64{1, 2, 3, 5}, indexes(b.List(0, 0, 4, nil)))
	require.Equal(t, []uint64{6, 7}, indexes(b.List(5, 0, 2, nil)))
	require.Equal(t, []uint64{5, 6}, indexes(b.List(4, somewhere+7*sec, 10, nil)))
	require.Empty(t, b.List(10, 0, 10, nil))
	require.Empty(t, b.List(math.MaxUint64, 0, 10, nil))
	require.Empty(t, b.List(0, 0, 0, nil))
	got, state, ok := b.Get(2)
	require.True(t, ok)
	require.Equal(t, Firing, state)
	require.Equal(t, Ticket{Index: 2, Due: somewhere + 2*sec, Size: 100}, got)
	_, state, _ = b.Get(3)
	require.Equal(t, Pending, state)
	_, state, ok = b.Get(4)
	require.False(t, ok)
	require.Equal(t, "gone", state.String())
}

func TestHistogramCountsByTimeLeft(t *testing.T) {
	b := new(Book)
	index := uint64(0)
	for _, bound := range HistogramBounds {
		for _, d := range []int64{0, 1} {
			index++
			b.Add(Ticket{Index: index, Due: somewhere + bound + d})
		}
	}
	want := Histogram{1, 2, 2, 2, 2, 2, 2, 2, 1}
	require.Equal(t, want, b.Histogram(somewhere))
	require.Len(t, b.Take(somewhere, 10, nil), 1)
	require.Equal(t, want, b.Histogram(somewhere), "a firing one is due now")
	require.EqualValues(t, index, b.Histogram(math.MaxInt64)[0])
	require.EqualValues(t, index-1, b.Histogram(math.MinInt64)[8])
}

func TestRowsFollowTheTicketsDown(t *testing.T) {
	b := bookOf(100_000)
	for i := range uint64(100_000) {
		if i%1000 != 0 {
			require.True(t, b.Cancel(i))
		}
	}
	require.Equal(t, 100, b.Len())
	require.LessOrEqual(t, cap(b.rows), 8*compactMin)
	require.EqualValues(t, 1000, b.Oldest())
	require.Len(t, b.Take(somewhere+day*2, 1000, nil), 100)
	require.Nil(t, b.wheel.chunks, "nothing is pending")
}

// bookModel is the specification of a Book.
type bookModel map[uint64]struct {
	Ticket
	State
}

func (m bookModel) due(now int64) (out []Ticket) {
	for _, t := range m {
		if t.State == Pending && t.Due <= now {
			out = append(out, t.Ticket)
		}
	}
	slices.SortFunc(out, func(a, b Ticket) int {
		if a.Due != b.Due {
			return int(a.Due - b.Due)
		}
		return int(a.Index) - int(b.Index)
	})
	return out
}

func (m bookModel) check(t *testing.T, b *Book) {
	oldest, bytes := uint64(math.MaxUint64), int64(0)
	for index, want := range m {
		got, state, ok := b.Get(index)
		require.True(t, ok)
		require.Equal(t, want.Ticket, got)
		require.Equal(t, want.State, state)
		oldest = min(oldest, want.Place())
		bytes += int64(want.Size)
	}
	require.Equal(t, len(m), b.Len())
	require.Equal(t, oldest, b.Oldest())
	require.Equal(t, bytes, b.Bytes())
	require.Len(t, b.List(0, 0, math.MaxInt, nil), len(m))
	require.EqualValues(t, len(m), b.Histogram(math.MaxInt64)[0])
	for _, last := range []uint64{0, oldest, oldest + 1000, oldest + 5000, math.MaxUint64} {
		count, bytes, movable := 0, int64(0), make(map[uint64]Ticket)
		for index, e := range m {
			if e.Place() <= last {
				count++
				bytes += int64(e.Size)
				if e.State == Pending {
					movable[index] = e.Ticket
				}
			}
		}
		n, size := b.Within(last)
		require.Equal(t, count, n)
		require.Equal(t, bytes, size)
		got := make(map[uint64]Ticket)
		for after := uint64(0); ; {
			list := b.Movable(last, after, 100, nil)
			for _, ticket := range list {
				require.Greater(t, ticket.Index, after)
				after = ticket.Index
				got[ticket.Index] = ticket
			}
			if len(list) < 100 {
				break
			}
		}
		require.Equal(t, movable, got)
	}
}

// carry gives the ticket another place, or makes one of which that is all that is left.
func (m bookModel) carry(t *testing.T, b *Book, index, place uint64) {
	e, here := m[index]
	b.Add(Ticket{Index: index, Carried: place, Due: e.Due, Size: 7})
	switch {
	case !here && index == 0:
		require.True(t, b.Cancel(index))
		return
	case !here:
		e.Ticket, e.State = Ticket{Index: index}, Pending
	case e.State == Firing:
		return
	}
	e.Carried, e.Size = place, 7
	m[index] = e
}

func TestBookAgreesWithAMap(t *testing.T) {
	rnd := rand.New(rand.NewPCG(soak.Seed(t), 2))
	m, b, now, last := bookModel{}, new(Book), somewhere, uint64(0)
	for n := range soak.Steps(t, 20_000) {
		index := last - min(last, rnd.Uint64N(4000))
		e, here := m[index]
		pending := here && e.State == Pending
		due := now + rnd.Int64N(30*sec) - sec
		switch rnd.IntN(13) {
		case 12: // its record is carried
			last++
			m.carry(t, b, index, last)
		case 0, 1, 2, 3, 4:
			last += 1 + rnd.Uint64N(3)
			e.Ticket, e.State = Ticket{Index: last, Due: due, Size: rnd.Uint32N(1000)}, Pending
			b.Add(e.Ticket)
			m[last] = e
		case 5:
			require.Equal(t, pending, b.Cancel(index))
			if pending {
				delete(m, index)
			}
		case 6:
			require.Equal(t, pending, b.Move(index, due))
			if pending {
				e.Due = due
				m[index] = e
			}
		case 7:
			require.Equal(t, here, b.Fired(index))
			delete(m, index)
		case 8:
			b.Return(index)
			if here {
				e.State = Pending
				m[index] = e
			}
		case 9, 10:
			now += rnd.Int64N(sec/2) - sec/10
			if rnd.IntN(10) != 0 {
				continue
			}
			want := m.due(now)
			want = want[:min(len(want), 1+rnd.IntN(200))]
			require.Equal(t, want, append(want[:0:0], b.Take(now, len(want), nil)...))
			for _, f := range want {
				e.Ticket, e.State = f, Firing
				m[f.Index] = e
			}
		case 11:
			if n%100 == 0 {
				m.check(t, b)
			}
			if n%300 == 0 { // a restart
				snapshot := b.AppendSnapshot(nil)
				b = new(Book)
				require.NoError(t, b.Restore(snapshot))
				for index, e := range m {
					e.State = Pending
					m[index] = e
				}
			}
		}
	}
	require.Greater(t, last, uint64(10_000))
}

func TestTakeAndFiredAllocateNothing(t *testing.T) {
	b, now, index := new(Book), somewhere, uint64(0)
	dst := make([]Ticket, 0, 16)
	round := func() {
		for range 10 {
			index++
			b.Add(Ticket{Index: index, Due: now, Size: 1})
		}
		b.Cancel(index)
		now += tick
		for _, taken := range b.Take(now, 16, dst) {
			b.Fired(taken.Index)
		}
	}
	for range 1000 {
		round()
	}
	require.Zero(t, testing.AllocsPerRun(1000, round))
	require.Zero(t, b.Len())
}

// million returns a book of a million tickets due within the span.
func million(span int64) *Book {
	b := new(Book)
	b.Take(somewhere, 0, nil)
	rnd := rand.New(rand.NewPCG(1, 3))
	for i := range uint64(1_000_000) {
		b.Add(Ticket{Index: 100 + 3*i, Due: somewhere + sec + rnd.Int64N(span), Size: 300})
	}
	return b
}

// heapOf returns the bytes that what make returns keeps alive.
func heapOf(make func() *Book) int64 {
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	b := make()
	runtime.GC()
	runtime.ReadMemStats(&after)
	runtime.KeepAlive(b)
	return int64(after.HeapAlloc) - int64(before.HeapAlloc)
}

func TestMillionTicketsFitIn56MiB(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		for _, span := range []int64{day, 5 * 365 * day} {
			size := heapOf(func() *Book { return million(span) })
			t.Logf("1M tickets within %d days: %.1f MiB", span/day, float64(size)/(1<<20))
			require.Less(t, size, int64(56<<20))
		}
	})
}

func BenchmarkBookAddMillion(b *testing.B) {
	for b.Loop() {
		million(7 * day)
	}
}

func BenchmarkBookTakeFiredMillion(b *testing.B) {
	dst := make([]Ticket, 0, 256)
	for b.Loop() {
		b.StopTimer()
		book := million(7 * day)
		b.StartTimer()
		for book.Len() > 0 {
			for _, t := range book.Take(somewhere+8*day, cap(dst), dst) {
				book.Fired(t.Index)
			}
		}
	}
}

func BenchmarkBookCancelMillion(b *testing.B) {
	for b.Loop() {
		b.StopTimer()
		book := million(7 * day)
		b.StartTimer()
		for i := range uint64(1_000_000) {
			book.Cancel(100 + 3*(i*7919%1_000_000))
		}
		require.Zero(b, book.Len())
	}
}

func BenchmarkHistogramOfMillion(b *testing.B) {
	book := million(7 * day)
	for b.Loop() {
		book.Histogram(somewhere)
	}
}

func TestBookListsItsNewestTickets(t *testing.T) {
	var b Book
	for index := range uint64(5) {
		b.Add(Ticket{Index: index + 1, Due: 1e9, Size: 10})
	}
	b.Cancel(4)
	require.Equal(t, []uint64{2, 3, 0}, []uint64{b.Newest(2, 100), b.Newest(100, 19), b.Newest(4, 40)})
}
