package sim

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
)

// choiceNames finds misspelled and outdated names in Options.With and Options.Without. Many names are put together
// during a run, and only if another choice is on, so a name is known once any run has asked for it.
type choiceNames struct {
	mu    sync.Mutex
	known map[string]bool // false for a name that was only given
}

// namesOfProcess covers all runs, including those of directed tests.
var namesOfProcess choiceNames

func (n *choiceNames) add(o Options, asked []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.known == nil {
		n.known = map[string]bool{}
	}
	for _, name := range slices.Concat(o.With, o.Without) {
		if !n.known[name] {
			n.known[name] = false
		}
	}
	for _, name := range slices.Concat(asked, FaultNames()) {
		n.known[name] = true
	}
	for _, kind := range o.Workloads {
		n.known[kind.Name] = true
	}
}

// check returns an error that lists the unknown names.
func (n *choiceNames) check() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	unknown := slices.DeleteFunc(slices.Sorted(maps.Keys(n.known)), func(name string) bool { return n.known[name] })
	if len(unknown) == 0 {
		return nil
	}
	return fmt.Errorf("no run had a choice named %s; correct the name, or turn on the workload or choice that it needs", strings.Join(unknown, ", "))
}
