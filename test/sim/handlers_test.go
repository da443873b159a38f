package sim_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/sim"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// The fixed seeds may have too few members that are cut off during a call.
func TestAPartitionHasOneHandlerAtATime(t *testing.T) {
	reached := map[string]int{}
	for seed := range uint64(4) {
		o := sim.Options{Seed: 1 + seed, Workloads: []workload.Kind{workload.Handlers()}, With: []string{"handlers", "faults", "handlers.absences"}}
		result := sim.Run(t, o)
		require.Empty(t, result.Violations, "seed %d", o.Seed)
		for path, times := range result.Reached {
			reached[path] += times
		}
	}
	for _, path := range []string{"handler cancelled", "handler frozen", "partition has a new handler"} {
		require.NotZero(t, reached[path], path)
	}
}
