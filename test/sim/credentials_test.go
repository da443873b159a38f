package sim_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/sim"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// runRevocations runs seeds until every way to revoke a credential was used. Few of the fixed seeds have certificates.
func runRevocations(t *testing.T, reached map[string]int) {
	missing := []string{
		"removed user", "denied topic", "stale clients", "revoked token", "expired token",
		"changed password", "deleted password", "changed keys of one mechanism", "deleted keys of one mechanism",
		"expired certificate", "denied certificate", "revoked certificate", "removed authority",
		"credential login refused", "credential publish refused", "credential delivery done",
	}
	o := sim.Options{With: []string{"credentials", "tls"}, Without: []string{"upgrade_hold", "idle"}}
	o.Workloads = slices.DeleteFunc(workload.Native(), func(k workload.Kind) bool { return k.Name != "credentials" })
	const mostSeeds = 40
	for o.Seed = 1; o.Seed <= mostSeeds && len(missing) > 0; o.Seed++ {
		result := sim.Run(t, o)
		require.Empty(t, result.Violations, "seed %d", o.Seed)
		for path, count := range result.Reached {
			reached[path] += count
		}
		missing = slices.DeleteFunc(missing, func(path string) bool { return reached[path] > 0 })
	}
	require.Empty(t, missing, "no seed has reached them")
}
