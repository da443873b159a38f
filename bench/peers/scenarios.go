package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// allScenarios is the value of -rows that selects the table of scenarios.
const allScenarios = "scenarios"

var natsReplicated = async(peer.Strongest, 1, "nats").replicated()

func busyRow(name string, roundTrip time.Duration) row {
	return row{name: name, text: fmt.Sprintf("handlers busy, round trip of %d ms", roundTrip.Milliseconds()),
		ours: side{item: Busy, level: peer.Strongest, peer: "millrace", roundTrip: roundTrip}, target: 90}
}

// scenarios are the rows with real jobs, delayed links, waiting clients and three nodes. A row without a baseline
// judges Result.Figure.
var scenarios = []row{
	busyRow("busy-0", 0),
	busyRow("busy-2", 2*time.Millisecond),
	busyRow("busy-30", 30*time.Millisecond),
	{"cluster-12", "three nodes, distinct keys over 12 partitions", async(peer.Strongest, 12, "millrace").replicated(), natsReplicated, "NATS", 4},
	{"cluster-120", "three nodes, distinct keys over 120 partitions", async(peer.Strongest, 120, "millrace").replicated(), natsReplicated, "NATS", 1.6},
	{"cluster-waiting", "three nodes, 64 clients that each send one message and wait", plain(Waiting, peer.Strongest, "millrace").replicated(), plain(Waiting, peer.Strongest, "nats").replicated(), "NATS", 2.5},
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

const scenarioMethod = "All clients use default options. " +
	"Producers are ten that each call `Async` 100 times with 100 bytes and then `Flush`, unless the row says otherwise; the other brokers get a batch or pipeline of 100. " +
	"NATS has one stream with three replicas and `sync_interval: always`. " +
	"Handlers take 5 ms and have a backlog; the figure is the lower one of one and eight handlers. " +
	"A proxy delays the link. Round trips include one for each TCP handshake, and are the elapsed time over a link of 100 ms, rounded."

// scenarios prints the rows of which everything was measured.
func (r *report) scenarios(w io.Writer) {
	said := false
	for _, row := range scenarios {
		ours, theirs := r.sides(row)
		if ours == nil || theirs == nil && row.baseline != "" {
			continue
		}
		if !said {
			said = true
			fmt.Fprintf(w, "%s\n\n| work | millrace | baseline | ratio | target | |\n|---|---|---|---|---|---|\n", scenarioMethod)
		}
		if theirs != nil {
			ratio := ours.against(theirs, rate)
			fmt.Fprintf(w, "| %s | %s msg/s | %s, %s msg/s | **%s** | ≥ %g | %s |\n", row.text, ours.text(rate, figure), row.baseline, theirs.text(rate, figure),
				figure(ratio), row.target, r.verdict(ratio >= row.target, false))
			continue
		}
		text, bound, reached := row.judgeFigure(ours)
		fmt.Fprintf(w, "| %s | %s | | | %s %g | %s |\n", row.text, text, bound, row.target, r.verdict(reached, false))
	}
	if said {
		fmt.Fprintln(w)
	}
}

// judgeFigure formats the result of a row without a baseline, and compares it with the target.
func (r row) judgeFigure(g group) (text, bound string, reached bool) {
	kind, of := figures[r.ours.item], func(r *Result) float64 { return r.Figure }
	text = g.text(of, func(v float64) string { return fmt.Sprintf("%.3g", v) }) + " " + kind.unit
	if kind.atLeast {
		return text, "≥", g.middle(of) >= r.target
	}
	return text, "≤", g.middle(of) <= r.target
}

// scenarioSection prints the table of scenarios with its date and versions, or nothing if it has no rows.
func (r *report) scenarioSection(w io.Writer) {
	var table bytes.Buffer
	r.scenarios(&table)
	if table.Len() == 0 {
		return
	}
	fmt.Fprintf(w, "Measured on %s with %s. Each figure is the median of the turns or repeats, with their range and number.\n\n",
		r.sitting.Began.Format(time.DateOnly), strings.Join(r.versions, ", "))
	r.warnings(w)
	fmt.Fprint(w, &table)
}

// scenario reports whether a row of the scenarios needs the measurement.
func (g group) scenario() bool {
	s := g[0].side()
	return slices.ContainsFunc(scenarios, func(r row) bool { return r.ours == s || r.theirs == s })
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

// idleWindow is the default interval of pings, so that it holds one of each client.
const idleWindow = 10 * time.Second

// idle sets the broker's CPU time during a window in which n workers wait, in percent of a core.
func (b *broker) idle(p peer.Pool, base Result, n int) error {
	ctx, stop := context.WithCancel(b.ctx)
	defer stop()
	failure, err := p.Idle(ctx, n)
	if err != nil {
		return err
	}
	window := b.scaled(idleWindow)
	time.Sleep(2 * window) // the workers subscribe, and a new client polls more often for its first 15 s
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
