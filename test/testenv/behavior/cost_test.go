package behavior

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"testing"
	"text/tabwriter"

	"github.com/stretchr/testify/require"
)

func TestCostsInGoAndOverHTTP(t *testing.T) {
	Measure(t, Subject{Name: "go", Interface: Interface{Driver: goDriver{}, Status: statusInGo, Handlers: true}})
	Measure(t, Subject{Name: "http", Speak: HTTP, Interface: Interface{Driver: httpDriver{}, Status: statusOverHTTP}})
}

// measures are what rows are compared by. Amounts below the floor are mostly noise, and count as the floor.
// Times are in nanoseconds.
var measures = []struct {
	name  string
	floor float64
	of    func(costRow) float64
}{
	{"server CPU", 10e6, func(r costRow) float64 { return float64(r.Servers.CPU) }},
	{"all CPU", 10e6, func(r costRow) float64 { return float64(r.Servers.CPU + r.Client.CPU) }},
	{"memory", 1, func(r costRow) float64 { return float64(r.Servers.Peak) }},
	{"bytes read", 64 << 10, func(r costRow) float64 { return float64(r.Servers.Read) }},
	{"requests", 20, func(r costRow) float64 { return float64(r.Requests) }},
}

// baseline names how base differs from r, if r should be compared with it. They must differ in one respect.
func baseline(r, base costRow) (name string, comparable bool) {
	if r.Operation != base.Operation {
		return "", false
	}
	if r.Interface != base.Interface {
		return base.Interface, r.Case == base.Case
	}
	if r.Case == base.Case {
		return "", false
	}
	switch c := r.Case; base.Case {
	case costCase{1, c.Partitions, c.Batches, c.Scale}:
		return "1 node", true
	case costCase{c.Nodes, 1, c.Batches, c.Scale}:
		return "1 partition", true
	case costCase{c.Nodes, c.Partitions, !c.Batches, c.Scale}:
		return map[bool]string{false: "batches", true: "singly"}[c.Batches], true
	case costCase{c.Nodes, c.Partitions, c.Batches, 1}:
		return "10 times x1", true
	}
	return "", false
}

// rankedRow is a row with its worst ratio to another.
type rankedRow struct {
	costRow
	ratio float64
	what  string
}

func rank(rows []costRow) (ranked []rankedRow) {
	for _, r := range rows {
		worst := rankedRow{costRow: r}
		for _, base := range rows {
			name, comparable := baseline(r, base)
			if !comparable {
				continue
			}
			growth := float64(r.Case.Scale) / float64(base.Case.Scale)
			for _, m := range measures {
				if ratio := max(m.of(r), m.floor) / max(m.of(base), m.floor) / growth; ratio > worst.ratio {
					worst.ratio, worst.what = ratio, m.name+" / "+name
				}
			}
		}
		ranked = append(ranked, worst)
	}
	slices.SortStableFunc(ranked, func(a, b rankedRow) int { return cmp.Compare(b.ratio, a.ratio) })
	return ranked
}

func TestReportOfCosts(t *testing.T) {
	if *costFile == "" {
		t.Skip("runs with make costs")
	}
	text, err := os.ReadFile(*costFile)
	require.NoError(t, err)
	var rows []costRow
	for line := range bytes.Lines(text) {
		var row costRow
		require.NoError(t, json.Unmarshal(line, &row))
		rows = append(rows, row)
	}
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "ratio\tof\toperation\tinterface\tcase\t"+
		"server ms\tclient ms\tserver MiB\tclient MiB\tKiB read\trequests")
	for _, r := range rank(rows) {
		fmt.Fprintf(table, "%.1f\t%s\t%s\t%s\t%s\t%d\t%d\t%d\t%d\t%d\t%d\n", r.ratio, r.what, r.Operation, r.Interface,
			r.Case, r.Servers.CPU.Milliseconds(), r.Client.CPU.Milliseconds(), r.Servers.Peak>>20, r.Client.Peak>>20,
			r.Servers.Read>>10, r.Requests)
	}
	require.NoError(t, table.Flush())
}

func TestRowsAreRankedByTheirWorstRatio(t *testing.T) {
	row := func(name string, partitions, scale int, requests uint64) costRow {
		return costRow{Interface: name, Case: costCase{1, partitions, false, scale}, Requests: requests}
	}
	rows := []costRow{row("go", 1, 1, 100), row("go", 1, 10, 2000), row("go", 64, 1, 300), row("http", 1, 1, 400)}
	var got []string
	for _, r := range rank(rows)[:3] {
		got = append(got, fmt.Sprint(r.ratio, " ", r.what))
	}
	require.Equal(t, []string{"4 requests / go", "3 requests / 1 partition", "2 requests / 10 times x1"}, got)
}
