//go:build !skiplong

package sim

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/sim/workload"
)

func TestUnknownChoicesAreNamed(t *testing.T) {
	var names choiceNames
	names.add(Options{With: []string{"power_cut", "power_cutt"}, Without: []string{"work.fair", "work.fare"}}, nil)
	names.add(Options{}, []string{"work.fair"})
	names.add(Options{With: []string{"work.fair"}}, nil)
	require.ErrorContains(t, names.check(), "named power_cutt, work.fare;")
}

func TestUnknownWorkloadsAreNamed(t *testing.T) {
	s := Suite{Workloads: workload.Native(), only: "cron,flowz"}
	require.EqualError(t, s.checkOnly(), "no workload is named flowz")
}
