package main

import "slices"

// quantity is something by which two sides are compared.
type quantity struct {
	name          string
	unit          string
	of            metric
	lowerIsBetter bool
}

var (
	writeRate   = &quantity{name: "rate", unit: "msg/s", of: loadRate}
	readingRate = &quantity{name: "rate of reading", unit: "msg/s", of: readRate}
	tailLatency = &quantity{name: "p99", unit: "ms", of: p99Millis, lowerIsBetter: true}
	writeCost   = &quantity{name: "CPU", unit: "µs", of: loadCPU, lowerIsBetter: true}
	readingCost = &quantity{name: "CPU for reading", unit: "µs", of: readCPU, lowerIsBetter: true}
)

// quantities returns those in which a side of the row can be slower than another.
func (r row) quantities() []*quantity {
	switch {
	case r.memory > 0:
		return []*quantity{writeRate, readingRate, tailLatency}
	case r.load.latency:
		return []*quantity{tailLatency}
	case r.readText != "":
		return []*quantity{writeRate, readingRate}
	}
	return []*quantity{writeRate}
}

// comparison is a quantity of one side, divided by that of another side. Every page and target takes its verdict from it.
type comparison struct {
	of     *quantity
	ours   bool      // the first side is millrace
	ratios []float64 // one for each round; none if a side was not measured
}

func (m measuredRow) compare(q *quantity, s side, baseline string) comparison {
	c := comparison{of: q, ours: s.ours}
	values, theirs := m.values(q.of, s.name), m.values(q.of, baseline)
	for i := range min(len(values), len(theirs)) {
		c.ratios = append(c.ratios, values[i]/theirs[i])
	}
	return c
}

// ratio is not the ratio of the sides' medians, because the speed of the machine drifts from round to round.
func (c comparison) ratio() float64 { return median(c.ratios) }

// lead is above 1 if the first side is the better one.
func (c comparison) lead() float64 {
	if c.of.lowerIsBetter {
		return 1 / c.ratio()
	}
	return c.ratio()
}

func (c comparison) worseThan(bound float64) bool {
	if c.of.lowerIsBetter {
		return c.ratio() > bound
	}
	return c.ratio() < bound
}

// slower reports whether millrace loses.
func (c comparison) slower() bool { return c.ours && len(c.ratios) > 0 && c.worseThan(1) }

// cell formats the ratio, followed by suffix. That of millrace is bold, and marked if it is a loss.
func (c comparison) cell(suffix string) string {
	text := figure(c.ratio())
	switch {
	case len(c.ratios) == 0:
		return text
	case c.slower():
		return "**" + text + "**" + suffix + ", slower"
	case c.ours:
		return "**" + text + "**" + suffix
	}
	return text + suffix
}

// median returns 0 for no values.
func median(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}
