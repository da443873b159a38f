package bench

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// Names of the broker statistics that the meter uses.
const (
	statPID = "pid"
	statCPU = "cpu_nanos"
	statRSS = "rss_bytes"
)

// pidSlack is the tolerance when matching a local process's CPU time with that reported by the broker.
const pidSlack = 2 * time.Second

// Place is where a broker's process runs.
type Place int

// The places.
const (
	PlaceUnknown   Place = iota // unknown
	PlaceHere                   // on this machine, and visible to this process
	PlaceElsewhere              // on another machine or in another container
)

// meter reads what the broker and this process have used.
type meter struct {
	cluster bool // the counters of one node do not describe a cluster, and are left out
	// immutable
	admin    *client.Client
	pid      int // the broker's process; 0 unless place is PlaceHere
	place    Place
	inMemory bool // the broker keeps its data in memory
}

// reading is a sample of all counters.
type reading struct {
	broker gauge.Usage
	self   time.Duration // CPU of this process
	stats  map[string]uint64
}

// newMeter determines where the broker runs. The PID in STATS may belong to another machine or container, so it is used
// only if the local process has the CPU time that the broker reports.
func newMeter(ctx context.Context, admin *client.Client, pid int) (*meter, error) {
	m := &meter{admin: admin, pid: pid}
	if pid != 0 {
		m.place = PlaceHere
	}
	stats, err := admin.Stats(ctx)
	if errors.Is(err, protocol.Unsupported) {
		return m, nil
	}
	if err != nil {
		return nil, err
	}
	m.inMemory = stats.Get("in_memory_bytes") > 0
	if m.cluster = stats.Get("cluster_nodes") > 0; m.cluster {
		return m, nil
	}
	if claimed := stats.Get(statPID); pid == 0 && claimed > 0 && claimed < 1<<31 {
		u, err := gauge.ReadUsage(int(claimed))
		off := u.CPU - time.Duration(stats.Get(statCPU))
		switch {
		case err == nil && off > -pidSlack && off < pidSlack:
			m.pid, m.place = int(claimed), PlaceHere
		case err == nil, errors.Is(err, gauge.ErrNoProcess):
			m.place = PlaceElsewhere
		}
	}
	return m, nil
}

// read samples the counters. Those of a remote broker without STATS are zero.
func (m *meter) read(ctx context.Context) (r reading, err error) {
	if m.cluster {
		err = m.readProcesses(&r)
		return r, err
	}
	stats, err := m.admin.Stats(ctx)
	if err != nil && !errors.Is(err, protocol.Unsupported) {
		return r, fmt.Errorf("reading the broker's counters: %w", err)
	}
	r.stats = make(map[string]uint64, len(stats.Items))
	for _, s := range stats.Items {
		r.stats[s.Name] = s.Value
	}
	r.broker = gauge.Usage{CPU: time.Duration(stats.Get(statCPU)), RSSPeak: int64(stats.Get(statRSS))}
	err = m.readProcesses(&r)
	return r, err
}

// readProcesses samples the counters that need no request to the broker.
func (m *meter) readProcesses(r *reading) (err error) {
	if m.pid != 0 {
		if r.broker, err = gauge.ReadUsage(m.pid); err != nil {
			return err
		}
	}
	self, err := gauge.SelfUsage()
	r.self = self.CPU
	return err
}

// since returns the usage between before and r.
func (r *reading) since(before *reading) Spent {
	return Spent{Broker: r.broker.CPU - before.broker.CPU, RSSPeak: max(r.broker.RSSPeak, before.broker.RSSPeak),
		Client: r.self - before.self}
}

// counters returns the broker's counter deltas between before and r, and its current gauges. Names begin with broker_.
func (r *reading) counters(before *reading) map[string]int64 {
	moved := make(map[string]int64)
	for name, v := range maps.All(r.stats) {
		was, known := before.stats[name]
		switch {
		case name == statPID:
		case name == statRSS || name == "heap_bytes" || name == "goroutines":
			moved["broker_"+name] = int64(v)
		case known && v != was:
			moved["broker_"+name] = int64(v - was)
		}
	}
	return moved
}

// Spent is the CPU time and memory that a phase used.
type Spent struct {
	Broker  time.Duration // CPU of the broker's process; 0 where unknown
	Client  time.Duration // CPU of the load generator, its child processes included
	RSSPeak int64         // of the broker so far, bytes
}

// Phase is one part of a run: one kind of load, from its first message to its last.
type Phase struct {
	Name     string
	Messages uint64 // acknowledged or received
	Elapsed  time.Duration
	Spent
}

// Run is one measurement of one scenario.
type Run struct {
	Messages  uint64 // meant to be sent or read
	Acked     uint64 // acknowledged, or received where nothing is sent
	Elapsed   time.Duration
	Latency   gauge.Histogram // what it measures depends on the scenario
	Verify    Verify
	Phases    []Phase
	Spans     []Span                      // what was acknowledged, by producer
	Latencies map[string]*gauge.Histogram // further recordings
	Counters  map[string]int64            // raw numbers
	Place     Place                       // of the broker's process

	// Set only by the scenarios that they belong to.
	Queue   *QueueReport
	Delay   *DelayReport
	Burst   *BurstReport
	Pending *PendingReport
}

// Rate is acked messages per second; 0 for an empty run.
func (r *Run) Rate() float64 { return rate(r.Acked, r.Elapsed) }

func rate(n uint64, elapsed time.Duration) float64 {
	if elapsed <= 0 {
		return 0
	}
	return float64(n) / elapsed.Seconds()
}

// spent sums the phases.
func (r *Run) spent() (s Spent) {
	for _, p := range r.Phases {
		s.Broker += p.Broker
		s.Client += p.Client
		s.RSSPeak = max(s.RSSPeak, p.RSSPeak)
	}
	return s
}

// Span is a range of one producer's messages.
type Span struct {
	Producer uint32 `json:"producer"`
	From     uint64 `json:"from"` // first sequence number
	N        uint64 `json:"n"`
}
