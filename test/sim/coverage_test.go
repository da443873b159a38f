package sim_test

import (
	"go/build"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/operation"
	"github.com/millrace-mq/millrace/test/sim"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/seeded"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// unused has the reason for each setting and operation that the simulation does not use.
var unused = map[string]string{
	"operation VERIFY":            "reserved",
	"operation JOBS":              "reserved",
	"operation CONFIG":            "served by the command, whose process the simulated nodes lack",
	"operation LOG_LEVEL":         "served by the command, whose process the simulated nodes lack",
	"operation LOG_LINES":         "served by the command, whose process the simulated nodes lack",
	"operation GROUP_CALL":        "only the gateway sends it; its simulation uses it",
	"operation GROUP_INSPECT":     "only the gateway sends it; its simulation uses it",
	"operation GROUP_DEAD_LETTER": "it stores its letter as a queue does; integration tests send it to clusters",
	"operation SCRAM_LIST":        "only the gateway sends it; it is routed like USER_LIST",

	"operation GROUP_DEAD_LETTERS":   "it is GROUP_DEAD_LETTER with a list; integration tests send it to clusters",
	"operation SCHEDULE_CANCEL_MANY": "it is routed and committed like SCHEDULE_CANCEL",
	"operation SCHEDULE_MOVE_MANY":   "it is routed and committed like SCHEDULE_MOVE",
}

// rarePaths are what the fixed seeds must reach. Most counters are the brokers' own.
var rarePaths = []string{
	"checkpoint", "checkpoint chunk", "removed chunk", "scan point", "metadata snapshot", "edit of users or rules", "idle days",
	"counter journal_overflows", "counter journal_replayed_bytes", "counter index_rebuilds", "counter append_errors",
	"counter cluster_snapshots", "counter cluster_rebuilds", "counter cluster_balance_transfers", "counter upgrade_held",
	"counter segments_removed", "counter segments_compacted", "counter segments_archived",
	"counter duplicates", "counter producers_closed", "counter sequence_refusals", "counter transaction_repeats", "counter id_conflicts", "publish unknown",
	"counter messages_superseded", "counter messages_expired", "counter messages_expired_trim", "counter dead_letters",
	"event LEASE_LOST", "event CANCELLED", "event SNOOZED", "settlement of a lost lease", "settlement unknown",
	"account deliveries.result_dropped", "account not_entered.duplicate", "account entered.due",
	"member has lost", "member stuck", "atomic commit refused", "send refused: fenced",
	"admin request with an unknown outcome", "request delivered after its client has left", "request repeated on another connection",
	"ID refused for memory", "delay refused for memory", "dead letter with a tiny budget", "interrupted restore",
	"counter queue_backfill_steps", "rewind done", "queue probed", "counter cron_published", "schema violation", "restore of a directory", "restore of a topic",
	"publisher refused beside emitting handlers", "waiting rewind withdrawn", "replay withdrawn", "rewind beside a refused letter",
	"counter transactional_commits", "counter transactional_aborts", "counter transactional_timeouts", "counter transactional_fenced",
	"delayed marker", "failure at a transaction's first run", "failure at a transaction's decision", "failure at a transaction's marker",
	"late message of a transaction", "late end of a transaction", "handover with a pending offset",
	"event FILTERED", "account not_entered.filtered",
	"read at the uncommitted level", "cleanup changed",
}

// requireEverythingUsed checks that each setting and operation was used or has a reason, and not both.
func requireEverythingUsed(t *testing.T, reached map[string]int) {
	var all []string
	for _, spec := range slices.Concat(protocol.Settings, protocol.QueueSettings) {
		all = append(all, "setting "+spec.Name)
	}
	for _, row := range operation.Table {
		all = append(all, "operation "+row.Name)
	}
	for _, name := range all {
		assert.True(t, reached[name] > 0 || unused[name] != "", "no seed uses the %s: use it in a workload, or list it with a reason", name)
	}
	for name := range unused {
		assert.Contains(t, all, name)
		assert.Zero(t, reached[name], "the %s is used: remove it from the list", name)
	}
	for _, path := range rarePaths {
		assert.NotZero(t, reached[path], "no seed has reached %q", path)
	}
}

// runRareSettings runs a seed with the settings that need another one, and so are too rare for the fixed seeds.
func runRareSettings(t *testing.T, reached map[string]int) {
	t.Run("rare settings", func(t *testing.T) {
		result := sim.Run(t, sim.Options{Seed: 402, Workloads: suite.Workloads[:1],
			With:    []string{"jobs", "work.key_in_flight", "work.backoff_frees_key", "work.settle_NACKED"},
			Without: []string{"faults", "nodes", "upgrade_hold", "work.ordered", "work.fair", "work.latest", "work.match", "work.filter_changes"}})
		assert.Empty(t, result.Violations)
		reached["setting backoff_frees_key"] += result.Reached["setting backoff_frees_key"]
	})
}

// runBacklogFilter runs a seed that applies a filter to a backlog, which needs too many choices for the fixed seeds.
func runBacklogFilter(t *testing.T, reached map[string]int) {
	t.Run("backlog filter", func(t *testing.T) {
		backfill := slices.DeleteFunc(workload.Native(), func(k workload.Kind) bool { return k.Name != "backfill" })
		result := sim.Run(t, sim.Options{Seed: 1, Workloads: backfill,
			With:    []string{"backfill", "backfill.filters", "backfill.filter_backlog"},
			Without: []string{"upgrade_hold"}})
		assert.Empty(t, result.Violations)
		assert.NotZero(t, result.Reached["waiting job filtered"])
		reached["operation BACKLOG_FILTER"] += result.Reached["operation BACKLOG_FILTER"]
	})
}

// runRewindExits runs seeds that withdraw rewinds and refuse dead letters, which needs too many choices for the fixed seeds.
func runRewindExits(t *testing.T, reached map[string]int) {
	t.Run("rewind exits", func(t *testing.T) {
		rewind := slices.DeleteFunc(workload.Native(), func(k workload.Kind) bool { return k.Name != "rewind" })
		for seed := range uint64(4) {
			result := sim.Run(t, sim.Options{Seed: seed + 1, Workloads: rewind,
				With:    []string{"rewind", "auth", "rewind.withdrawals", "rewind.refused_letters"},
				Without: []string{"upgrade_hold"}})
			assert.Empty(t, result.Violations)
			for _, path := range []string{"operation REWIND_WITHDRAW", "waiting rewind withdrawn", "replay withdrawn", "rewind beside a refused letter"} {
				reached[path] += result.Reached[path]
			}
		}
	})
}

// runStalledCommits runs seeds in which members lose their partitions before an atomic commit, which the fixed seeds
// may not combine.
func runStalledCommits(t *testing.T, reached map[string]int) {
	t.Run("stalled commits", func(t *testing.T) {
		const path = "atomic commit refused"
		groups := slices.DeleteFunc(workload.Native(), func(k workload.Kind) bool { return k.Name != "groups" })
		for seed := uint64(1); seed <= 20 && reached[path] == 0; seed++ {
			result := sim.Run(t, sim.Options{Seed: seed, Workloads: groups,
				With: []string{"groups", "groups.commits", "groups.stalls", "groups.max_hold", "groups.seeks"}})
			assert.Empty(t, result.Violations)
			reached[path] += result.Reached[path]
		}
	})
}

// runRemainingFaults runs a seed for each fault that is too rare for the fixed seeds.
func runRemainingFaults(t *testing.T, reached map[string]int) {
	const seedWithFiveNodes = 1
	for _, name := range sim.FaultNames() {
		if reached["fault "+name] > 0 {
			continue
		}
		t.Run(name, func(t *testing.T) {
			o := suite.Options(seedWithFiveNodes)
			o.With = []string{"faults", "upgrade_hold", name}
			o.Without = faultsExcept(name)
			result := sim.Run(t, o)
			assert.Empty(t, result.Violations)
			assert.NotZero(t, result.Reached["fault "+name])
		})
	}
}

func faultsExcept(name string) []string {
	return slices.DeleteFunc(sim.FaultNames(), func(other string) bool { return other == name })
}

// The fixed seeds need not reach these paths, so each gets the choices that lead to it. An exception of the model that
// no seed needs any more would hide the return of its fault.
func TestRarePathsAndKnownFaultsAreReached(t *testing.T) {
	if !seeded.Active() || testing.Short() {
		t.Skip("needs seeds that replay")
	}
	choicesFor := map[string]sim.Options{
		"job reclaimed":                                 {With: []string{"jobs", "faults", "work.worker_outages"}, Without: append(sim.FaultNames(), "nodes", "upgrade_hold")},
		"burst of commits":                              {With: []string{"commit_burst", "checkpoint_bytes"}, Without: []string{"faults"}},
		"crash after a truncation":                      {With: []string{"faults", "nodes", "crash_after_truncation", "crash_in_disk_call"}, Without: faultsExcept("crash_in_disk_call")},
		"filter changed during a redrive":               {With: []string{"jobs", "work.settle_DYING", "redrives", "redrives.filter_race"}, Without: []string{"faults", "nodes", "upgrade_hold"}},
		"request cost":                                  {With: []string{"request_cost"}, Without: []string{"faults"}},
		"recovery after a refused write":                {With: []string{"recovery"}, Without: []string{"faults", "nodes"}},
		"redriven job whose original was replaced":      {With: []string{"jobs", "work.latest", "work.settle_DYING", "redrives"}, Without: []string{"faults", "nodes"}},
		"repeat of a job that was cancelled in a queue": {With: []string{"jobs", "producer-0.ids", "work.cancels", "work.repeats", "work.rate"}, Without: []string{"faults", "nodes"}},
	}
	for _, rule := range model.Exceptions() {
		require.Contains(t, choicesFor, "exception "+string(rule))
	}
	const mostSeeds = 40
	for path, o := range choicesFor {
		t.Run(path, func(t *testing.T) {
			o.Workloads = suite.Workloads[:1]
			for o.Seed = 1; o.Seed <= mostSeeds; o.Seed++ {
				result := sim.Run(t, o)
				require.Empty(t, result.Violations, "seed %d", o.Seed)
				if result.Reached[path] > 0 {
					return
				}
			}
			t.Error("no seed has reached it")
		})
	}
}

func TestFaultsMeetGrownRuns(t *testing.T) {
	if !seeded.Active() || testing.Short() {
		t.Skip("needs seeds that replay")
	}
	streams := slices.DeleteFunc(workload.Native(), func(k workload.Kind) bool { return k.Name != "streams" })
	o := sim.Options{Workloads: streams, With: []string{"streams", "streams.bulk", "streams.bulk.cuts", "faults", "network_latency"}}
	const mostSeeds = 20
	for o.Seed = 1; o.Seed <= mostSeeds; o.Seed++ {
		result := sim.Run(t, o)
		require.Empty(t, result.Violations, "seed %d", o.Seed)
		if result.Reached["repeated fault during a grown run"] > 0 {
			return
		}
	}
	t.Error("no seed has disturbed a grown run twice")
}

func TestCleanupReachesMerges(t *testing.T) {
	if !seeded.Active() || testing.Short() {
		t.Skip("needs seeds that replay")
	}
	cleanup := slices.DeleteFunc(workload.Native(), func(k workload.Kind) bool { return k.Name != "cleanup" })
	o := sim.Options{Workloads: cleanup, With: []string{"cleanup", "states.cleanup", "states.segment_age"}, Without: []string{"faults", "upgrade_hold"}}
	const mostSeeds = 10
	for o.Seed = 1; o.Seed <= mostSeeds; o.Seed++ {
		result := sim.Run(t, o)
		require.Empty(t, result.Violations, "seed %d", o.Seed)
		if result.Reached["counter segments_merged"] > 0 {
			return
		}
	}
	t.Error("no seed has merged segments")
}

// Few of the fixed seeds make backups, so the faults of a backup get a seed each.
func TestFaultsOfABackupAreReached(t *testing.T) {
	if !seeded.Active() || testing.Short() {
		t.Skip("needs seeds that replay")
	}
	for _, c := range []struct{ with, without, paths []string }{
		{
			with:  []string{"backup.store_errors", "backup.store_throttles", "backup.store_lies", "backup.store_decays", "backup.every"},
			paths: []string{"failed request to a backup store", "throttled backup store", "write that a backup store changes", "decay in a backup store"},
		},
		{with: []string{"backup.clock", "backup.new_chains", "backup.prune"}, paths: []string{"wrong clock of a backup", "pruned backup chain"}},
		{
			with: []string{"backup.clone", "backup.new_chains", "backup.prune"}, without: []string{"backup.clock", "backup.store_lies"},
			paths: []string{"clone beside a backup", "backup of another history"},
		},
	} {
		t.Run(c.with[0], func(t *testing.T) {
			o := sim.Options{Workloads: []workload.Kind{sim.Backups()}, With: append(c.with, "backup"), Without: append(c.without, "faults", "nodes")}
			const mostSeeds = 20
			for o.Seed = 1; o.Seed <= mostSeeds && len(c.paths) > 0; o.Seed++ {
				result := sim.Run(t, o)
				require.Empty(t, result.Violations, "seed %d", o.Seed)
				c.paths = slices.DeleteFunc(c.paths, func(path string) bool { return result.Reached[path] > 0 })
			}
			require.Empty(t, c.paths, "no seed has reached them")
		})
	}
}

// Few of the fixed seeds delay a task across a change of its log, so each kind of change gets the choices that lead to it.
func TestDelaysAcrossChangesOfALogAreReached(t *testing.T) {
	if !seeded.Active() || testing.Short() {
		t.Skip("needs seeds that replay")
	}
	kinds := slices.DeleteFunc(workload.Native(), func(kind workload.Kind) bool { return kind.Name != "cleanup" })
	for _, c := range []struct {
		fault                string
		with, without, paths []string
	}{
		{
			fault: "isolate", with: []string{"frequent_failovers", "stalled_readers", "states.retention"}, without: []string{"file_races.journal", "states.cleanup"},
			paths: []string{"truncation during a held call", "deletion during a held call", "snapshot during a held call", "stalled reader"},
		},
		{fault: "move", without: []string{"frequent_failovers"}, paths: []string{"rebuild during a held call"}},
		{
			fault: "writeback_error", with: []string{"file_races.journal"}, without: []string{"frequent_failovers"},
			paths: []string{"paced write-back", "failed write-back", "close during a held call"},
		},
	} {
		t.Run(c.fault, func(t *testing.T) {
			o := sim.Options{Workloads: kinds}
			o.With = append(c.with, "file_races", "faults", "held_calls", c.fault)
			o.Without = slices.Concat(c.without, faultsExcept(c.fault))
			const mostSeeds = 60
			for o.Seed = 1; o.Seed <= mostSeeds && len(c.paths) > 0; o.Seed++ {
				result := sim.Run(t, o)
				require.Empty(t, result.Violations, "seed %d", o.Seed)
				c.paths = slices.DeleteFunc(c.paths, func(path string) bool { return result.Reached[path] > 0 })
			}
			require.Empty(t, c.paths, "no seed has reached them")
		})
	}
}

func TestModelSharesNoCodeWithTheProduct(t *testing.T) {
	rules, err := build.ImportDir("model", 0)
	require.NoError(t, err)
	for _, path := range rules.Imports {
		assert.NotContains(t, path, ".", "the model imports more than the standard library")
	}
}
