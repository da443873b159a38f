package main

import (
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// side is one of the two measurements that a row of the headline compares.
type side struct {
	item       Item
	level      peer.Level
	partitions int // 0 = the item has no choice
	peer       string
	cluster    bool
	roundTrip  time.Duration
}

func plain(item Item, level peer.Level, name string) side {
	return side{item: item, level: level, peer: name}
}

func (s side) replicated() side {
	s.cluster = true
	return s
}

func (r *Result) side() side {
	return side{r.Item, r.Level, r.Partitions, r.Peer, r.Cluster, r.RoundTrip}
}

func (t *task) side(name string) side {
	return side{t.item, t.level, t.partitions, name, t.cluster, t.roundTrip}
}

// row is a line of the headline: millrace with default options against a baseline, in the same repeat.
type row struct {
	name         string // for -rows
	text         string
	ours, theirs side
	baseline     string
	target       float64 // least ratio of rates; of latencies, the largest ratio of the p99
}

// peakLimit is the target for the broker's resident memory in every row, in MiB.
const peakLimit = 64

func async(level peer.Level, partitions int, name string) side {
	return side{item: Async, level: level, partitions: partitions, peer: name}
}

var (
	redisAlways   = async(peer.Strongest, 1, "redis")
	redisEverysec = async(peer.Default, 1, "redis")
)

var headline = []row{
	{"durable-1", "1 partition, durable", async(peer.Strongest, 1, "millrace"), redisAlways, "Redis `appendfsync always`", 3.5},
	{"durable-12", "distinct keys over 12 partitions, durable", async(peer.Strongest, 12, "millrace"), redisAlways, "Redis `appendfsync always`", 2.5},
	{"durable-120", "distinct keys over 120 partitions, durable", async(peer.Strongest, 120, "millrace"), redisAlways, "Redis `appendfsync always`", 1.5},
	{"written-120", "distinct keys over 120 partitions, `written`", async(peer.Default, 120, "millrace"), redisEverysec, "Redis `appendfsync everysec`", 1.5},
	{"read-120", "reading those 120 partitions", side{item: AsyncRead, level: peer.Default, partitions: 120, peer: "millrace"}, side{item: AsyncRead, level: peer.Default, partitions: 1, peer: "millrace"}, "reading 1 partition", 0.4},
	{"work-written", "four clients, each `Work(ctx, 1, …)`, `written`", plain(Handle, peer.Default, "millrace"), plain(Handle, peer.Default, "redis"), "Redis `everysec`, 100 per read", 2},
	{"work-durable", "four clients, each `Work(ctx, 1, …)`, durable", plain(Handle, peer.Strongest, "millrace"), plain(Handle, peer.Strongest, "redis"), "Redis `always`, 100 per read", 2},
	{"connections", "1,000 connections publishing singly, `written`", plain(Crowd, peer.Default, "millrace"), plain(Crowd, peer.Default, "hermitmq"), "HermitMQ", 1},
	{"latency", "durable latency at 5,000 msg/s", plain(Latency, peer.Strongest, "millrace"), plain(Latency, peer.Strongest, peer.FlushLoop), "a bare write-and-flush loop", 2},
}

// allRows is the value of -rows that selects the headline and the scenarios.
const allRows = "all"

func rowNames() []string {
	names := []string{allRows, allScenarios}
	for _, r := range slices.Concat(headline, scenarios) {
		names = append(names, r.name)
	}
	return names
}

// needed tells whether one of the rows in a list, separated by commas, needs a task on a peer. An empty list needs everything.
func needed(rows string, t *task, name string) bool {
	in := func(table []row, whole bool) bool {
		return slices.ContainsFunc(table, func(r row) bool {
			return (whole || chosen(rows, r.name)) && (r.ours.source() == t.side(name) || r.theirs.source() == t.side(name))
		})
	}
	all := chosen(rows, allRows)
	return rows == "" || in(headline, all) || in(scenarios, all || chosen(rows, allScenarios))
}

// source returns the side of the task that measures s.
func (s side) source() side {
	if s.item == AsyncRead {
		s.item = Async
	}
	return s
}

// side returns the repeats of a measurement, nil where none ended well.
func (r *report) side(s side) group {
	for _, g := range r.groups {
		if s == g[0].side() {
			return g
		}
	}
	return nil
}

// headline prints the rows of which both sides were measured.
func (r *report) headline(w io.Writer) {
	said := false
	for _, row := range headline {
		ours, theirs := r.side(row.ours), r.side(row.theirs)
		if ours == nil || theirs == nil {
			continue
		}
		if !said {
			said = true
			fmt.Fprintf(w, "### Default options\n\nTen producers each call `Async` 100 times with 100 bytes and then `Flush`; the other brokers get a batch or pipeline of 100. Handlers are empty. The target for the broker's peak memory is %d MiB.\n\n", peakLimit)
			fmt.Fprint(w, "| work | millrace | baseline | its figure | ratio | target | peak MiB | |\n|---|---|---|---|---|---|---|---|\n")
		}
		var ratio float64
		var reached bool
		text, bound := func(g group) string { return g.text(rate, figure) + " msg/s" }, "≥"
		if row.ours.item == Latency {
			text, bound = func(g group) string { return "p50 " + micros(g.middle(p50)) + ", p99 " + g.text(p99, micros) }, "≤"
			ratio = ours.against(theirs, p99)
			reached = ratio > 0 && ratio <= row.target
		} else {
			ratio = ours.against(theirs, rate)
			reached = ratio >= row.target
		}
		_, _, memory := ours.spread(peak)
		reached = reached && memory < peakLimit && !slices.ContainsFunc(ours, func(one Result) bool { return one.Lost > 0 })
		fmt.Fprintf(w, "| %s | %s | %s | %s | **%s** | %s %g | %.0f | %s |\n", row.text, text(ours), row.baseline, text(theirs), figure(ratio), bound, row.target, memory, r.verdict(reached, false))
	}
	if said {
		fmt.Fprintln(w)
	}
}
