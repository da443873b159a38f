package monitor

import (
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
)

func TestHistoryEqualsAPlainTable(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	var all histories
	model, now := map[slot]float64{}, slot(1000)
	for range 3000 {
		now++
		if rng.IntN(20) == 0 {
			now += slot(rng.IntN(130))
		}
		model[now] = float64(rng.IntN(2))
		all.add(health.QueueKey{}, now, point{Ready: compactOf(model[now]), Share: whole})

		want := []activity.QueuePoint{}
		for at := now - slot(activity.Points) + 1; at <= now; at++ {
			if ready, ok := model[at]; ok {
				want = append(want, activity.QueuePoint{Time: at.time(), Ready: ready})
			}
		}
		require.True(t, slices.Equal(want, join([]history{*all.byID[health.QueueKey{}]}, now)), "at slot %d", now)
	}
	all.add(health.QueueKey{}, now-10, point{Share: whole})
	require.Len(t, join([]history{*all.byID[health.QueueKey{}]}, now), 1, "the clock was set back")
	all.prune(now, func(health.QueueKey) bool { return false })
	require.Equal(t, histories{byID: map[health.QueueKey]*history{}}, all)
}

func TestHistoryValuesAreAccurate(t *testing.T) {
	for v := range 513 {
		require.Equal(t, float64(v), compactOf(float64(v)).value())
	}
	for v := 0.001; v < 1e15; v *= 1.37 {
		require.InEpsilon(t, v, compactOf(v).value(), 0.002)
	}
}

func TestHistoryOfBusyQueuesIsBounded(t *testing.T) {
	heap := func() float64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc) / (1 << 20)
	}
	for queues, points := range map[int]int{10_000: activity.Points, 30_000: 32} {
		before := heap()
		var all histories
		last := slot(points + 5)
		for at := range last {
			for i := range queues {
				all.add(health.QueueKey{Topic: uint64(i)}, at+1, point{Ready: compactOf(float64(at)), Share: whole})
			}
		}
		used := heap() - before
		t.Logf("%d queues take %.1f MiB", queues, used)
		require.Less(t, used, 28.0, "the meters of 10,000 busy queues take 3 MiB more")
		require.Len(t, join([]history{*all.byID[health.QueueKey{Topic: uint64(queues - 1)}]}, last), points)
	}
}
