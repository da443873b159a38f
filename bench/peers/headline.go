package main

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// side is one of the two measurements that a row compares.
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

// row is a line of a table: millrace with default options against a baseline, in the same turn.
type row struct {
	name         string // for -rows
	text         string
	ours, theirs side
	baseline     string
	target       float64 // least ratio of rates; of latencies, the largest; 0 = none
}

// peakLimit is the target for the broker's resident memory in the rows of one node, in MiB.
const peakLimit = 64

func async(level peer.Level, partitions int, name string) side {
	return side{item: Async, level: level, partitions: partitions, peer: name}
}

func reading(partitions int, name string) side {
	return side{item: AsyncRead, level: peer.Default, partitions: partitions, peer: name}
}

// authRow compares a load with authentication on and off.
func authRow(name, text string, off side) row {
	on := off
	on.peer = peer.Authenticated.Name
	return row{name, text + ", authentication on", on, off, "authentication off", 0.95}
}

// measure returns the metric that the row compares.
func (r row) measure() measure {
	switch r.ours.item {
	case Latency:
		return p99
	case Steady, Light:
		return p50
	}
	return rate
}

var (
	redisAlways   = async(peer.Strongest, 1, "redis")
	redisEverysec = async(peer.Default, 1, "redis")
)

var headline = []row{
	{"durable-1", "batches, 1 partition", async(peer.Strongest, 1, "millrace"), redisAlways, "Redis `always`", 3.5},
	{"durable-12", "batches, 12 partitions", async(peer.Strongest, 12, "millrace"), redisAlways, "Redis `always`", 3},
	{"durable-120", "batches, 120 partitions", async(peer.Strongest, 120, "millrace"), redisAlways, "Redis `always`", 1.6},
	{"durable-waiting", "single messages", plain(Waiting, peer.Strongest, "millrace"), plain(Waiting, peer.Strongest, "redis"), "Redis `always`", 1.35},
	authRow("auth-12", "12 partitions", async(peer.Strongest, 12, "millrace")),
	authRow("auth-120", "120 partitions", async(peer.Strongest, 120, "millrace")),
	authRow("auth-waiting", "single messages", plain(Waiting, peer.Strongest, "millrace")),
	{"written-1", "1 partition, `written`", async(peer.Default, 1, "millrace"), async(peer.Default, 1, "hermitmq"), "HermitMQ", 1.15},
	{"written-120", "120 partitions, `written`", async(peer.Default, 120, "millrace"), redisEverysec, "Redis `everysec`", 1.5},
	{"catch-up", "reading 120 partitions", reading(120, "millrace"), reading(1, "hermitmq"), "HermitMQ, 1 partition", 1.8},
	{"read-120", "reading 120 partitions", reading(120, "millrace"), reading(1, "millrace"), "reading 1 partition", 0.4},
	{"work-written", "four workers, `written`", plain(Handle, peer.Default, "millrace"), plain(Handle, peer.Default, "redis"), "Redis `everysec`", 2},
	{"work-durable", "four workers", plain(Handle, peer.Strongest, "millrace"), plain(Handle, peer.Strongest, "redis"), "Redis `always`", 2},
	{"connections", "1,000 connections publishing singly, `written`", plain(Connections, peer.Default, "millrace"), plain(Connections, peer.Default, "hermitmq"), "HermitMQ", 1},
	{"latency", "latency at 5,000 msg/s", plain(Latency, peer.Strongest, "millrace"), plain(Latency, peer.Strongest, peer.FlushLoop), "a bare write-and-flush loop", 2},
}

var idleRows = []row{
	{name: "idle", text: "5,000 idle workers", ours: plain(Idle, peer.Strongest, "millrace"), target: 3},
	{name: "idle-forwarded", text: "the same, forwarded: the sum of three nodes", ours: plain(Idle, peer.Strongest, "millrace").replicated(), target: 11},
}

// table is rows that are printed together. Its name selects them in -rows, and marks their place in a document.
type table struct {
	name string
	rows []row
}

var tables = []table{{"headline", headline}, {"cluster", replication}, {"scenarios", scenarios}, {"idle-workers", idleRows},
	{"http", httpRows}, {"sqs", sqsRows}}

// allRows is the value of -rows that selects all tables.
const allRows = "all"

func rowNames() []string {
	names := []string{allRows}
	for _, t := range tables {
		names = append(names, t.name)
	}
	for _, r := range selected(allRows) {
		names = append(names, r.name)
	}
	return names
}

// selected returns the rows in a list, separated by commas. An empty list has all.
func selected(list string) (rows []row) {
	for _, t := range tables {
		for _, r := range t.rows {
			if chosen(list, allRows) || chosen(list, t.name) || chosen(list, r.name) {
				rows = append(rows, r)
			}
		}
	}
	return rows
}

// needed reports whether a list of rows needs a task of the plan on a peer. An empty list needs all.
func needed(rows string, t *task, name string) bool {
	return rows == "" || slices.ContainsFunc(selected(rows), func(r row) bool { return r.baseline == "" && r.ours == t.side(name) })
}
