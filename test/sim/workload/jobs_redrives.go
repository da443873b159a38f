package workload

import (
	"context"
	"math/rand/v2"
	"sync"
)

// filterRace returns a function that a redrive calls after it has read the queue's filter. The first call changes that.
func (w *jobs) filterRace(ctx context.Context, rng *rand.Rand, q *jobQueue) func() {
	// The model needs the changes of a filter in sequence, so only one client makes them.
	if !w.On("redrives.filter_race", 50) || q.target.Undergoes(FilterChanges) {
		return func() {}
	}
	return sync.OnceFunc(func() {
		if q.target.changeFilter(ctx, rng) == nil {
			w.Reach("filter changed during a redrive")
		}
	})
}
