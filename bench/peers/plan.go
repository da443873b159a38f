package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// Item is one kind of work.
type Item string

// The items. Publish and Read share a broker, and FanOut reads what they left.
const (
	Async     Item = "async"      // 10 producers, 100 single messages and a flush, with default options
	AsyncRead Item = "async-read" // one consumer reads that
	Handle    Item = "handle"     // four clients run an empty handler, with default options
	Waiting   Item = "waiting"    // 64 clients each send one message and wait
	Pipelined Item = "pipelined"  // one producer that does not wait, with default options
	Steady    Item = "steady"     // 10 producers that together send 10,000 messages a second: CPU, and the time until each ack
	Light     Item = "light"      // the same with 500 messages a second
	Busy      Item = "busy"       // the share of their time that handlers spend in jobs of 5 ms
	Connect   Item = "connect"    // round trips to connect, publish one message and close
	Idle      Item = "idle"       // the broker's CPU time while 5,000 workers wait

	Requests Item = "requests" // 64 connections each send one message per request
	Bulk     Item = "bulk"     // four connections each send 1,000 messages per request

	Publish     Item = "publish"     // 10 producers, a batch of 100, the next one after its response
	Read        Item = "read"        // one consumer reads everything and hashes each message
	FanOut      Item = "fan-out"     // several consumers read concurrently
	Stream      Item = "stream"      // 10 producers, each broker in its fastest way
	Latency     Item = "latency"     // 5,000 messages per second, one at a time, to a waiting consumer
	Work        Item = "work"        // four workers ack each message by itself
	Delay       Item = "delay"       // 50,000 messages that are due 2 to 4 s later
	Connections Item = "connections" // 1,000 producers with one connection each, one message at a time
	Growth      Item = "growth"      // publish while a quantity grows

	GrowthRead Item = "growth-read" // and read it
)

// steadyRates are the messages per second of the items that time acknowledgements.
var steadyRates = map[Item]int{Steady: 10_000, Light: 500}

// task is one row of the plan: an item under one condition.
type task struct {
	item  Item
	level peer.Level
	size  int // bytes of a message
	n     int // messages; slow brokers are stopped earlier
	only  []string

	partitions int           // with more than one, messages have distinct keys
	cluster    bool          // three nodes instead of one
	roundTrip  time.Duration // of the clients' link; -link is added to it
	once       bool          // it takes long and varies little, so it is not repeated
}

// result returns an empty result of the task on a peer.
func (t *task) result(name string) Result {
	return Result{Item: t.item, Peer: name, Level: t.level, Size: t.size, Partitions: t.partitions, Cluster: t.cluster, RoundTrip: t.roundTrip}
}

// fanOut are the numbers of consumers.
var fanOut = []int{1, 4, 16}

// logs are the peers that keep a log which many read.
var logs = []string{"millrace", peer.Unflushed, "null", peer.Flushed, "hermitmq", "nats", "redis"}

// plan is everything that is not measured in turns, in the order of the report.
var plan = []task{
	{item: Busy, level: peer.Strongest, size: 100, n: 20_000, only: []string{"millrace"}},
	{item: Busy, level: peer.Strongest, size: 100, n: 20_000, roundTrip: 2 * time.Millisecond, only: []string{"millrace"}},
	{item: Busy, level: peer.Strongest, size: 100, n: 20_000, roundTrip: 30 * time.Millisecond, only: []string{"millrace"}},
	{item: Connect, level: peer.Strongest, size: 100, roundTrip: connectRoundTrip, only: []string{"millrace"}},
	{item: Idle, level: peer.Strongest, n: 5000, only: []string{"millrace"}, once: true},
	{item: Idle, level: peer.Strongest, n: 5000, cluster: true, only: []string{"millrace"}, once: true},
	{item: Publish, level: peer.Default, size: 100, n: 3_000_000},
	{item: Publish, level: peer.Default, size: 1024, n: 1_000_000, only: logs},
	{item: Publish, level: peer.Strongest, size: 100, n: 3_000_000},
	{item: Stream, level: peer.Default, size: 100, n: 5_000_000},
	{item: Latency, level: peer.Default, size: 100, n: 40_000},
	{item: Latency, level: peer.Strongest, size: 100, n: 20_000, only: []string{"millrace", peer.FlushLoop}},
	{item: Work, level: peer.Default, size: 100, n: 100_000},
	{item: Delay, level: peer.Default, size: 100, n: 50_000},
	{item: Connections, level: peer.Default, size: 100, n: 100_000, only: logs},
	{item: Growth, level: peer.Default, size: 100, n: 3_000_000, only: []string{"millrace"}},
}

func itemNames() (names []string) {
	for _, r := range selected(allRows) {
		names = append(names, string(r.ours.item))
	}
	for _, t := range plan {
		names = append(names, string(t.item))
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func peerNames() (names []string) {
	for _, m := range peer.All {
		names = append(names, m.Name)
	}
	return names
}

// growthName is what grows, whatever the settings.
func growthName(of string) string {
	name, _, _ := strings.Cut(of, ",")
	return name
}

func growthNames() (names []string) {
	for _, g := range peer.Growths {
		names = append(names, growthName(g.Of))
	}
	return slices.Compact(names)
}

// chosen reports whether a list, separated by commas, has a name; an empty one has all.
func chosen(list, name string) bool {
	return list == "" || slices.Contains(strings.Split(list, ","), name)
}

// among refuses a list, separated by commas, that has a name which is unknown.
func among(list string, known []string) error {
	for name := range strings.SplitSeq(list, ",") {
		if list != "" && !slices.Contains(known, name) {
			return fmt.Errorf("%q is not one of %s", name, strings.Join(known, ", "))
		}
	}
	return nil
}

// takes reports whether the peer can do a task, and the plan wants it to.
func (t *task) takes(m *peer.Maker) bool {
	if _, ok := m.Levels[t.level]; !ok || t.only != nil && !slices.Contains(t.only, m.Name) {
		return false
	}
	p, ok := m.New(), true
	switch t.item {
	case Publish, Connections:
		_, ok = p.(peer.Batcher)
	case Stream:
		_, ok = p.(peer.Streamer)
	case Latency:
		_, ok = p.(peer.Follower)
	case Work:
		_, ok = p.(peer.Worker)
	case Delay:
		_, ok = p.(peer.Scheduler)
	}
	return ok
}
