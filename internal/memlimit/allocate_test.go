package memlimit

import (
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAPastPeakDoesNotPostponeCollections(t *testing.T) {
	usual := collectAbove()
	limit := processLimit()
	collectedTo.Store(limit + limit/4) // as after a collection during the peak
	t.Cleanup(func() { collectedTo.Store(0) })
	require.Equal(t, usual, collectAbove())
}

func TestAnAllocationWaitsLongerNearTheContainersLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() {
			waitedInVain.Store(nil)
			collectedAt.Store(nil)
		})
		limit := processLimit()
		virtualWait := func(p Patience, total int64) time.Duration {
			began := time.Now()
			p.Prepare(int(total - resident()))
			return time.Since(began)
		}
		require.Equal(t, maxDelay, virtualWait(Patient, limit+limit/6))
		require.Zero(t, virtualWait(Patient, limit+limit/6), "the last wait did not help")
		require.Zero(t, virtualWait(brief, limit+limit/4), "other nodes would take a longer wait for a failure")

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		require.Equal(t, time.Duration(Patient), virtualWait(Patient, limit+limit/4))
		runtime.ReadMemStats(&after)
		collections := maxDelay/delayCheck + time.Duration(Patient)/dangerCheck
		require.LessOrEqual(t, after.NumForcedGC-before.NumForcedGC, uint32(collections))
		require.Zero(t, allocating.Load())
	})
}
