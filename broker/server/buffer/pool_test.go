package buffer

import (
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

const window = 64 << 10

func TestPoolReusesBuffersWithinItsBudget(t *testing.T) {
	b := New(1<<20, 4*window)
	var all [][]byte
	for buf := b.Take(64 << 10); buf != nil; buf = b.Take(64 << 10) {
		all = append(all, buf)
	}
	require.Equal(t, 12, len(all), "the rest is for delivering")
	require.Nil(t, b.Take(1))
	require.Len(t, b.TakeOrSmall(64<<10), Small)
	require.Equal(t, int64(12*64<<10+Small), b.used.Load())
	b.Give(make([]byte, Small))
	for _, buf := range all {
		b.Give(buf)
	}
	require.Zero(t, b.used.Load())
	require.Len(t, b.free[class(64<<10)].list, 1, "a small budget keeps few free buffers")
	require.Same(t, &all[0][0], &b.Take(64 << 10)[0], "free buffers are used again")
	require.Nil(t, b.Take(2<<20), "larger than the whole budget")
	for n, size := range map[int]int{1: 4 << 10, 4097: 16 << 10, 1 << 20: 1 << 20, 5 << 20: 5 << 20} {
		require.Equal(t, size, Rounded(n))
	}
}

func TestPoolSeparatesReadAndDeliveryBudgets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const budget = 8 << 20
		b := New(budget, 4*window)
		take := func(from func(int) []byte) (list [][]byte, size int) {
			for buf := from(window); buf != nil; buf = from(window) {
				list, size = append(list, buf), size+len(buf)
			}
			return list, size
		}
		out, delivering := take(b.TakeOut)
		require.Equal(t, budget/outShare, delivering)
		in, reading := take(b.Take)
		require.Equal(t, budget-budget/outShare, reading, "those who read nothing take nothing from those who write")
		require.Equal(t, uint64(budget), b.Total())
		for _, buf := range out {
			b.GiveOut(buf)
		}
		require.Equal(t, uint64(reading), b.Total())
		out, _ = take(b.TakeOut)
		require.Equal(t, budget/outShare, len(out)*window, "nor the other way round")

		var over atomic.Bool
		over.Store(true)
		require.False(t, b.AwaitOut(window, over.Load))
		over.Store(false)
		woken := make(chan bool)
		go func() { woken <- b.AwaitOut(2*window, over.Load) }()
		synctest.Wait()
		require.EqualValues(t, 1, b.waiting.Load())
		b.Give(in[0]) // wakes it, and does not help it
		b.GiveOut(out[0])
		select {
		case <-woken:
			t.Fatal("one window is not two")
		default:
		}
		b.GiveOut(out[1])
		require.True(t, <-woken)
	})
}
