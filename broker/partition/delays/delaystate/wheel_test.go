package delaystate

import (
	"fmt"
	"math"
	"runtime"
	"slices"
	"testing"
	"time"
	"unsafe"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

const (
	ms  = int64(time.Millisecond)
	sec = int64(time.Second)
	day = 24 * int64(time.Hour)

	// somewhere is a time with a part in every digit.
	somewhere = int64(1_764_479_123_456_789_012)
)

// fired is what Advance told.
type fired struct {
	value uint64
	due   int64
}

// advance returns what fires at now.
func advance(w *Wheel, now int64) []fired {
	var out []fired
	w.Advance(now, math.MaxInt, func(value uint64, due int64) { out = append(out, fired{value, due}) })
	return out
}

// parked returns a wheel with something in it, so that its cursor moves as it does in life.
func parked(now int64) *Wheel {
	w := new(Wheel)
	w.Advance(now, 0, nil)
	w.Insert(math.MaxInt64, 0)
	return w
}

// values of what fired.
func values(list []fired) (out []uint64) {
	for _, f := range list {
		out = append(out, f.value)
	}
	return out
}

// boundaries are the delays around the limits of the levels, and large ones.
func boundaries() []int64 {
	var out []int64
	for _, span := range []int64{1, 1 << 8, 1 << 14, 1 << 20, 63 << 20, 1 << 26, 1 << 27} {
		for _, d := range []int64{-tick - 1, -tick, -tick + 1, -1, 0, 1, tick - 1, tick, tick + 1} {
			out = append(out, max(0, span*tick+d))
		}
	}
	return append(out, 0, 1, math.MaxInt32*ms, 1<<31*ms, 1<<32*ms, 7*day, 8*day, int64(protocol.MaxDelay))
}

func TestEntryFiresAtItsTimeAndNeverBefore(t *testing.T) {
	for _, start := range []int64{0, 1, tick - 1, tick, 255 * tick, 256*tick - 1, 1<<26*tick - 1, 1 << 26 * tick, somewhere, somewhere / tick * tick} {
		for _, delay := range boundaries() {
			due := start + delay
			jump := parked(start)
			jump.Insert(due, 7)
			if delay > 0 {
				require.Empty(t, advance(jump, due-1), "start %d delay %d", start, delay)
			}
			require.Equal(t, []fired{{7, due}}, advance(jump, due), "start %d delay %d", start, delay)

			sleep := parked(start)
			sleep.Insert(due, 7)
			now, wakes := start, 0
			for got := advance(sleep, now); len(got) == 0; got = advance(sleep, now) {
				now = sleep.Next()
				wakes++
			}
			require.Equal(t, due, now, "start %d delay %d", start, delay)
			require.LessOrEqual(t, wakes, 1, "start %d delay %d", start, delay)
		}
	}
}

func TestEntryFiresInTheRightTickWhenEveryTickIsTaken(t *testing.T) {
	for _, start := range []int64{somewhere, somewhere &^ 0xFF, 1<<14*tick - 3*tick} {
		for delay := int64(0); delay < 3000; delay += 7 {
			w := parked(start)
			due := start + delay*ms
			w.Insert(due, 7)
			now := start
			for ; len(advance(w, now)) == 0; now += tick {
				require.Less(t, now, due, "start %d delay %d ms", start, delay)
			}
			require.Less(t, now, due+tick)
		}
	}
}

// An entry that is due in less than a tick went into the bucket that had just been emptied, and
// waited for a revolution.
func TestDelayOfLessThanATickFiresInTheNextTick(t *testing.T) {
	for position := range int64(256) {
		for _, part := range []int64{0, 1, tick / 2, tick - 1} {
			now := (1<<20+position)*tick + part
			for _, delay := range []int64{-day, -ms, 0, 1, ms, 9 * ms, 10 * ms, 11 * ms} {
				w := parked(now)
				w.Insert(now+delay, 7)
				late := max(delay, 0) - delay // an entry that was due before fires at once
				require.Len(t, advance(w, now+delay+late), 1, "position %d part %d delay %d", position, part, delay)
			}
		}
	}
}

func TestEntryThatIsDueAlreadyFiresAtTheSameTime(t *testing.T) {
	w := parked(somewhere)
	for i, due := range []int64{somewhere, somewhere - 1, somewhere - tick, 0, -1, math.MinInt64} {
		w.Insert(due, uint64(i))
	}
	require.Equal(t, int64(math.MinInt64), w.Next())
	require.Equal(t, []uint64{5, 4, 3, 2, 1, 0}, values(advance(w, somewhere)))
}

func TestLargestTimeFires(t *testing.T) {
	w := new(Wheel)
	w.Insert(math.MaxInt64, 1)
	require.Equal(t, int64(math.MaxInt64), w.Next())
	require.Empty(t, advance(w, math.MaxInt64-1))
	require.Len(t, advance(w, math.MaxInt64), 1)
}

// Cancel of a neighbour while a bucket was being emptied lost the rest of the bucket for a
// revolution, or brought the cancelled one back.
func TestCancelWhileItsBucketFiresLosesNoOther(t *testing.T) {
	for level, delay := range []int64{tick, 256 * tick, 1 << 14 * tick, 1 << 20 * tick, 1 << 27 * tick} {
		for victim := 1; victim < 5; victim++ {
			w := new(Wheel)
			w.Advance(1<<28*tick, 0, nil)
			var handles []Handle
			for i := range 5 {
				handles = append(handles, w.Insert(1<<28*tick+delay, uint64(i)))
			}
			var got []uint64
			w.Advance(1<<28*tick+delay, math.MaxInt, func(value uint64, _ int64) {
				if value == 0 {
					require.False(t, w.Cancel(handles[0]), "it is firing")
					require.True(t, w.Cancel(handles[victim]))
					require.False(t, w.Cancel(handles[victim]))
				}
				got = append(got, value)
			})
			want := slices.Delete([]uint64{0, 1, 2, 3, 4}, victim, victim+1)
			require.Equal(t, want, got, "level %d", level)
			require.Zero(t, w.Len())
			require.Equal(t, int64(math.MaxInt64), w.Next())
		}
	}
}

func TestHundredThousandOfOneTickFireWhileNeighboursAreCancelled(t *testing.T) {
	const n = 100_000
	w := parked(somewhere)
	handles := make([]Handle, n)
	for i := range handles {
		handles[i] = w.Insert(somewhere+sec, uint64(i))
	}
	next := uint64(0)
	w.Advance(somewhere+sec, math.MaxInt, func(value uint64, _ int64) {
		require.Equal(t, next, value)
		next += 2
		require.True(t, w.Cancel(handles[value+1]))
	})
	require.EqualValues(t, n, next)
	require.Equal(t, 1, w.Len())
}

func TestDueEntryThatWasNotReachedCanBeCancelled(t *testing.T) {
	w := parked(somewhere)
	var handles []Handle
	for i := range 6 {
		handles = append(handles, w.Insert(somewhere+int64(i/2)*sec, uint64(i)))
	}
	var got []uint64
	fire := func(value uint64, _ int64) { got = append(got, value) }
	require.True(t, w.Advance(somewhere+day, 2, fire))
	require.True(t, w.Cancel(handles[3]))
	require.True(t, w.Cancel(handles[5]))
	due, ok := w.Due(handles[4])
	require.True(t, ok)
	require.Equal(t, somewhere+2*sec, due)
	require.True(t, w.Advance(somewhere+day, 0, fire))
	require.False(t, w.Advance(somewhere+day, 2, fire))
	require.Equal(t, []uint64{0, 1, 2, 4}, got)
}

// A wheel that counts ticks instead of time drifts when it is not called.
func TestPauseOfThreeSecondsDelaysNothingFurther(t *testing.T) {
	w := parked(somewhere)
	var want []fired
	for i := range int64(300) {
		due := somewhere + (i*7919%300)*10*ms
		w.Insert(due, uint64(i))
		want = append(want, fired{uint64(i), due})
	}
	w.Insert(somewhere+3*sec+1, 1000)
	slices.SortFunc(want, func(a, b fired) int { return int(a.due - b.due) })
	require.Equal(t, want, advance(w, somewhere+3*sec))
	require.Equal(t, []uint64{1000}, values(advance(w, somewhere+3*sec+1)))
}

func TestClockSetBackNeitherFiresEarlyNorLoses(t *testing.T) {
	for _, back := range []int64{1, ms, tick, sec, 3 * sec, day, 30 * day, somewhere} {
		w := parked(somewhere)
		w.Insert(somewhere+5*sec, 1)
		w.Insert(somewhere+100*day, 2)
		require.Empty(t, advance(w, somewhere+4*sec))
		now := somewhere - back
		require.Empty(t, advance(w, now))
		w.Insert(now+10*sec, 3)
		require.Equal(t, min(now+10*sec, somewhere+5*sec), w.Next())
		require.NotContains(t, values(advance(w, now+10*sec-1)), uint64(3), "back %d", back)
		require.Contains(t, values(advance(w, now+10*sec)), uint64(3), "back %d", back)
		advance(w, somewhere+5*sec)
		require.Equal(t, 2, w.Len())
		require.Empty(t, advance(w, somewhere+100*day-1))
		require.Equal(t, []uint64{2}, values(advance(w, somewhere+100*day)))
	}
}

// Insert and Cancel stay O(1) wherever the clock was set: heaps are for what the levels cannot hold.
func TestEntriesLieInTheLevelsWhereverTheClockWasSet(t *testing.T) {
	for _, now := range []int64{somewhere + 3000*day, somewhere + day, somewhere, somewhere - day, 0} {
		for _, w := range []*Wheel{new(Wheel), parked(somewhere)} {
			w.Advance(somewhere, 0, nil)
			kept := len(w.overflow)
			w.Advance(now, 0, nil)
			for _, delay := range []int64{tick, sec, day, 7 * day} {
				w.Insert(now+delay, 1)
			}
			require.Empty(t, w.extra, "now %d", now)
			require.Len(t, w.overflow, kept, "now %d", now)
		}
	}
}

func TestClockSetForwardByYearsFiresAllInOrder(t *testing.T) {
	w := parked(0)
	var want []uint64
	for i := range 3000 {
		w.Insert(int64(i)*day+int64(i), uint64(i))
		want = append(want, uint64(i))
	}
	require.Equal(t, want, values(advance(w, math.MaxInt64-1)))
	require.Equal(t, 1, w.Len())
}

func TestStaleHandleHitsNothing(t *testing.T) {
	w := new(Wheel)
	for _, h := range []Handle{0, 1, 1 << slotBits, math.MaxUint64} {
		require.False(t, w.Cancel(h))
	}
	first := w.Insert(somewhere, 1)
	require.True(t, w.Cancel(first))
	second := w.Insert(somewhere, 2)
	require.Equal(t, first&(maxSlots-1), second&(maxSlots-1), "the slot is used again")
	require.False(t, w.Cancel(first))
	_, ok := w.Due(first)
	require.False(t, ok)
	require.Equal(t, 1, w.Len())
	require.False(t, w.Cancel(second+1))
}

func TestFullBucketWakesAtMostOncePerLevel(t *testing.T) {
	for _, delay := range []int64{tick, 300 * tick, 1<<15*tick + 77, 1<<21*tick + 999_999, 1<<28*tick + 5} {
		w := parked(somewhere)
		for range scanBound + 1 {
			w.Insert(somewhere+delay, 7)
		}
		now, wakes := somewhere, 0
		for len(advance(w, now)) == 0 {
			next := w.Next()
			require.Greater(t, next, now)
			now = next
			wakes++
		}
		require.Equal(t, somewhere+delay, now)
		require.LessOrEqual(t, wakes, 5)
	}
}

func TestWheelReleasesTheMemoryOfABurst(t *testing.T) {
	w := new(Wheel)
	for round := range 2 {
		var handles []Handle
		for i := range releaseCap + 10 {
			handles = append(handles, w.Insert(somewhere+int64(i), uint64(i)))
		}
		if round == 0 {
			require.Len(t, advance(w, somewhere+day), releaseCap+10)
		} else {
			for _, h := range handles {
				require.True(t, w.Cancel(h))
			}
		}
		require.Nil(t, w.chunks)
		for i, part := range w.dueList.parts[:cap(w.dueList.parts)] {
			require.True(t, i < keptRuns || part.list == nil, i)
		}
		h := w.Insert(somewhere, 1)
		for _, old := range handles {
			require.False(t, w.Cancel(old))
		}
		require.True(t, w.Cancel(h))
	}
}

func TestEntryIsSmallAndBucketsTakeTwoKilobytes(t *testing.T) {
	require.EqualValues(t, 32, unsafe.Sizeof(entry{}))
	require.EqualValues(t, 16, unsafe.Sizeof(row{}))
	require.LessOrEqual(t, unsafe.Sizeof(*new(Wheel).heads), uintptr(4096))
	require.Nil(t, new(Wheel).heads)
}

// The memory of a due list that grew as it was filled was five times that of its entries, all of it garbage a moment later.
func TestABurstTakesTheMemoryOfItsRunOnce(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		const count = 200_000
		for name, now := range map[string]int64{"its tick comes": somewhere + sec, "found after a year": somewhere + 365*day} {
			w := parked(somewhere)
			for i := range uint64(count) {
				w.Insert(somewhere+sec, i)
			}
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			require.True(t, w.Advance(now, 1, func(uint64, int64) {}), name)
			runtime.ReadMemStats(&after)
			require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(count*60), name) // 16 for each entry, three times that under the race detector
		}
	})
}

func TestInsertCancelAndAdvanceAllocateNothing(t *testing.T) {
	w := parked(somewhere)
	now := somewhere
	none := func(uint64, int64) {}
	round := func() {
		for _, delay := range []int64{0, tick, 3 * sec, 3 * day, 30 * day} {
			h := w.Insert(now+delay, 1)
			w.Insert(now+tick, 2)
			w.Cancel(h)
		}
		now += 2 * tick
		w.Advance(now, 100, none)
		w.Next()
	}
	for range 300 {
		round()
	}
	require.Zero(t, testing.AllocsPerRun(1000, round))
}

func BenchmarkInsertCancel(b *testing.B) {
	for _, pending := range []int{0, 1_000_000} {
		for _, delay := range []int64{30 * sec, 30 * day} {
			b.Run(fmt.Sprintf("pending=%d/delay=%s", pending, time.Duration(delay)), func(b *testing.B) {
				w := parked(somewhere)
				for i := range pending {
					w.Insert(somewhere+int64(i)*604_800_000%(20*day), 1)
				}
				b.ReportAllocs()
				for i := 0; b.Loop(); i++ {
					w.Cancel(w.Insert(somewhere+delay+int64(i&0xFFFF)*ms, 1))
				}
			})
		}
	}
}

// BenchmarkRenew cancels an entry anywhere among a million and inserts it anew.
func BenchmarkRenew(b *testing.B) {
	w := parked(somewhere)
	handles := make([]Handle, 1<<20)
	for i := range handles {
		handles[i] = w.Insert(somewhere+int64(i)*604_800_000%(7*day), 1)
	}
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		h := &handles[i*7919&(1<<20-1)]
		w.Cancel(*h)
		*h = w.Insert(somewhere+int64(i)*604_800_000%(7*day), 1)
	}
}

func BenchmarkAdvanceMillionInOneTick(b *testing.B) {
	for _, spread := range []int64{1, tick} {
		b.Run(fmt.Sprintf("spread=%dns", spread), func(b *testing.B) {
			for b.Loop() {
				b.StopTimer()
				w := parked(somewhere)
				start := (somewhere/tick + 100) * tick
				for i := range int64(1_000_000) {
					w.Insert(start+i*7919%spread, 1)
				}
				b.StartTimer()
				n := 0
				w.Advance(start+tick, math.MaxInt, func(uint64, int64) { n++ })
				require.Equal(b, 1_000_000, n)
			}
		})
	}
}
