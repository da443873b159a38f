package bench

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
)

// Report is the Result of one or more runs of one shape. It is that of the median run by rate, or by median latency
// if a rate or due times were set, or that of an interrupted run. Verify counts the faults of all runs. The
// remaining fields of the object add detail.
type Report struct {
	Result
	Partitions int            `json:"partitions"`
	Conns      int            `json:"connections"` // of the producers or consumers
	Window     int            `json:"window"`      // batches a producer may have unanswered
	Lockstep   bool           `json:"lockstep"`
	LingerUS   int64          `json:"linger_us"`
	Unnumbered bool           `json:"unnumbered,omitempty"`  // batches had no numbers
	TargetRate float64        `json:"target_rate,omitempty"` // messages per second asked for
	Topic      string         `json:"topic,omitempty"`
	Client     ClientReport   `json:"client"`
	Phases     []PhaseReport  `json:"phases"`
	Early      *uint64        `json:"early,omitempty"` // of delayed messages: those that came before they were due
	Queue      *QueueReport   `json:"queue,omitempty"`
	Delay      *DelayReport   `json:"delay,omitempty"`
	Burst      *BurstReport   `json:"burst,omitempty"`
	Pending    *PendingReport `json:"pending,omitempty"`
	Spread     SpreadReport   `json:"spread"`
	Repeats    []RepeatReport `json:"repeats"` // each measured run, in their order
	Spans      []Span         `json:"acked_spans,omitempty"`
	Harness    []string       `json:"harness"`         // caveats of the figures
	Error      string         `json:"error,omitempty"` // what interrupted the last run
}

// ClientReport is what the load generator used.
type ClientReport struct {
	CPUSeconds float64 `json:"cpu_seconds"`
}

// PhaseReport is one phase of the median run.
type PhaseReport struct {
	Name     string  `json:"name"`
	Messages uint64  `json:"messages"`
	Seconds  float64 `json:"seconds"`
	Rate     float64 `json:"rate"`
	Costs
}

// Costs are CPU milliseconds per million messages; 0 where unknown.
type Costs struct {
	Broker float64 `json:"broker_cpu_ms_per_million"`
	Client float64 `json:"client_cpu_ms_per_million"`
}

// RepeatReport is one measured run.
type RepeatReport struct {
	Acked     uint64        `json:"acked"`
	Seconds   float64       `json:"seconds"`
	Rate      float64       `json:"rate"`
	LatencyUS gauge.Latency `json:"latency_us"`
	Costs
	Phases []PhaseReport `json:"phases"`
}

// SpreadReport is the range of figures over all measured runs.
type SpreadReport struct {
	Rate   Spread `json:"rate"`
	P50    Spread `json:"p50_us"`
	P99    Spread `json:"p99_us"`
	Broker Spread `json:"broker_cpu_ms_per_million"`
	Client Spread `json:"client_cpu_ms_per_million"`
}

// Spread is a figure over repeats.
type Spread struct {
	Min    float64 `json:"min"`
	Median float64 `json:"median"`
	Max    float64 `json:"max"`
}

// spreadOf returns the spread of figures; the median of an even number is the lower of
// the two in the middle, so that it belongs to a run.
func spreadOf(figures []float64) Spread {
	if len(figures) == 0 {
		return Spread{}
	}
	f := slices.Sorted(slices.Values(figures))
	return Spread{Min: f[0], Median: f[(len(f)-1)/2], Max: f[len(f)-1]}
}

// NewReport combines one or more runs of the same scenario and shape. cut is the error that ended the last run
// early, or nil if all are complete.
//
// Ownership: evidence becomes part of the report, and gets the counters and recordings of the reported run.
func NewReport(scenario string, shape Shape, runs []*Run, evidence *Evidence, cut error) *Report {
	if len(runs) == 0 {
		panic("bench: the report has no runs")
	}
	middle := runs[len(runs)-1]
	if cut == nil {
		middle = middleOf(runs, shape.Rate > 0 || scenario == ScenarioDelay || scenario == ScenarioBurst)
	}
	spent := middle.spent()
	r := &Report{
		Result: Result{
			Schema: Schema, Scenario: scenario, Messages: middle.Messages, Acked: middle.Acked, Size: shape.Size,
			Clients: shape.Clients, Batch: shape.Batch, Level: shape.Level.String(), Seconds: middle.Elapsed.Seconds(),
			Rate: middle.Rate(), ByteRate: middle.Rate() * float64(shape.Size), LatencyUS: middle.Latency.Latency(),
			Broker:   Broker{CPUSeconds: spent.Broker.Seconds(), RSSPeak: spent.RSSPeak},
			Evidence: evidence,
		},
		Partitions: shape.Partitions, Conns: cmp.Or(shape.Conns, shape.Clients), Window: shape.window(), Lockstep: shape.Lockstep, LingerUS: shape.Linger.Microseconds(), Unnumbered: shape.Unnumbered,
		TargetRate: shape.Rate, Topic: shape.Topic, Client: ClientReport{spent.Client.Seconds()},
		Phases: reportPhases(middle), Spans: middle.Spans,
		Queue: middle.Queue, Delay: middle.Delay, Burst: middle.Burst, Pending: middle.Pending,
	}
	if r.Delay != nil {
		r.Early = &r.Delay.Early
	}
	for _, run := range runs {
		r.Verify.add(run.Verify)
		r.Repeats = append(r.Repeats, reportRepeat(run))
	}
	r.Spread = reportSpread(r.Repeats)
	evidence.Counters = maps.Clone(middle.Counters)
	evidence.Latencies = map[string]*gauge.Histogram{}
	maps.Copy(evidence.Latencies, middle.Latencies)
	if middle.Latency.Count() > 0 {
		evidence.Latencies[scenario] = &middle.Latency
	}
	if cut != nil {
		r.Error = cut.Error()
	}
	return r
}

// middleOf returns the median run by rate, or by median latency if the rate was fixed.
func middleOf(runs []*Run, rated bool) *Run {
	sorted := slices.SortedStableFunc(slices.Values(runs), func(a, b *Run) int {
		if rated {
			return cmp.Compare(a.Latency.Quantile(0.5), b.Latency.Quantile(0.5))
		}
		return cmp.Compare(a.Rate(), b.Rate())
	})
	return sorted[(len(sorted)-1)/2]
}

// Repeat measures n times, after a warm-up run if warm is set. The warm-up does not count, because it pays for
// memory and files that later runs reuse, which is several times slower in a virtual machine. An interrupted run is
// always the last one, and counts.
func Repeat(ctx context.Context, n int, warm bool, measure func(context.Context) (*Run, error)) (runs []*Run, err error) {
	first := 0
	if warm {
		first = -1
	}
	for i := first; i < n; i++ {
		run, err := measure(ctx)
		if run != nil && (i >= 0 || err != nil) {
			runs = append(runs, run)
		}
		if err != nil {
			return runs, err
		}
	}
	return runs, nil
}

func reportPhases(run *Run) []PhaseReport {
	phases := make([]PhaseReport, 0, len(run.Phases))
	for _, p := range run.Phases {
		phases = append(phases, PhaseReport{Name: p.Name, Messages: p.Messages, Seconds: p.Elapsed.Seconds(),
			Rate: rate(p.Messages, p.Elapsed), Costs: costsOf(p.Spent, p.Messages)})
	}
	return phases
}

func costsOf(s Spent, messages uint64) Costs {
	if messages == 0 {
		return Costs{}
	}
	millions := float64(messages) / 1e6
	return Costs{Broker: s.Broker.Seconds() * 1e3 / millions, Client: s.Client.Seconds() * 1e3 / millions}
}

func reportRepeat(run *Run) RepeatReport {
	return RepeatReport{Acked: run.Acked, Seconds: run.Elapsed.Seconds(), Rate: run.Rate(), LatencyUS: run.Latency.Latency(),
		Costs: costsOf(run.spent(), run.Acked), Phases: reportPhases(run)}
}

func reportSpread(repeats []RepeatReport) SpreadReport {
	over := func(figure func(*RepeatReport) float64) Spread {
		figures := make([]float64, len(repeats))
		for i := range repeats {
			figures[i] = figure(&repeats[i])
		}
		return spreadOf(figures)
	}
	return SpreadReport{
		Rate:   over(func(r *RepeatReport) float64 { return r.Rate }),
		P50:    over(func(r *RepeatReport) float64 { return r.LatencyUS.P50 }),
		P99:    over(func(r *RepeatReport) float64 { return r.LatencyUS.P99 }),
		Broker: over(func(r *RepeatReport) float64 { return r.Broker }),
		Client: over(func(r *RepeatReport) float64 { return r.Client }),
	}
}

// Caveats returns short notes on a scenario's figures: what shares the cores, and what is timed. place is where the
// broker runs.
func Caveats(scenario string, shape Shape, addr string, place Place, cores int) []string {
	var all []string
	if near := netutil.AllAddrs(addr, loopback); near || place == PlaceHere {
		shared := fmt.Sprintf("load generator and broker share %s, so both limit the rates", display.Count(cores, "core"))
		if control := congestionControl(); near && control != "" {
			shared += " (loopback, " + control + ")"
		}
		all = append(all, shared)
	}
	if place == PlaceElsewhere {
		all = append(all, "the broker's CPU and memory are self-reported: its process is not visible here")
	}
	switch scenario {
	case ScenarioProduce, ScenarioE2E:
		all = append(all, "latency is "+timedText(&shape))
		if shape.Level == protocol.LevelNone {
			all = append(all, "nothing is acknowledged: timing ends when the broker has received everything")
		}
	case ScenarioLatency:
		all = append(all, "latency is from scheduled send to verified receipt; send_lateness is the load generator's share")
	case ScenarioQueue:
		all = append(all, "latency is from the ack call to its response, at the topic's durability; with --ack batch one of "+
			strconv.Itoa(latencyEvery)+" is timed", "timing runs from the first delivery to the last response; workers are goroutines of one process")
	case ScenarioDelay, ScenarioBurst:
		all = append(all, "latency is lateness, from the due time to receipt, by the wall clock that this process and the broker share",
			"each message is scheduled separately, with its own frame and ticket")
	case ScenarioPending:
		all = append(all, "latency is from submission to the acknowledgement of scheduling", "the memory growth includes temporary allocations that the runtime has not released",
			"the restarted broker reads from the page cache")
	}
	if scenario == ScenarioBurst {
		all = append(all, "the consumer of the burst shares the cores with the live traffic and its timing; --alone excludes it")
	}
	return all
}

// timedText says what the latency of a publishing load is.
func timedText(s *Shape) string {
	text := "from batch creation to ack, including the wait in the client"
	if s.Rate > 0 {
		text = "from scheduled send to acknowledgement"
	}
	if s.every() > 1 {
		text += fmt.Sprintf("; one batch of %d is timed", s.every())
	}
	return text
}

// congestionControl returns the TCP default of this machine, or "" if it is unknown. One that paces (bbr) costs the
// sending side CPU even over loopback.
func congestionControl() string {
	b, err := os.ReadFile("/proc/sys/net/ipv4/tcp_congestion_control")
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(b))
}

// CheckWritable checks in advance that a file at path can be written, without changing or leaving a file.
func CheckWritable(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err == nil {
		return errors.Join(f.Close(), os.Remove(path))
	}
	if !errors.Is(err, fs.ErrExist) {
		return err
	}
	if f, err = os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0); err != nil {
		return err
	}
	return f.Close()
}

// WriteReport writes r to the file at path as one JSON object and a line feed,
// replacing what was there.
func WriteReport[R *Report | *RatioReport | *Receipt](path string, r R) error {
	b, err := json.Marshal(r)
	if err != nil {
		return fmt.Errorf("report for %s: %w", path, err)
	}
	return os.WriteFile(path, append(b, '\n'), 0o644)
}

// ReadSpans reads what was acknowledged from a report that WriteReport wrote, and the seed and size of the payloads.
//
// Errors: ErrBadReceipt if the file is not a report with spans.
func ReadSpans(path string) (spans []Span, seed uint64, size int, err error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, 0, 0, err
	}
	var r Report
	if err := json.Unmarshal(b, &r); err != nil {
		return nil, 0, 0, fmt.Errorf("%w: %s: %w", ErrBadReceipt, path, err)
	}
	if r.Schema != Schema || r.Evidence == nil || r.Spans == nil && r.Acked > 0 {
		return nil, 0, 0, fmt.Errorf("%w: %s does not record what was acknowledged", ErrBadReceipt, path)
	}
	return r.Spans, r.Seed, r.Size, nil
}
