package main

import (
	"fmt"
	"slices"
	"strings"
)

// measuredRow is a row with its result.
type measuredRow struct {
	row
	result Result
}

// report is rows that are formatted together. They have the same baseline.
type report []measuredRow

// readReport returns those rows of a table that have a result in dir, each with those sides that the result has.
func readReport(dir string, t table) (rows report, err error) {
	results, err := readResults(t.file(dir))
	for _, r := range t.savedRows() {
		if i := slices.IndexFunc(results, func(result Result) bool { return result.Row == r.name }); i >= 0 {
			unmeasured := func(s side) bool { return results[i].Turns[s.name] == nil }
			r.sides = slices.DeleteFunc(slices.Clone(r.sides), unmeasured)
			rows = append(rows, measuredRow{r, results[i]})
		}
	}
	return rows, err
}

type metric func(Turn) float64

func loadRate(t Turn) float64    { return t.Load.Rate }
func loadCPU(t Turn) float64     { return t.Load.CPU }
func readRate(t Turn) float64    { return t.Read.Rate }
func readCPU(t Turn) float64     { return t.Read.CPU }
func storedBytes(t Turn) float64 { return t.Stored }
func gapMillis(t Turn) float64   { return 1000 * t.Gap.Seconds() }
func brokerMiB(t Turn) float64   { return float64(t.BrokerPeak) / (1 << 20) }
func gatewayMiB(t Turn) float64  { return float64(t.GatewayPeak) / (1 << 20) }

// values returns a metric in each turn of a side, and nothing if it was not measured there.
func (m measuredRow) values(of metric, side string) (values []float64) {
	for _, t := range m.result.Turns[side] {
		if v := of(t); v > 0 {
			values = append(values, v)
		}
	}
	return values
}

// figure formats a value with about three digits, and 0 as not measured.
func figure(v float64) string {
	switch {
	case v == 0:
		return "–"
	case v >= 1e6:
		return figure(v/1e6) + " M"
	case v >= 1e4:
		return figure(v/1e3) + " k"
	case v >= 100:
		return fmt.Sprintf("%.0f", v)
	case v >= 10:
		return fmt.Sprintf("%.1f", v)
	}
	return fmt.Sprintf("%.2f", v)
}

func spread(values []float64) string {
	if len(values) < 2 {
		return ""
	}
	return " (" + figure(slices.Min(values)) + "–" + figure(slices.Max(values)) + ")"
}

// markdown formats a table whose first line is the header.
func markdown(lines [][]string) string {
	var w strings.Builder
	for i, cells := range lines {
		w.WriteString("| " + strings.Join(cells, " | ") + " |\n")
		if i == 0 {
			w.WriteString(strings.Repeat("|---", len(cells)) + "|\n")
		}
	}
	return w.String()
}

// columns returns one side for each title, with the baseline first. Kafka with fsync has lines of its own instead.
func (r report) columns() (columns []side) {
	bySize := slices.Clone(r) // the row with the most sides decides their order
	slices.SortStableFunc(bySize, func(a, b measuredRow) int { return len(b.sides) - len(a.sides) })
	for _, m := range bySize {
		for _, s := range m.sides {
			if s.name != kafkaFsync.name && !slices.ContainsFunc(columns, func(c side) bool { return c.title == s.title }) {
				columns = append(columns, s)
			}
		}
	}
	return columns
}

// sideOf returns the row's side in a column, or the zero value if it has none.
func (m measuredRow) sideOf(column side) side {
	if i := slices.IndexFunc(m.sides, func(s side) bool { return s.title == column.title }); i >= 0 {
		return m.sides[i]
	}
	return side{}
}

// table returns the figures of the report, and notes on them.
func (r report) table() string {
	if printed := r[0].result.Printed; printed != nil {
		return printed.Markdown
	}
	if r[0].load.fault != nil {
		return r.gaps()
	}
	var w strings.Builder
	switch {
	case r[0].load.latency:
		w.WriteString(r.latencies())
	case r[0].memory > 0:
		w.WriteString(r.rates() + "\n" + r.latencies())
	default:
		w.WriteString(r.rates())
	}
	notes := slices.Concat(r.notes("Bytes stored per message", storedBytes), r.memory(1), r.memory(3), r.flaws())
	if len(notes) > 0 {
		w.WriteString("\n- " + strings.Join(notes, "\n- ") + "\n")
	}
	return w.String()
}

// flaws returns a warning for each row that is unfit to publish.
func (r report) flaws() (warnings []string) {
	for _, m := range r {
		if err := m.result.flaw(); err != nil {
			warnings = append(warnings, fmt.Sprintf("In %s, %v.", m.name, err))
		}
	}
	return warnings
}

// rates returns the baseline's rates and the ratios to it, with their ranges and the CPU time.
func (r report) rates() string {
	columns := r.columns()
	header := []string{"load", columns[0].title + ", msg/s"}
	for _, c := range columns[1:] {
		header = append(header, c.title)
	}
	header = append(header, "server CPU of each, µs/msg")
	lines := [][]string{header}
	for _, m := range r {
		baseline := m.sides[0].name
		lines = append(lines, m.rateCells(m.text, baseline, columns[1:], writeRate, loadCPU))
		if m.has(kafkaFsync) {
			lines = append(lines, m.rateCells("the same, Kafka with fsync", kafkaFsync.name, columns[1:], writeRate, loadCPU))
		}
		if m.readText != "" {
			lines = append(lines, m.rateCells(m.readText, baseline, columns[1:], readingRate, readCPU))
		}
	}
	return markdown(lines)
}

func (m measuredRow) has(s side) bool { return len(m.result.Turns[s.name]) > 0 }

func (m measuredRow) rateCells(text, baseline string, others []side, rate *quantity, cpu metric) []string {
	cells := []string{text, figure(median(m.values(rate.of, baseline)))}
	costs := []string{figure(median(m.values(cpu, baseline)))}
	for _, column := range others {
		s := m.sideOf(column)
		c := m.compare(rate, s, baseline)
		cells = append(cells, c.cell(spread(c.ratios)))
		costs = append(costs, figure(median(m.values(cpu, s.name))))
	}
	return append(cells, strings.Join(costs, ", "))
}

func (r report) gaps() string {
	columns := r.columns()
	header := []string{"fault"}
	for _, c := range columns {
		header = append(header, c.title+", gap in ms")
	}
	lines := [][]string{header}
	for _, m := range r {
		cells := []string{m.text}
		for _, c := range columns {
			gaps := m.values(gapMillis, m.sideOf(c).name)
			cells = append(cells, figure(median(gaps))+spread(gaps))
		}
		lines = append(lines, cells)
	}
	return markdown(lines)
}

// peaks returns the programs in the rows with a number of nodes, and their highest resident memory in MiB.
func (r report) peaks(nodes int) (programs []string, peaks map[string]float64) {
	peaks = map[string]float64{}
	note := func(program string, values []float64) {
		if len(values) == 0 {
			return
		}
		if !slices.Contains(programs, program) {
			programs = append(programs, program)
		}
		peaks[program] = max(peaks[program], slices.Max(values))
	}
	for _, m := range r {
		for _, s := range m.sides {
			if m.nodes != nodes || s.program == "" {
				continue
			}
			note(s.program, m.values(brokerMiB, s.name))
			if s.ours {
				note("the separate gateway", m.values(gatewayMiB, s.name))
			}
		}
	}
	return programs, peaks
}

// memory returns a sentence on the rows with a number of nodes, if there are any.
func (r report) memory(nodes int) []string {
	programs, peaks := r.peaks(nodes)
	if len(programs) == 0 {
		return nil
	}
	var sizes []string
	for _, program := range programs {
		sizes = append(sizes, fmt.Sprintf("%s %.0f MiB", program, peaks[program]))
	}
	return []string{fmt.Sprintf("Peak memory with %s: %s.", count(nodes, "node"), strings.Join(sizes, ", "))}
}

// brokerPeakTarget is the most MiB that a single broker should need in any row.
const brokerPeakTarget = 100

// targets returns, for contributors, which targets the results reach.
func (r report) targets() string {
	lines := [][]string{{"target", "result", "bound", "verdict"}}
	verdicts := map[bool]string{true: "reached", false: "**missed**"}
	for _, m := range r {
		for _, t := range m.row.targets {
			text := fmt.Sprintf("%s: %s to %s, %s", m.name, t.side.name, m.sides[0].name, t.of.name)
			if m.result.flaw() != nil {
				text += " (flawed)"
			}
			c := m.compare(t.of, t.side, m.sides[0].name)
			sign := "≥ "
			if t.of.lowerIsBetter {
				sign = "≤ "
			}
			lines = append(lines, []string{text, figure(c.ratio()), fmt.Sprint(sign, t.bound), verdicts[!c.worseThan(t.bound)]})
		}
	}
	if _, peaks := r.peaks(1); peaks[theBroker] > 0 {
		peak := peaks[theBroker]
		lines = append(lines, []string{"the broker's peak on one node, MiB", figure(peak), fmt.Sprint("≤ ", brokerPeakTarget), verdicts[peak <= brokerPeakTarget]})
	}
	if len(lines) == 1 {
		return ""
	}
	return markdown(lines)
}
