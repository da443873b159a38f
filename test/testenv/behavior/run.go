package behavior

import (
	"fmt"
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// testCase is one rule.
type testCase struct {
	name  string
	needs []Feature
	run   func(*scene)
}

func (in Interface) cases() []testCase {
	cases := slices.Concat(queueCases, priorityCases, publishCases, streamCases, jobCases, controlCases, handleCases, outageCases, filterCases, isolationCases)
	if in.Flows {
		cases = slices.Concat(cases, flowCases, flowIsolationCases)
	}
	if in.Declare != nil {
		cases = append(cases, declarationCases...)
	}
	if !in.lacks(Administering) {
		cases = append(cases, adminCases...)
	}
	if in.Handlers {
		cases = slices.Concat(cases, handlerCases, setCases)
	}
	if in.Ask != nil {
		cases = append(cases, callCases...)
	}
	return cases
}

func (c testCase) skipIfLacking(t *testing.T, in Interface) {
	for _, f := range c.needs {
		if why, lacks := in.Lacks[f]; lacks {
			t.Skipf("the interface lacks %s: %s", f, why)
		}
	}
}

// layout is where a case runs.
type layout struct{ nodes, partitions int }

// Run runs the cases through an interface, as subtests named CASE/nodes=N,partitions=P. Every case runs in three
// layouts, and every fourth on three nodes with one partition. -short runs a quarter of that.
func Run(t *testing.T, in Interface) {
	t.Run("the manual's table", in.checkManual)
	layouts := []struct {
		layout
		step int
	}{{layout{1, 1}, soak.Step(1)}, {layout{1, 4}, soak.Step(1)}, {layout{3, 4}, soak.Step(1)}, {layout{3, 1}, soak.Step(4)}}
	for i, c := range in.cases() {
		t.Run(c.name, func(t *testing.T) {
			c.skipIfLacking(t, in)
			for j, l := range layouts {
				t.Run(fmt.Sprintf("nodes=%d,partitions=%d", l.nodes, l.partitions), func(t *testing.T) {
					if (i+j)%l.step != 0 {
						t.Skip("runs with TEST_SOAK=1")
					}
					testenv.Run(t, func(t *testing.T) { c.run(newScene(t, in, l.layout)) })
				})
			}
		})
	}
}
