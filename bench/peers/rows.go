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

func (m measuredRow) ratioText() string {
	return ratioText(m.ratio(), m.timed() && m.ratio() > 1 || !m.timed() && m.ratio() < 1)
}

func ratioText(ratio float64, slower bool) string {
	if slower {
		return "**" + figure(ratio) + "**, slower"
	}
	return "**" + figure(ratio) + "**"
}

// result formats millrace's side. The ratio compares the bold latency.
func (m measuredRow) result() string {
	if !m.timed() {
		return figure(m.own.middle(rate))
	}
	form := "p50 **%s**, p99 %s"
	if m.ours.item == Latency {
		form = "p50 %s, p99 **%s**"
	}
	text := fmt.Sprintf(form, micros(m.own.middle(p50)), micros(m.own.middle(p99)))
	if m.own.lost() || m.other.lost() {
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
	var baselines []group
	for _, m := range rows {
		baselines = append(baselines, m.other)
	}
	r.origin(&w, baselines)
	if rows[0].other == nil {
		w.WriteString("| work | result |\n|---|---|\n")
		for _, m := range rows {
			fmt.Fprintf(&w, "| %s | %s %s |\n", m.text, m.own.text(ownFigure, func(v float64) string { return fmt.Sprintf("%.3g", v) }), figures[m.ours.item].unit)
		}
		return w.String()
	}
	w.WriteString("| load | millrace, msg/s | baseline | ratio |\n|---|---|---|---|\n")
	memory := 0.0
	for _, m := range rows {
		ratio := m.ratioText()
		if turns := m.own.ratios(m.other, m.measure()); len(turns) > 1 {
			ratio += fmt.Sprintf(" (%.1f–%.1f)", slices.Min(turns), slices.Max(turns))
		}
		fmt.Fprintf(&w, "| %s | %s | %s | %s |\n", m.text, m.result(), m.baseline, ratio)
		_, _, highest := m.own.spread(peak)
		memory = max(memory, highest)
	}
	fmt.Fprintf(&w, "\nmillrace's peak memory: %.0f MiB.\n", memory)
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
