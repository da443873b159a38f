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
	"time"

	"github.com/stretchr/testify/require"
)

// measure is what rows are compared by. Amounts below the floor are mostly noise, and count as the floor.
// Times are in nanoseconds.
type measure struct {
	name  string
	floor float64
	of    func(costRow) float64
}

var (
	serverCPU = measure{"server CPU", 5e6, func(r costRow) float64 { return float64(r.Servers.CPU) }}
	measures  = []measure{
		serverCPU,
		{"all CPU", 10e6, func(r costRow) float64 { return float64(r.Servers.CPU + r.Client.CPU) }},
		{"memory", 1, func(r costRow) float64 { return float64(r.Servers.Peak) }},
		{"bytes read", 64 << 10, func(r costRow) float64 { return float64(r.Servers.Read) }},
		{"requests", 20, func(r costRow) float64 { return float64(r.Requests) }},
	}
)

// ranking orders rows by their worst ratio to some others, and keeps those above a limit.
type ranking struct {
	title    string
	limit    float64
	measures []measure
	compares func(r, base costRow) bool
}

// The first two rankings are verdicts, which should have no rows. A limit of 1.5 for growth leaves room for noise.
var (
	byGrowth = ranking{"grow faster than their input", 1.5, measures,
		func(r, base costRow) bool { return r.Case.Scale != base.Case.Scale }}
	byInterface = ranking{"cost the servers more than 5 times the CPU of the best interface", 5, []measure{serverCPU},
		func(r, base costRow) bool { return r.Interface != base.Interface }}
	byAnything = ranking{"were measured", -1, measures, func(costRow, costRow) bool { return true }}
)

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

func (k ranking) rank(rows []costRow) (ranked []rankedRow) {
	for _, r := range rows {
		worst := rankedRow{costRow: r}
		for _, base := range rows {
			name, comparable := baseline(r, base)
			if !comparable || !k.compares(r, base) {
				continue
			}
			growth := float64(r.Case.Scale) / float64(base.Case.Scale)
			for _, m := range k.measures {
				if ratio := max(m.of(r), m.floor) / max(m.of(base), m.floor) / growth; ratio > worst.ratio {
					worst.ratio, worst.what = ratio, m.name+" / "+name
				}
			}
		}
		if worst.ratio > k.limit {
			ranked = append(ranked, worst)
		}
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
	for _, k := range []ranking{byGrowth, byInterface, byAnything} {
		ranked := k.rank(rows)
		fmt.Printf("\n%d of %d rows %s\n", len(ranked), len(rows), k.title)
		if len(ranked) > 0 {
			require.NoError(t, printRows(ranked))
		}
	}
}

func printRows(rows []rankedRow) error {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "ratio\tof\toperation\tinterface\tcase\t"+
		"server ms\tclient ms\tserver MiB\tclient MiB\tKiB read\trequests")
	for _, r := range rows {
		fmt.Fprintf(table, "%.1f\t%s\t%s\t%s\t%s\t%d\t%d\t%d\t%d\t%d\t%d\n", r.ratio, r.what, r.Operation, r.Interface,
			r.Case, r.Servers.CPU.Milliseconds(), r.Client.CPU.Milliseconds(), r.Servers.Peak>>20, r.Client.Peak>>20,
			r.Servers.Read>>10, r.Requests)
	}
	return table.Flush()
}

func TestRowsAreRankedByTheirWorstRatio(t *testing.T) {
	row := func(name string, partitions, scale int, requests uint64, cpu time.Duration) costRow {
		c := costCase{1, partitions, false, scale}
		return costRow{Interface: name, Case: c, Requests: requests, Servers: usage{CPU: cpu}}
	}
	rows := []costRow{
		row("go", 1, 1, 100, time.Second),
		row("go", 1, 10, 2000, 10*time.Second),
		row("go", 64, 1, 300, time.Second),
		row("http", 1, 1, 700, 5*time.Second),
		row("sqs", 1, 1, 100, 6*time.Second),
	}
	ratios := func(k ranking) (texts []string) {
		for _, r := range k.rank(rows) {
			texts = append(texts, fmt.Sprint(r.ratio, " ", r.what))
		}
		return texts
	}
	require.Equal(t, []string{"2 requests / 10 times x1"}, ratios(byGrowth))
	require.Equal(t, []string{"6 server CPU / go"}, ratios(byInterface))
	worst := ratios(byAnything)[:3]
	require.Equal(t, []string{"7 requests / go", "6 server CPU / go", "3 requests / 1 partition"}, worst)
}
