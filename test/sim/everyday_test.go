package sim_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/millrace-mq/millrace/test/sim"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// runEverydayPrograms runs seeds of the workload everyday, of which the fixed seeds have too few.
func runEverydayPrograms(t *testing.T, reached map[string]int) {
	kind := sim.Everyday()
	kind.Percent = 100
	paths := []string{"group told of removed messages", "reader told of removed messages", "disk filled by a backlog"}
	operations := []string{"operation GROUP_FAILING", "operation GROUP_RESUME"}
	own := map[string]int{}
	// Release 0.10.0 breaks nearly every rule in one of these.
	for _, seed := range []uint64{2, 10, 13, 16, 18, 26, 27, 31, 32, 44, 54, 69, 81} {
		t.Run(fmt.Sprint("everyday=", seed), func(t *testing.T) {
			result := sim.Run(t, sim.Options{Seed: seed, Workloads: []workload.Kind{kind}, Without: []string{"everyday.cluster"}})
			assert.Empty(t, result.Violations)
			for path, n := range result.Reached {
				own[path] += n
			}
		})
	}
	for _, path := range paths {
		assert.NotZero(t, own[path], "no program has reached %q", path)
	}
	for _, operation := range operations {
		reached[operation] += own[operation]
	}
}
