package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// replicatedRow compares three nodes of millrace with three of NATS.
func replicatedRow(name, text string, item Item, partitions, streams int, target float64) row {
	ours := side{item: item, level: peer.Strongest, partitions: partitions, peer: "millrace", cluster: true}
	theirs := ours
	theirs.peer, theirs.partitions = "nats", streams
	return row{name, text + ", " + count(partitions, "partition"), ours, theirs, "NATS, " + count(streams, "stream"), target}
}

func count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// replication are the rows with three nodes.
var replication = []row{
	replicatedRow("cluster-1", "batches", Async, 1, 1, 7.6),
	replicatedRow("cluster-12", "batches", Async, 12, 1, 3.6),
	replicatedRow("streams-12", "batches", Async, 12, 12, 0),
	replicatedRow("cluster-120", "batches", Async, 120, 1, 1.6),
	replicatedRow("streams-120", "batches", Async, 120, 120, 0),
	replicatedRow("cluster-waiting", "single messages", Waiting, 1, 1, 2.5),
	replicatedRow("cluster-pipelined", "one pipelined producer", Pipelined, 120, 1, 9),
	replicatedRow("cluster-steady", "a steady 10,000 msg/s", Steady, 120, 1, 0),
	replicatedRow("cluster-light", "a steady 500 msg/s", Light, 120, 1, 0),
}

func busyRow(name string, roundTrip time.Duration) row {
	return row{name: name, text: fmt.Sprintf("handlers busy, round trip of %d ms", roundTrip.Milliseconds()),
		ours: side{item: Busy, level: peer.Strongest, peer: "millrace", roundTrip: roundTrip}, target: 90}
}

// scenarios are the rows with real jobs and delayed links. A row without a baseline reports Result.Figure.
var scenarios = []row{
	busyRow("busy-0", 0),
	busyRow("busy-2", 2*time.Millisecond),
	busyRow("busy-30", 30*time.Millisecond),
	{name: "connect", text: "connect, publish one message and close", ours: side{item: Connect, level: peer.Strongest, peer: "millrace", roundTrip: connectRoundTrip}, target: 4},
}

// figures says how the items without a baseline are judged.
var figures = map[Item]struct {
	unit    string
	atLeast bool // the target is a minimum
}{
	Busy:    {"%", true},
	Connect: {"round trips", false},
	Idle:    {"% of a core", false},
}

// busyWindow is how long the item Busy is measured.
const busyWindow = 2 * time.Second

// jobTime is how long a handler of the item Busy takes.
const jobTime = 5 * time.Millisecond

// busy sets the percentage of a window that the handlers of a worker spend in jobs: the lower one of one and eight
// handlers. The window begins half its length after the first job.
func busy(p peer.Pool, r *Result, window time.Duration) error {
	r.Figure = 100
	for _, handlers := range []int{1, 8} {
		ctx, stop := context.WithCancel(context.Background())
		var from atomic.Pointer[time.Time]
		var spent, jobs atomic.Int64
		err := p.Handlers(ctx, handlers, func() {
			began := time.Now()
			if from.CompareAndSwap(nil, new(began.Add(window/2))) {
				time.AfterFunc(window/2+window, stop)
			}
			time.Sleep(jobTime)
			start, end := began.Sub(*from.Load()), time.Since(*from.Load())
			spent.Add(int64(max(0, min(end, window)-max(start, 0))))
			jobs.Add(1)
		})
		stop()
		if err != nil {
			return err
		}
		r.Messages += int(jobs.Load())
		r.Figure = min(r.Figure, 100*float64(spent.Load())/float64(handlers)/float64(window))
	}
	return nil
}

// connectRoundTrip is so long that the broker's flush and the timers' errors add much less than half a round trip.
const connectRoundTrip = 100 * time.Millisecond

// connect sets how many round trips it takes to connect, publish one message and close.
func connect(p peer.Pool, r *Result, roundTrip time.Duration) error {
	began := time.Now()
	err := p.Visit(payload(r.Size, 0))
	r.Messages, r.Seconds = 1, time.Since(began).Seconds()
	r.Figure = float64(time.Since(began).Round(roundTrip) / roundTrip)
	return err
}

const (
	idleWarmUp = 30 * time.Second // the workers subscribe, and a new one polls its topic three times
	idleWindow = 2 * time.Minute  // holds the pings of each client, and one of its rare polls
)

// idle sets the broker's CPU time during a window in which n workers wait, in percent of a core.
func (b *broker) idle(p peer.Pool, base Result, n int) error {
	ctx, stop := context.WithCancel(b.ctx)
	defer stop()
	failure, err := p.Idle(ctx, n)
	if err != nil {
		return err
	}
	window := b.scaled(idleWindow)
	time.Sleep(b.scaled(idleWarmUp))
	_, err = b.measure(base, func(r *Result) error {
		before, err := b.process.Usage()
		began := time.Now()
		time.Sleep(window)
		after, again := b.process.Usage()
		r.Messages, r.Seconds = n, time.Since(began).Seconds()
		r.Figure = 100 * (after.CPU - before.CPU).Seconds() / r.Seconds
		return errors.Join(err, again, failure())
	})
	return err
}

// scaled shortens a window by the scale of the session.
func (s *session) scaled(d time.Duration) time.Duration {
	return max(time.Duration(float64(d)*min(s.scale, 1)), 50*time.Millisecond)
}
