package sim_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/sim"
	"github.com/millrace-mq/millrace/test/sim/seeded"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// Few of the fixed seeds fill a disk or lose checkpoints, and each takes only some of the paths.
func TestEveryRemedyAndEveryRewriteIsReached(t *testing.T) {
	if !seeded.Active() || testing.Short() {
		t.Skip("needs seeds that replay")
	}
	cheapest := slices.DeleteFunc(workload.Native(), func(k workload.Kind) bool { return k.Name != "schemas" })
	for choice, paths := range map[string][]string{
		"filling": {
			"publish refused by a disk that has filled",
			"full disk freed by retention_bytes", "full disk freed by trim", "full disk freed by compact", "full disk freed by delete",
			"full disk freed by retention", "remedy interrupted by a power cut", "remedy interrupted by a failover",
		},
		"relief": {"large replica moved", "new disk crowded by another program"},
		"rewrites": {
			"checkpoints lost after compaction", "checkpoints lost after merging", "checkpoints lost after pruning",
			"checkpoints lost after thinning", "checkpoints lost after division", "checkpoints lost after trim",
			"counter segments_merged",
		},
	} {
		t.Run(choice, func(t *testing.T) {
			o := sim.Options{Workloads: cheapest, With: []string{choice}, Without: []string{"faults", "upgrade_hold"}}
			const mostSeeds = 20
			for o.Seed = 1; o.Seed <= mostSeeds && len(paths) > 0; o.Seed++ {
				result := sim.Run(t, o)
				require.Empty(t, result.Violations, "seed %d", o.Seed)
				paths = slices.DeleteFunc(paths, func(path string) bool { return result.Reached[path] > 0 })
			}
			require.Empty(t, paths, "no seed has reached them")
		})
	}
}
