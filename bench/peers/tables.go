package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// section is a table of the report: the results of one item under one condition.
type section struct {
	item      Item
	level     peer.Level
	size      int
	consumers int
	title     string
	late      bool // latencies instead of rates
}

var sections = []section{
	{Publish, peer.Default, 100, 0, "A. Publish, 10 producers, batches of 100 messages of 100 bytes, each after the previous acknowledgement", false},
	{Stream, peer.Default, 100, 0, "A. The same, pipelined, in each broker's fastest mode", false},
	{Publish, peer.Default, 1024, 0, "K. Publish as in table A, in lockstep, 1 KiB", false},
	{Publish, peer.Strongest, 100, 0, "B. Publish as in table A, in lockstep, each broker at its strongest level", false},
	{Read, peer.Default, 100, 0, "C. One consumer reads everything from the start and hashes each message, 100 bytes", false},
	{Read, peer.Default, 1024, 0, "C. The same, 1 KiB", false},
	{Latency, peer.Default, 100, 0, "D. Latency from the scheduled send time to the consumer, 5,000 single messages per second", true},
	{Latency, peer.Strongest, 100, 0, "D. The same, durable before the consumer sees it", true},
	{Work, peer.Default, 100, 0, "E. 100,000 messages acked one by one by four workers", false},
	{Delay, peer.Default, 100, 0, "F. 50,000 delayed messages: lateness from the due time to the consumer", true},
	{FanOut, peer.Default, 100, 4, "H. Four consumers read everything concurrently, total rate", false},
	{FanOut, peer.Default, 100, 16, "H. Sixteen consumers", false},
	{Connections, peer.Default, 100, 0, "I. 1,000 connections, each with one message in flight", false},
}

// claim is a target ratio against a peer in the same run.
type claim struct {
	text        string
	section     int // of sections
	against     string
	of          measure
	less        bool // smaller is better: the ratio is peer / millrace
	goal, floor float64
}

// durableLatency is the section whose claim is against the section before it.
const durableLatency = 7

var claims = []claim{
	{"A lockstep, rate", 0, "hermitmq", rate, false, 1.0, 0.85},
	{"A lockstep, rate", 0, "redis", rate, false, 7, 6},
	{"A lockstep, rate", 0, "nats", rate, false, 15, 12},
	{"A lockstep, rate", 0, "null", rate, false, 0.85, 0.75},
	{"A fastest way, rate", 1, "hermitmq", rate, false, 2.5, 1.8},
	{"A fastest way, rate", 1, "redis", rate, false, 20, 12},
	{"A fastest way, rate", 1, "nats", rate, false, 20, 12},
	{"A fastest way, rate", 1, "nsq", rate, false, 20, 12},
	{"A fastest way, rate", 1, "rabbitmq stream", rate, false, 20, 12},
	{"K 1 KiB, rate", 2, "hermitmq", rate, false, 2, 1.6},
	{"K 1 KiB, rate", 2, "nats", rate, false, 7, 5},
	{"K 1 KiB, rate", 2, "null", rate, false, 0.85, 0.7},
	{"B on the disk, rate", 3, "redis", rate, false, 3.5, 2.5},
	{"B on the disk, rate", 3, "rabbitmq quorum", rate, false, 20, 15},
	{"B on the disk, rate", 3, "nats", rate, false, 150, 100},
	{"B on the disk, rate", 3, "null", rate, false, 0.85, 0.7},
	{"C 100 B, rate", 4, "hermitmq", rate, false, 1.9, 1.5},
	{"C 100 B, rate", 4, "nats", rate, false, 14, 10},
	{"C 100 B, rate", 4, "null", rate, false, 0.9, 0.75},
	{"C 1 KiB, rate", 5, "hermitmq", rate, false, 2.3, 1.8},
	{"C 1 KiB, rate", 5, "nats", rate, false, 8, 6},
	{"C 1 KiB, rate", 5, "null", rate, false, 0.9, 0.75},
	{"D p50", 6, "null", p50, true, 0.95, 0.83},
	{"D p99", 6, "null", p99, true, 0.95, 0.83},
	{"D p99.9", 6, "null", p999, true, 0.95, 0.83},
	{"D durable p99, against its default", durableLatency, "nats", p99, true, 1, 1},
	{"E acked one by one, rate", 8, "redis", rate, false, 4, 2},
	{"E acked one by one, rate", 8, "nsq", rate, false, 6, 3},
	{"F lateness, p99", 9, "nsq", p99, true, 9, 4},
	{"H 16 consumers, broker CPU", 11, "hermitmq", cpu, true, 3, 2},
}

func (r *report) of(s *section, name string) group {
	return r.find(s.item, s.level, s.size, s.consumers, name)
}

func caption(began time.Time, m gauge.Machine, versions []string) string {
	return fmt.Sprintf("%s, %d × %s: %s.", began.Format(time.DateOnly), m.Cores, m.CPUModel, strings.Join(versions, ", "))
}

// origin prints when and on what the figures of groups were measured.
func (r *report) origin(w io.Writer, groups []group) {
	fmt.Fprintf(w, "%s\n\n", caption(r.sitting.Began, r.sitting.Machine, r.versionsOf(groups)))
	if r.small {
		fmt.Fprint(w, "**The loads were scaled down.**\n\n")
	}
	r.warnings(w)
}

// hasTuned reports whether there are results that belong to no row.
func (r *report) hasTuned() bool {
	return slices.ContainsFunc(r.groups, func(g group) bool {
		_, inRow := figures[g[0].Item]
		return g[0].Row == "" && !inRow
	})
}

// tuned returns the tables of those results, or nothing.
func (r *report) tuned() string {
	if !r.hasTuned() {
		return ""
	}
	var w strings.Builder
	w.WriteString("## Hand-built batches and tuned options\n\nEach repeat has a fresh broker, and a ratio is the median of the ratios within a repeat. null is a minimal broker in Go. RabbitMQ's streams are driven over AMQP 0-9-1, not their own, faster protocol.\n\n")
	r.origin(&w, r.groups)
	r.levels(&w)
	for i := range sections {
		r.section(&w, &sections[i])
	}
	r.growth(&w)
	return w.String()
}

// warnings prints what limits the meaning of the figures.
func (r *report) warnings(w io.Writer) {
	for _, doubt := range r.doubts() {
		fmt.Fprintf(w, "**%s**\n\n", doubt)
	}
	for _, one := range r.failed {
		fmt.Fprintf(w, "**Failed**, and excluded from the figures below: `%s`\n\n", one.line())
	}
}

// claims prints the targets against peers.
func (r *report) claims(w io.Writer) {
	fmt.Fprint(w, "| millrace against | measure | times better | target | minimum | |\n|---|---|---|---|---|---|\n")
	for _, c := range claims {
		r.claim(w, c, "millrace")
		if c.against == "null" {
			text := c.text
			c.text = text + ", both unflushed"
			r.claim(w, c, peer.Unflushed)
			c.text, c.against = text+", both flushed", peer.Flushed
			r.claim(w, c, "millrace")
		}
	}
	r.flatness(w, Growth, "publish")
	r.flatness(w, GrowthRead, "read")
	fmt.Fprintln(w)
}

// flatness has one row per quantity, which compares the rates at its largest and smallest size.
func (r *report) flatness(w io.Writer, item Item, verb string) {
	const goal, floor = 0.8, 0.5
	for _, g := range peer.Growths {
		least, most := g.Amounts[0], g.Amounts[len(g.Amounts)-1]
		if small, large := r.grown(item, g.Of, least), r.grown(item, g.Of, most); small != nil && large != nil {
			ratio := large.against(small, rate)
			fmt.Fprintf(w, "| itself with %d | J %s, %d %s | **%s** | %s | %s | %s |\n", least, verb, most, g.Of, figure(ratio), figure(goal), figure(floor), r.verdict(ratio >= goal, ratio >= floor))
		}
	}
}

// claim is one row, where both were measured.
func (r *report) claim(w io.Writer, c claim, name string) {
	s := &sections[c.section]
	ours, theirs := r.of(s, name), r.of(s, c.against)
	if c.section == durableLatency {
		theirs = r.of(&sections[c.section-1], c.against)
	}
	if ours == nil || theirs == nil {
		return
	}
	ratio := ours.against(theirs, c.of)
	if c.less {
		ratio = 1 / ratio
	}
	fmt.Fprintf(w, "| %s | %s | **%s** | %s | %s | %s |\n", c.against, c.text, figure(ratio), figure(c.goal), figure(c.floor), r.verdict(ratio >= c.goal, ratio >= c.floor))
}

func (r *report) verdict(goal, floor bool) string {
	switch {
	case r.small:
		return "scaled down: not judged"
	case goal:
		return "reached"
	case floor:
		return "minimum only"
	}
	return "**missed**"
}

// bounds are absolute limits for millrace, independent of the peers.
var bounds = []struct {
	text        string
	section     int // of sections
	of          measure
	goal, floor float64
}{
	{"F lateness, p50, ms", 9, func(r *Result) float64 { return p50(r) / 1000 }, 5, 25},
	{"F lateness, p99, ms", 9, func(r *Result) float64 { return p99(r) / 1000 }, 12, 25},
	{"G broker CPU s / million, lockstep", 0, cpu, 0.3, 0.4},
	{"G the same, without waiting", 1, cpu, 0.06, 0.1},
	{"G the same, consumed", 4, cpu, 0.03, 0.05},
	{"G peak MiB, without waiting", 1, peak, 32, 64},
	{"H 16 consumers, broker CPU s / GB", 11, cpuByte, 0.15, 0.25},
}

func (r *report) bounds(w io.Writer) {
	fmt.Fprint(w, "| millrace alone | measured | target | maximum | |\n|---|---|---|---|---|\n")
	for _, b := range bounds {
		if g := r.of(&sections[b.section], "millrace"); g != nil {
			v := g.middle(b.of)
			fmt.Fprintf(w, "| %s | **%.3g** | %g | %g | %s |\n", b.text, v, b.goal, b.floor, r.verdict(v <= b.goal, v <= b.floor))
		}
	}
	fmt.Fprintln(w)
}

func (r *report) levels(w io.Writer) {
	fmt.Fprint(w, "What an acknowledgement means at the usual and the strongest level. The usual level is each peer's default, and `written` for millrace, whose topics are durable by default:\n\n| | usual | strongest |\n|---|---|---|\n")
	for _, m := range r.peers() {
		fmt.Fprintf(w, "| %s | %s | %s |\n", m.Name, m.Levels[peer.Default], m.Levels[peer.Strongest])
	}
	fmt.Fprintln(w)
}

func (r *report) section(w io.Writer, s *section) {
	var rows []group
	for _, m := range peer.All {
		if g := r.of(s, m.Name); g != nil {
			rows = append(rows, g)
		}
	}
	if len(rows) == 0 {
		return
	}
	fmt.Fprintf(w, "### %s\n\n", s.title)
	if s.late {
		slices.SortStableFunc(rows, func(a, b group) int { return compare(a.middle(p99), b.middle(p99)) })
		fmt.Fprint(w, "| | p50 | p99 | p99.9 | lost, early | broker CPU s / million | peak MiB |\n|---|---|---|---|---|---|---|\n")
	} else {
		slices.SortStableFunc(rows, func(a, b group) int { return compare(b.middle(rate), a.middle(rate)) })
		fmt.Fprint(w, "| | messages per second | millrace is × | broker CPU s / million | per GB | peak MiB |\n|---|---|---|---|---|---|\n")
	}
	for _, g := range rows {
		if s.late {
			lost, early := 0, 0
			for _, one := range g {
				lost, early = lost+one.Lost, early+one.Early
			}
			fmt.Fprintf(w, "| %s | %s | %s | %s | %d, %d | %s | %.0f |\n", g[0].Peer, g.text(p50, micros), g.text(p99, micros), g.text(p999, micros), lost, early, figure(g.middle(cpu)), g.middle(peak))
			continue
		}
		times := "–"
		if ours := r.of(s, "millrace"); ours != nil && g[0].Peer != "millrace" {
			times = figure(ours.against(g, rate))
		}
		fmt.Fprintf(w, "| %s | %s | %s | %s | %s | %.0f |\n", g[0].Peer, g.text(rate, figure), times, figure(g.middle(cpu)), figure(g.middle(cpuByte)), g.middle(peak))
	}
	fmt.Fprintln(w)
	r.notes(w, s, rows)
}

// notes says how peers were driven differently, by the letter of the table.
func (r *report) notes(w io.Writer, s *section, rows []group) {
	said := false
	for _, m := range peer.All {
		note := m.Notes[s.title[:1]]
		if note == "" || !slices.ContainsFunc(rows, func(g group) bool { return g[0].Peer == m.Name }) {
			continue
		}
		fmt.Fprintf(w, "%s: %s.\n", m.Name, note)
		said = true
	}
	if said {
		fmt.Fprintln(w)
	}
}

func compare(a, b float64) int {
	if a < b {
		return -1
	}
	return 1
}

// grown returns the successful repeats for one size of a quantity, or nil.
func (r *report) grown(item Item, of string, amount int) group {
	i := slices.IndexFunc(r.groups, func(g group) bool { return g[0].Item == item && g[0].Of == of && g[0].Amount == amount })
	if i < 0 {
		return nil
	}
	return r.groups[i]
}

// growth prints the cost to millrace of increasing each quantity.
func (r *report) growth(w io.Writer) {
	said := false
	for _, of := range peer.Growths {
		for _, amount := range of.Amounts {
			published, read := r.grown(Growth, of.Of, amount), r.grown(GrowthRead, of.Of, amount)
			if published == nil || read == nil {
				continue
			}
			if !said {
				said = true
				fmt.Fprintf(w, "### J. Cost as the broker grows\n\n%s messages are published as in table A, in lockstep, and one consumer reads them from the page cache. Every partition already has data. The broker wrote the GiB itself, and each repeat adds its messages. All segments but the last two were made sparse, because old data is not read.\n\n| with | publish | broker CPU s / million | read | broker CPU s / million | peak MiB |\n|---|---|---|---|---|---|\n", figure(float64(published[0].Messages)))
			}
			fmt.Fprintf(w, "| %d %s | %s | %s | %s | %s | %.0f |\n", amount, of.Of, published.text(rate, figure), figure(published.middle(cpu)), read.text(rate, figure), figure(read.middle(cpu)), read.middle(peak))
		}
	}
	if said {
		fmt.Fprintln(w)
	}
}
