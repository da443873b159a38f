package sim_test

import (
	"context"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/sim"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/seeded"
	"github.com/millrace-mq/millrace/test/sim/workload"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

var suite = sim.Suite{Workloads: workloads(), Seeds: 32, Command: "make sim"}

func workloads() []workload.Kind {
	kinds := workload.Native()
	// A backup pauses appends that hold a mutex, which stops virtual time in the ordinary runtime.
	if seeded.Active() {
		kinds = append(kinds, sim.Backups())
	}
	return append(kinds, workload.Handlers(), workload.Memory(), sim.Defaults(), sim.Everyday())
}

func TestMain(m *testing.M) {
	os.Exit(suite.Main(m))
}

func TestSimulation(t *testing.T) {
	if testing.Short() {
		suite.Seeds = 2
	}
	reached := suite.Run(t)
	// With the ordinary runtime, what a seed reaches differs from run to run.
	if seeded.Active() && !suite.Selected() && !testing.Short() {
		runRareSettings(t, reached)
		runBacklogFilter(t, reached)
		runRewindExits(t, reached)
		runStalledCommits(t, reached)
		runRevocations(t, reached)
		runEverydayPrograms(t, reached)
		requireEverythingUsed(t, reached)
		runRemainingFaults(t, reached)
	}
}

// The fixed seeds may not combine these settings with a lack of memory.
func TestSuspendedRules(t *testing.T) {
	if testing.Short() || !seeded.Active() {
		t.Skip("needs the seeded runtime")
	}
	const seedWithoutMemoryForPriorities = 2
	reach := func(with, without []string, rules ...string) {
		o := sim.Options{Seed: seedWithoutMemoryForPriorities, Workloads: suite.Workloads[:1]}
		o.With = append(with, "jobs", "backlog_bytes", "jobs.floods", "jobs.priorities")
		o.Without = append(without, "faults", "upgrade_hold", "work.ordered", "jobs.second_queue", "work.match", "work.filter_changes")
		result := sim.Run(t, o)
		require.Empty(t, result.Violations)
		for _, rule := range rules {
			require.NotZero(t, result.Reached["suspended "+rule], rule)
		}
	}
	reach([]string{"work.fair", "work.latest", "work.key_in_flight"}, nil, model.SuspendedFair, model.SuspendedIndependentKeys, model.SuspendedLatest)
	reach(nil, []string{"work.key_in_flight"}, model.SuspendedPriorities) // a limit for each key keeps all priorities
}

// The fixed seeds may have too few of these.
func TestDefaultsKeepUnfinishedWork(t *testing.T) {
	const seedWithThreeNodes = 10
	for _, without := range [][]string{{"faults", "upgrade_hold", "nodes"}, {"faults", "upgrade_hold"}} {
		o := sim.Options{Seed: seedWithThreeNodes, Workloads: suite.Workloads, With: []string{"defaults"}, Without: without}
		result := sim.Run(t, o)
		require.Empty(t, result.Violations)
		require.NotZero(t, result.Reached["letter redriven after weeks"])
	}
}

// The fixed seeds may not choose these checks.
func TestLongTasks(t *testing.T) {
	if testing.Short() || !seeded.Active() {
		t.Skip("needs the seeded runtime, and takes two seconds")
	}
	const seedWithThreeNodes = 10
	with := []string{"interrupted_scrub", "slow_replacement", "many_groups"}
	result := sim.Run(t, sim.Options{Seed: seedWithThreeNodes, With: with, Without: []string{"faults", "disk_latency"}, Workloads: suite.Workloads[:1]})
	require.Empty(t, result.Violations)
	for _, path := range []string{"scrub resumed", "adaptive copy", "failover of many groups"} {
		require.NotZero(t, result.Reached[path], path)
	}
}

func TestSeedsReplay(t *testing.T) {
	if !seeded.Active() {
		t.Skip("seeds do not replay with the ordinary runtime")
	}
	// The claims of named producers depend on a variable of the process.
	named := sim.Options{Seed: 1, Workloads: workload.Native(), With: []string{"streams", "streams.named", "streams.named.claims"}}
	runs := []sim.Options{named}
	for seed := range uint64(soak.Size(1, 20)) {
		runs = append(runs, suite.Options(seed))
	}
	var digests []uint64
	for _, o := range runs {
		digests = append(digests, sim.Run(t, o).Digest)
	}
	for i, o := range runs {
		require.Equal(t, digests[i], sim.Run(t, o).Digest, "seed %d", o.Seed)
	}
	require.NotEqual(t, digests[0], digests[1])
}

// plantedFault breaks a rule if two of its three features are on.
type plantedFault struct{ *workload.Env }

func (plantedFault) Start(context.Context) error { return nil }
func (plantedFault) Drain(context.Context) error { return nil }

func (w plantedFault) Check(context.Context) error {
	first, bystander, second := w.On("first", 100), w.On("bystander", 100), w.On("second", 100)
	w.Require(!first || !second, "planted", "bystander: %v", bystander)
	return nil
}

func TestShrinkKeepsOnlyTheChoicesThatAFailureNeeds(t *testing.T) {
	planted := workload.Kind{Name: "planted", Percent: 100, New: func(e *workload.Env) workload.Workload { return plantedFault{e} }}
	o := sim.Options{Seed: 1, Workloads: []workload.Kind{planted}, Without: []string{"nodes"}}
	failure := sim.Run(t, o)
	require.Contains(t, failure.Choices, "bystander")
	_, shrunk := sim.Shrink(t, o, failure)
	require.Equal(t, []string{"first", "planted", "second"}, shrunk.Choices)
	require.Equal(t, "planted: bystander: false", shrunk.Violations[0].String())
}
