package sim

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/sim/seeded"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// Suite runs seeds as tests, with the workloads of one module.
type Suite struct {
	Workloads []workload.Kind
	Seeds     uint64 // how many run without flags, from 1
	Command   string // replays a seed, such as "make sim"

	first, count  uint64
	with, without string
	only          string
	shrink        bool
	nodeLog       bool
	reached       bool
	pairs         bool
}

// Main runs the tests of a package, and returns its exit code. It fails if a flag or a test has named an unknown choice.
func (s *Suite) Main(m *testing.M) int {
	s.registerFlags()
	if code := m.Run(); code != 0 {
		return code
	}
	// A few directed tests alone need not come across every choice that they turn off.
	filtered := flag.Lookup("test.run").Value.String() != "" || flag.Lookup("test.skip").Value.String() != ""
	ranAll := seeded.Active() && !testing.Short() && !filtered
	if err := namesOfProcess.check(); err != nil && (s.Selected() || ranAll) {
		fmt.Println("FAIL:", err)
		return 1
	}
	return 0
}

// registerFlags adds the flags that select seeds to the test binary.
func (s *Suite) registerFlags() {
	flag.Uint64Var(&s.first, "seed", 0, "run this seed and print its history; with -seeds, the first seed")
	flag.Uint64Var(&s.count, "seeds", 0, "run this many seeds")
	flag.StringVar(&s.with, "with", "", "turn on these choices, separated by commas")
	flag.StringVar(&s.without, "without", "", "turn off these choices, separated by commas")
	flag.StringVar(&s.only, "only", "", "run only these workloads, in every seed")
	flag.BoolVar(&s.shrink, "shrink", false, "turn off every choice that the failure does not need")
	flag.BoolVar(&s.nodeLog, "nodelog", false, "add the logs of the nodes to the history")
	flag.BoolVar(&s.reached, "reached", false, "print how often each path was reached")
	flag.BoolVar(&s.pairs, "pairs", false, "print how often each feature met each setting, limit and action")
}

// Selected reports whether flags choose the seeds or their features.
func (s *Suite) Selected() bool {
	return s.first != 0 || s.count != 0 || s.with != "" || s.without != "" || s.only != ""
}

// Run runs the seeds, and returns in how many of them each path was reached.
func (s *Suite) Run(t *testing.T) map[string]int {
	if !seeded.Active() {
		t.Log("seeds do not replay with the ordinary runtime; use", s.Command)
	}
	first, count := max(s.first, 1), s.count
	switch {
	case count == 0 && s.first != 0:
		count = 1
	case count == 0:
		count = s.Seeds
	}
	reached := map[string]int{}
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			for path := range s.runSeed(t, seed, count == 1).Reached {
				reached[path]++
			}
		})
	}
	if s.reached {
		for _, path := range slices.Sorted(maps.Keys(reached)) {
			if !strings.HasPrefix(path, workload.PairPrefix) {
				fmt.Fprintf(t.Output(), "%6d %s\n", reached[path], path)
			}
		}
	}
	if s.pairs {
		fmt.Fprintln(t.Output(), pairReport(reached))
	}
	return reached
}

// Options returns the options of a seed.
func (s *Suite) Options(seed uint64) Options {
	o := Options{Seed: seed, Workloads: s.Workloads, With: splitList(s.with), Without: splitList(s.without), NodeLog: s.nodeLog}
	if s.only == "" {
		return o
	}
	o.Workloads = nil
	for _, kind := range s.Workloads {
		if kind.Percent = 100; slices.Contains(splitList(s.only), kind.Name) {
			o.Workloads = append(o.Workloads, kind)
		}
	}
	return o
}

// checkOnly refuses an unknown workload.
func (s *Suite) checkOnly() error {
	for _, name := range splitList(s.only) {
		if !slices.ContainsFunc(s.Workloads, func(kind workload.Kind) bool { return kind.Name == name }) {
			return fmt.Errorf("no workload is named %s", name)
		}
	}
	return nil
}

func splitList(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' })
}

func (s *Suite) runSeed(t *testing.T, seed uint64, printHistory bool) Result {
	o := s.Options(seed)
	if err := s.checkOnly(); err != nil {
		t.Fatal(err)
	}
	result := Run(t, o)
	if s.shrink && len(result.Violations) > 0 {
		o, result = Shrink(t, o, result)
	}
	if printHistory {
		fmt.Fprintln(t.Output(), strings.Join(result.History, "\n"))
		fmt.Fprintf(t.Output(), "digest: %016x\n", result.Digest)
	}
	if printHistory || len(result.Violations) > 0 {
		fmt.Fprintln(t.Output(), "choices:", strings.Join(result.Described, " "))
	}
	if len(result.Violations) > 0 {
		t.Errorf("%s\nreplay: %s", result.Violations.Describe(), s.replayCommand(o, result))
	}
	return result
}

// replayCommand leaves out the names that this seed did not ask for, which a run of it alone would call unknown.
func (s *Suite) replayCommand(o Options, result Result) string {
	asked := func(names []string) string {
		unused := func(name string) bool { return !slices.Contains(result.Asked, name) }
		return strings.Join(slices.DeleteFunc(slices.Clone(names), unused), ",")
	}
	command := fmt.Sprintf("%s SEED=%d", s.Command, o.Seed)
	if s.only != "" {
		command += " ONLY=" + s.only
	}
	if with := asked(o.With); with != "" {
		command += " WITH=" + with
	}
	if without := asked(o.Without); without != "" {
		command += " WITHOUT=" + without
	}
	return command
}

// Shrink turns off one choice after another, and keeps it off if the same rule is still broken.
func Shrink(t *testing.T, o Options, failure Result) (Options, Result) {
	rule := failure.Violations[0].Rule
	for _, name := range failure.Choices {
		if !slices.Contains(failure.Choices, name) { // it depended on one that is off now
			continue
		}
		smaller := o
		smaller.Without = append(slices.Clone(o.Without), name)
		result := Run(t, smaller)
		if len(result.Violations) > 0 && result.Violations[0].Rule == rule {
			o, failure = smaller, result
		}
	}
	return o, failure
}
