package workload

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestOptions select the load of a test that injects its own faults.
type TestOptions struct {
	Seed      uint64
	Brokers   Brokers
	Workloads []string // names of Native

	// With lists choices as "name" or "name=value". Only these and the usual ones of each workload are on, so that a
	// new feature of the simulation does not change a test that cannot be replayed.
	With []string
	// Speedup divides the pauses of the clients. Without it, a workload publishes 10 to 20 messages per second.
	Speedup int
	// Stalls says that brokers and clients can stand still for any time, as they can in real time. No rule then
	// depends on how long something takes.
	Stalls bool
	// Unnoticed says that clients must not notice the faults. The rules for a run without faults then apply.
	Unnoticed bool
}

// usualChoices are those that every test has, by workload.
func usualChoices() map[string][]string {
	return map[string][]string{
		"jobs":    {"jobs.partitions=2", "jobs.segment_bytes", "jobs.priorities", "jobs.delays", "work.max_attempts=0", "work.workers=3"},
		"streams": {"events.partitions=2", "events.segment_bytes", "streams.idempotent", "streams.readers", "streams.lookups"},
		"groups":  {"orders.partitions=4", "groups.members=3", "groups.positions"},
		"cleanup": {"cleanup.scans"},
	}
}

// longestStall is longer than any test.
const longestStall = 10 * time.Hour

// Test is a load under the faults of a test:
//
//	load := workload.StartTest(t, options)
//	// inject faults, and heal them
//	load.Finish()
//
// Its producers never give up, so every publish must be confirmed.
type Test struct {
	*Load
	t       *testing.T
	choices []string
}

// StartTest starts a load on healthy brokers. It ends with the test at the latest.
func StartTest(t *testing.T, o TestOptions) *Test {
	t.Helper()
	var choices []string
	for _, name := range o.Workloads {
		choices = append(choices, usualChoices()[name]...)
	}
	choices = append(choices, o.With...)

	e := NewEnv(fixedChoices(o.Seed, choices), NewHistory(), o.Brokers)
	t.Cleanup(e.Close)
	e.speedup, e.patient = max(o.Speedup, 1), true
	e.AddSlack(TimeResolution)
	if o.Stalls {
		e.allowStalls(longestStall)
	}
	if !o.Unnoticed {
		e.BeginOutage("faults of the test")
	}

	test := &Test{Load: &Load{env: e, together: true}, t: t, choices: choices}
	kinds := Native()
	for _, name := range o.Workloads {
		i := slices.IndexFunc(kinds, func(k Kind) bool { return k.Name == name })
		if i < 0 {
			t.Fatalf("no workload is named %s", name)
		}
		test.Add(name, kinds[i].New(e))
	}
	test.Must(test.Start())
	return test
}

// Finish drains and checks the load on healthy brokers, and stops its clients. It returns how often each path was
// reached.
func (test *Test) Finish() map[string]int {
	test.t.Helper()
	test.Must(test.Drain())
	return test.FinishDrained()
}

// FinishDrained is Finish for a test that has called Drain.
func (test *Test) FinishDrained() map[string]int {
	test.t.Helper()
	test.Must(test.Check())
	test.env.Close()
	test.Must(!test.env.Failed())
	used, _ := test.env.Chosen()
	for _, choice := range test.choices {
		if name, _, _ := strings.Cut(choice, "="); !slices.Contains(used, name) {
			test.t.Errorf("no workload has used the choice %s", name)
		}
	}
	_, reached, _ := test.env.Summary()
	return reached
}

// Confirmed returns how many messages of jobs, streams, groups and cleanup were confirmed so far.
func (test *Test) Confirmed() int { return int(test.env.confirmed.Load()) }

// Await polls until done returns true. It ends the test if that takes too long, or if a rule is broken.
func (test *Test) Await(what string, done func() bool) {
	test.t.Helper()
	test.Must(test.env.Phase("wait for "+what, func(ctx context.Context) error {
		for !done() && !test.env.Failed() && Sleep(ctx, 5*time.Millisecond) {
		}
		return ctx.Err()
	}))
}

// Note adds a fault to the history.
func (test *Test) Note(format string, args ...any) { test.env.Note("fault", format, args...) }

// Must ends the test unless a phase has passed. It prints the violations, and stores the history in a file.
func (test *Test) Must(passed bool) {
	test.t.Helper()
	if passed {
		return
	}
	lines, _, violations := test.env.Summary()
	name, err := storeHistory(lines)
	if err != nil {
		test.t.Fatalf("%s\nthe history was not stored: %v", violations.Describe(), err)
	}
	test.t.Fatalf("%s\nhistory: %s", violations.Describe(), name)
}

// storeHistory writes a file that outlasts the test.
func storeHistory(lines []string) (name string, err error) {
	f, err := os.CreateTemp("", "millrace-history-*.txt")
	if err != nil {
		return "", err
	}
	_, err = fmt.Fprintln(f, strings.Join(lines, "\n"))
	return f.Name(), errors.Join(err, f.Close())
}
