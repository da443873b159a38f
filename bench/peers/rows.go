package main

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// measuredRow is a row with its successful results.
type measuredRow struct {
	row
	own, other group // other is nil if the row has no baseline
}

// measured returns those of the rows of which every side was measured.
func (r *report) measured(rows []row) (list []measuredRow) {
	find := func(row string, s side) group {
		if i := slices.IndexFunc(r.groups, func(g group) bool { return g[0].Row == row && g[0].side() == s }); i >= 0 {
			return r.groups[i]
		}
		return nil
	}
	for _, row := range rows {
		m := measuredRow{row, find(row.name, row.ours), find(row.name, row.theirs)}
		if row.baseline == "" {
			m.own = find("", row.ours)
		}
		if m.own != nil && (m.other != nil || row.baseline == "") {
			list = append(list, m)
		}
	}
	return list
}

func (m measuredRow) timed() bool { return m.own[0].LatencyUS != nil }

func (m measuredRow) ratio() float64 { return m.own.against(m.other, m.measure()) }

func ownFigure(r *Result) float64 { return r.Figure }

// result formats one side.
func (m measuredRow) result(g group) string {
	if !m.timed() {
		return g.text(rate, figure) + " msg/s"
	}
	text := "p50 " + g.text(p50, micros) + ", p99 " + micros(g.middle(p99))
	if m.ours.item == Latency {
		text = "p50 " + micros(g.middle(p50)) + ", p99 " + g.text(p99, micros)
	}
	if g.lost() {
		text += ", **some messages never arrived**"
	}
	return text
}

func (g group) lost() bool {
	return slices.ContainsFunc(g, func(one Result) bool { return one.Lost > 0 })
}

// table returns the results of a table for users, or nothing if it has none.
func (r *report) table(t table) string {
	rows := r.measured(t.rows)
	if len(rows) == 0 {
		return ""
	}
	var w strings.Builder
	r.origin(&w)
	if rows[0].other == nil {
		w.WriteString("| work | result |\n|---|---|\n")
		for _, m := range rows {
			fmt.Fprintf(&w, "| %s | %s %s |\n", m.text, m.own.text(ownFigure, func(v float64) string { return fmt.Sprintf("%.3g", v) }), figures[m.ours.item].unit)
		}
		return w.String()
	}
	w.WriteString("| work | millrace | baseline | its result | ratio | broker CPU per message, ours and theirs | our peak memory |\n|---|---|---|---|---|---|---|\n")
	for _, m := range rows {
		ratio, theirCPU := "**"+figure(m.ratio())+"**", "–"
		if m.timed() && m.ratio() > 1 || !m.timed() && m.ratio() < 1 {
			ratio += ", slower"
		}
		if spent := m.other.middle(cpu); spent > 0 { // otherwise it has no process
			theirCPU = figure(spent) + " µs"
		}
		_, _, memory := m.own.spread(peak)
		fmt.Fprintf(&w, "| %s | %s | %s | %s | %s | %s µs, %s | %.0f MiB |\n",
			m.text, m.result(m.own), m.baseline, m.result(m.other), ratio, figure(m.own.middle(cpu)), theirCPU, memory)
	}
	return w.String()
}

// targets prints, for contributors, which targets the results reach.
func (r *report) targets(w io.Writer) {
	header := "| row | result | target | |\n|---|---|---|---|\n"
	for _, m := range r.measured(selected(allRows)) {
		if m.target == 0 {
			continue
		}
		value, atLeast, sound := m.own.middle(ownFigure), figures[m.ours.item].atLeast, true
		if m.other != nil {
			_, _, memory := m.own.spread(peak)
			value, atLeast = m.ratio(), !m.timed()
			sound = value > 0 && !m.own.lost() && (m.ours.cluster || m.ours.peer == peer.SQSGateway.Name || memory < peakLimit)
		}
		bound, reached := "≤", value <= m.target
		if atLeast {
			bound, reached = "≥", value >= m.target
		}
		fmt.Fprintf(w, "%s| %s | **%s** | %s %g | %s |\n", header, m.name, figure(value), bound, m.target, r.verdict(reached && sound, false))
		header = ""
	}
	fmt.Fprintln(w)
	if r.hasTuned() {
		r.claims(w)
		r.bounds(w)
	}
}
