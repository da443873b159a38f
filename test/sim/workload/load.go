package workload

import (
	"context"
	"sync"
	"time"
)

// Patience is the time within which each phase of a run must end.
const Patience = 5 * time.Minute

// Phase runs one step, which must succeed in time. It reports whether the run has broken no rule so far.
func (h *History) Phase(name string, step func(context.Context) error) bool {
	h.Note("simulation", "%s", name)
	ctx, cancel := context.WithTimeout(context.Background(), Patience)
	defer cancel()
	err := step(ctx)
	h.Require(err == nil, "progress", "%s: %v", name, err)
	return !h.Failed()
}

// Load takes the workloads of a run through their phases. The caller injects faults between Start and Drain, and heals
// them before Drain. Each phase reports whether the run has broken no rule so far.
type Load struct {
	env       *Env
	workloads []namedWorkload
	together  bool // the workloads go through a phase at the same time, which saves real time
}

type namedWorkload struct {
	Workload
	name string
}

// NewLoad returns a load without workloads.
func NewLoad(e *Env) *Load { return &Load{env: e} }

// Add adds a workload before Start.
func (l *Load) Add(name string, w Workload) {
	l.workloads = append(l.workloads, namedWorkload{w, name})
}

// Start starts the clients.
func (l *Load) Start() bool { return l.each("start", Workload.Start) }

// Drain stops the load, and waits until the work has ended.
func (l *Load) Drain() bool {
	return l.env.Phase("stop the load", l.env.StopLoad) && l.each("drain", Workload.Drain)
}

// Check compares the final state and the history with the model.
func (l *Load) Check() bool { return l.each("check", Workload.Check) }

func (l *Load) each(verb string, step func(Workload, context.Context) error) bool {
	var running sync.WaitGroup
	for _, w := range l.workloads {
		phase := func() {
			l.env.Phase(verb+" "+w.name, func(ctx context.Context) error { return step(w.Workload, ctx) })
		}
		switch {
		case l.together:
			running.Go(phase)
		case !l.env.Failed():
			phase()
		}
	}
	running.Wait()
	return !l.env.Failed()
}
