package bench

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/internal/display"
)

// Text formats the report as text.
func (r *Report) Text(w io.Writer) error {
	var b strings.Builder
	fmt.Fprintln(&b, r.shapeText())
	if r.Error != "" {
		fmt.Fprintf(&b, "cut short  %s\n", r.Error)
	}
	r.rateText(&b)
	if len(r.Phases) > 1 {
		for _, p := range r.Phases {
			fmt.Fprintf(&b, "  %-8s %s msg/s, CPU per million: broker %s, client %s\n", p.Name, gauge.CountText(p.Rate), cpuText(p.Broker), cpuText(p.Client))
		}
	}
	if l := r.LatencyUS; l.Max > 0 {
		fmt.Fprintf(&b, "latency    %s", l.Text())
		s := r.Spread.P50
		if len(r.Repeats) > 1 {
			fmt.Fprintf(&b, "; p50 %s to %s", gauge.MicrosText(s.Min), gauge.MicrosText(s.Max))
		}
		fmt.Fprintln(&b)
	}
	for _, name := range slices.Sorted(maps.Keys(r.Latencies)) {
		if name != r.Scenario {
			fmt.Fprintf(&b, "  %s  %s\n", name, r.Latencies[name].Latency().Text())
		}
	}
	r.particularText(&b)
	r.costsText(&b)
	if r.Verify != (Verify{}) || r.Scenario != ScenarioProduce && r.Scenario != ScenarioIdle {
		fmt.Fprintf(&b, "verify     %s\n", r.Verify)
	}
	for _, m := range r.Ceiling {
		fmt.Fprintf(&b, "ceiling    %s: %s (%s)\n", m.Name, m.Text(m.Median), m.What)
	}
	for _, line := range r.Harness {
		fmt.Fprintf(&b, "note       %s\n", line)
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// shapeText is the first line: what was done.
func (r *Report) shapeText() string {
	if r.Scenario == ScenarioIdle {
		return fmt.Sprintf("idle  %s", display.Count(r.Clients, "connection"))
	}
	text := fmt.Sprintf("%s  %s of %s messages, %s each", r.Scenario, gauge.CountText(float64(r.Acked)), gauge.CountText(float64(r.Messages)), gauge.SizeText(int64(r.Size)))
	if r.Delay != nil {
		return text + fmt.Sprintf(", %s, due after %s over %s", r.Level, secondsText(r.Delay.DelaySeconds), secondsText(r.Delay.SpreadSeconds))
	}
	if r.Queue != nil {
		text += fmt.Sprintf(", %s, %d in flight each, acks by %s, %s", display.Count(r.Queue.Workers, "worker"), r.Queue.Prefetch, r.Queue.Ack, r.Level)
		if r.Queue.Live {
			text += ", while they are published"
		}
		return text
	}
	text += ", " + display.Count(r.Clients, "client")
	if r.Scenario == ScenarioConsume {
		return text
	}
	if r.Conns != r.Clients {
		text += " on " + display.Count(r.Conns, "connection")
	}
	text += fmt.Sprintf(", batches of %d, %s", r.Batch, r.Level)
	switch {
	case r.Scenario == ScenarioLatency:
	case r.Lockstep:
		text += ", lockstep"
	default:
		text += fmt.Sprintf(", %d in flight each", r.Window)
	}
	if r.TargetRate > 0 {
		text += fmt.Sprintf(", %s/s requested", gauge.CountText(r.TargetRate))
	}
	if r.Partitions > 1 {
		text += ", " + display.Count(r.Partitions, "partition")
	}
	return text
}

func (r *Report) rateText(w io.Writer) {
	if r.Scenario == ScenarioIdle {
		return
	}
	fmt.Fprintf(w, "rate       %s msg/s, %sB/s", gauge.CountText(r.Rate), gauge.CountText(r.ByteRate))
	s := r.Spread.Rate
	if len(r.Repeats) > 1 {
		fmt.Fprintf(w, "; %s to %s in %d runs", gauge.CountText(s.Min), gauge.CountText(s.Max), len(r.Repeats))
	}
	fmt.Fprintln(w)
}

func (r *Report) costsText(w io.Writer) {
	counted := "messages"
	if r.Scenario == ScenarioIdle {
		counted = "connections"
	}
	if n, ok := r.Counters[counterPerConnection]; ok {
		fmt.Fprintf(w, "memory     %s of the broker per connection\n", gauge.SizeText(n))
	}
	if r.Broker.RSSPeak > 0 {
		fmt.Fprintf(w, "broker     %s CPU per million %s, peak memory %s\n", cpuText(r.Spread.Broker.Median), counted, gauge.SizeText(r.Broker.RSSPeak))
	}
	if r.Client.CPUSeconds > 0 {
		fmt.Fprintf(w, "client     %s CPU per million %s\n", cpuText(r.Spread.Client.Median), counted)
	}
}

// cpuText writes milliseconds in the unit that fits; unknown as a dash.
func cpuText(ms float64) string {
	if ms == 0 {
		return "-"
	}
	return gauge.MicrosText(ms * 1e3)
}

// String formats the counts.
func (v Verify) String() string {
	text := fmt.Sprintf("%d lost, %d duplicated, %d reordered, %d altered", v.Lost, v.Duplicated, v.Reordered, v.Altered)
	if v.Foreign > 0 {
		text += fmt.Sprintf(", %d foreign", v.Foreign)
	}
	if v.Misbooked > 0 {
		text += fmt.Sprintf(", %d miscounted by the queue", v.Misbooked)
	}
	if v.Early > 0 {
		text += fmt.Sprintf(", %d early", v.Early)
	}
	return text
}

// Text formats the comparison as text.
func (r *RatioReport) Text(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "\tPER FRAME\tMILLRACE\tTIMES BETTER\tMIN\tMAX\tWHAT")
	for _, x := range r.Ratios {
		fmt.Fprintf(t, "%s\t%s %s\t%s %s\t%.1f\t%.1f\t%.1f\t%s\n", x.Name, gauge.CountText(x.PerFrame.Median), x.Unit,
			gauge.CountText(x.Millrace.Median), x.Unit, x.Ratio.Median, x.Ratio.Min, x.Ratio.Max, x.What)
	}
	for _, line := range r.Harness {
		fmt.Fprintf(t, "note       %s\n", line)
	}
	return t.Flush()
}
