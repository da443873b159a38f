package main

import (
	"fmt"
	"strings"
)

func p50Millis(t Turn) float64  { return 1000 * t.Latency.P50.Seconds() }
func p99Millis(t Turn) float64  { return 1000 * t.Latency.P99.Seconds() }
func liveRate(t Turn) float64   { return t.LiveRate }
func p999Millis(t Turn) float64 { return 1000 * t.Latency.P999.Seconds() }

// latencies returns a table with a line for each side of each row.
func (r report) latencies() string {
	lines := [][]string{{"load", "server", "msg/s reached", "p50, ms", "p99, ms", "p99.9, ms", "ratio of p99"}}
	for _, m := range r {
		text := m.text
		reached := loadRate
		if m.memory > 0 {
			text, reached = liveText, liveRate
		}
		for _, s := range m.sides {
			p99 := m.values(p99Millis, s.name)
			lines = append(lines, []string{
				text,
				s.title,
				figure(median(m.values(reached, s.name))),
				figure(median(m.values(p50Millis, s.name))),
				figure(median(p99)) + spread(p99),
				figure(median(m.values(p999Millis, s.name))),
				m.p99Ratio(s),
			})
			text = ""
		}
	}
	return markdown(lines)
}

func (m measuredRow) p99Ratio(s side) string {
	baseline := m.sides[0].name
	if s.name == baseline {
		return ""
	}
	return m.compare(tailLatency, s, baseline).cell("")
}

// notes returns a sentence with each side's median for every row that has a metric.
func (r report) notes(title string, of metric) (notes []string) {
	for _, m := range r {
		var figures []string
		for _, s := range m.sides {
			if value := median(m.values(of, s.name)); value > 0 {
				figures = append(figures, s.title+" "+figure(value))
			}
		}
		if len(figures) > 0 {
			notes = append(notes, fmt.Sprintf("%s, %s: %s.", title, m.text, strings.Join(figures, ", ")))
		}
	}
	return notes
}
