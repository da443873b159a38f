package delaystate

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// A bucket of several runs, whose entries are cancelled before, while and after it is emptied, fires the
// others in their order.
func TestDueListMergesRunsInOrder(t *testing.T) {
	const count = 5<<runBits + 100
	rng := rand.New(rand.NewPCG(1, 2))
	for _, spread := range []int64{1, 1000, tick} {
		w := parked(somewhere)
		start := (tickOf(somewhere) + 300) * tick
		type one struct {
			due   int64
			value uint64
			h     Handle
		}
		var left []one
		for i := range uint64(count) {
			due := start + rng.Int64N(spread)
			left = append(left, one{due, i, w.Insert(due, i)})
		}
		cancel := func(n int) {
			for range n {
				i := rng.IntN(len(left))
				require.True(t, w.Cancel(left[i].h))
				require.False(t, w.Cancel(left[i].h))
				left[i] = left[len(left)-1]
				left = left[:len(left)-1]
			}
		}
		cancel(1000)
		w.set(start + tick)
		steps := 0
		for w.ready(1000) == 0 {
			cancel(100)
			steps++
		}
		require.Greater(t, steps, count/1100, "it is emptied in steps")
		require.Greater(t, len(w.dueList.order), 4)
		cancel(1000)
		slices.SortFunc(left, func(a, b one) int { return cmp.Or(cmp.Compare(a.due, b.due), cmp.Compare(a.value, b.value)) })
		at := 0
		for w.Advance(start+tick, 777, func(value uint64, due int64) {
			require.Equal(t, one{due, value, left[at].h}, left[at])
			at++
		}) {
			if len(left)-at > 10 { // the last, which would come last
				require.True(t, w.Cancel(left[len(left)-1].h))
				left = left[:len(left)-1]
			}
		}
		require.Equal(t, len(left), at)
		require.Equal(t, 1, w.Len(), "that of parked")
	}
}
