// Package sim simulates a whole cluster: real brokers and clients, in virtual time, with the features and faults that a
// seed selects.
//
//	model     the rules, written from the manual
//	workload  the clients of each feature, which record what they were told
//	seeded    makes a run a function of its seed
//	sim       the nodes, the faults, and the phases of a run
//
// docs/contributing/simulation.md explains how to run, debug and extend it.
package sim

import (
	"context"
	"fmt"
	"hash/fnv"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/sim/model"
	"github.com/millrace-mq/millrace/internal/sim/seeded"
	"github.com/millrace-mq/millrace/internal/sim/workload"
)

// patience is the virtual time within which each phase after the faults must end.
const patience = 5 * time.Minute

// Options select a run.
type Options struct {
	Seed      uint64
	With      []string // choices that are turned on
	Without   []string // choices that are turned off
	Workloads []workload.Kind
	NodeLog   bool // add the logs of the nodes to the history
}

// Result is what a run did.
type Result struct {
	Choices    []string // the names that Options.Without accepts
	Described  []string // the same with their values
	History    []string
	Reached    map[string]int
	Violations model.Verdict
	Digest     uint64 // of the history and of every disk call; equal if a run replays
}

// run is one simulation. Its methods are called by one goroutine.
type run struct {
	*workload.Choices
	*workload.History
	t       *testing.T
	cluster *simCluster
	env     *workload.Env
}

// Run runs one seed.
func Run(t *testing.T, o Options) (result Result) {
	t.Helper()
	seeded.Run(t, o.Seed, func(t *testing.T) {
		r := &run{Choices: workload.NewChoices(o.Seed, o.With, o.Without), History: workload.NewHistory(), t: t}
		r.cluster = newCluster(r, o.NodeLog)
		defer func() { result = r.result() }()
		r.execute(o.Workloads)
	})
	return result
}

func (r *run) result() (result Result) {
	result.Choices, result.Described = r.Chosen()
	result.History, result.Reached, result.Violations = r.Summary()
	digest := fnv.New64a()
	fmt.Fprint(digest, result.History, r.cluster.diskDigest())
	result.Digest = digest.Sum64()
	return result
}

// execute runs the phases, until one fails.
func (r *run) execute(kinds []workload.Kind) {
	if !r.phase("start the nodes", r.cluster.start) {
		return
	}
	r.env = workload.NewEnv(r.Choices, r.History, r.cluster.brokers())
	defer r.env.Close()
	workloads := r.chooseWorkloads(kinds)
	each := func(verb string, step func(workload.Workload, context.Context) error) bool {
		for _, w := range workloads {
			if !r.phase(verb+" "+w.name, func(ctx context.Context) error { return step(w, ctx) }) {
				return false
			}
		}
		return true
	}
	if !each("start", workload.Workload.Start) {
		return
	}
	r.injectFaults()
	if !r.phase("heal", r.cluster.recover) || !r.phase("stop the load", r.env.StopLoad) || !each("drain", workload.Workload.Drain) {
		return
	}
	if r.On("final_power_cut", 30) && !r.phase("cut all power", r.powerCycle) {
		return
	}
	if !each("check", workload.Workload.Check) {
		return
	}
	r.cluster.countStats()
	if r.On("request_cost", 4) && !r.phase("measure requests", r.checkRequestCost) {
		return
	}
	r.env.Close()
	if r.On("idle", 5) {
		r.checkIdle()
	}
}

// namedWorkload is a workload that the seed has selected.
type namedWorkload struct {
	workload.Workload
	name string
}

// chooseWorkloads selects at least one, unless all are turned off.
func (r *run) chooseWorkloads(kinds []workload.Kind) (chosen []namedWorkload) {
	always := workload.OneOf(r.Rand("workloads"), kinds...)
	anyDrawn := false
	for _, kind := range kinds {
		anyDrawn = anyDrawn || r.Drawn(kind.Name, kind.Percent)
	}
	for _, kind := range kinds {
		percent := kind.Percent
		if !anyDrawn && kind.Name == always.Name {
			percent = 100
		}
		if r.On(kind.Name, percent) {
			w := kind.New(r.env)
			if b, needsDisks := w.(*backups); needsDisks {
				b.cluster = r.cluster
			}
			chosen = append(chosen, namedWorkload{w, kind.Name})
		}
	}
	return chosen
}

// phase runs one step, which must succeed in time. It reports whether the run has broken no rule so far.
func (r *run) phase(name string, step func(context.Context) error) bool {
	r.Note("simulation", "%s", name)
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	err := step(ctx)
	r.Require(err == nil, "progress", "%s: %v", name, err)
	return !r.Failed()
}

// powerCycle cuts the power of all nodes at once, and starts them again.
func (r *run) powerCycle(ctx context.Context) error {
	r.BeginOutage("power_cut_all")
	r.cluster.cutAllPower(r.Rand("final power cut"))
	return r.cluster.recover(ctx)
}
