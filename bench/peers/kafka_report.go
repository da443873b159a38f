package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/bench/peers/internal/kafkabench"
)

const (
	kafkaReceipt    = "bench/receipts/kafka.jsonl"
	kafkaUnmeasured = "`make kafka-bench` measures this table.\n"
)

// kafkaRow is a measured row.
type kafkaRow struct {
	kafkabench.Row
	result kafkabench.Result
}

type kafkaReport []kafkaRow

func readKafkaReport(file string) (report kafkaReport, err error) {
	results, err := kafkabench.Read(file)
	for _, row := range kafkabench.Rows() {
		if i := slices.IndexFunc(results, func(r kafkabench.Result) bool { return r.Row == row.Name }); i >= 0 {
			report = append(report, kafkaRow{row, results[i]})
		}
	}
	return report, err
}

func (k kafkaReport) only(names ...string) kafkaReport {
	return slices.DeleteFunc(slices.Clone(k), func(r kafkaRow) bool { return !slices.Contains(names, r.Name) })
}

type turnMetric func(kafkabench.Turn) float64

func loadRate(t kafkabench.Turn) float64    { return t.Load.Rate }
func loadCPU(t kafkabench.Turn) float64     { return t.Load.CPU }
func readRate(t kafkabench.Turn) float64    { return t.Read.Rate }
func readCPU(t kafkabench.Turn) float64     { return t.Read.CPU }
func storedBytes(t kafkabench.Turn) float64 { return t.Stored }
func brokerMiB(t kafkabench.Turn) float64   { return float64(t.BrokerPeak) / (1 << 20) }
func gatewayMiB(t kafkabench.Turn) float64  { return float64(t.GatewayPeak) / (1 << 20) }

// medians formats the median of a metric for each side.
func (r kafkaRow) medians(of turnMetric, sides ...kafkabench.Side) string {
	var cells []string
	for _, side := range sides {
		var values []float64
		for _, t := range r.result.Turns[side] {
			values = append(values, of(t))
		}
		cell := "–"
		if median := middleOf(values); median > 0 {
			cell = figure(median)
		}
		cells = append(cells, cell)
	}
	return strings.Join(cells, ", ")
}

// ratio returns the median of the ratios within a turn, or 0 if the row lacks a side.
func (r kafkaRow) ratio(of turnMetric, side, baseline kafkabench.Side) float64 {
	return middleOf(turnRatios(of, r.result.Turns[side], r.result.Turns[baseline]))
}

func turnRatios(of turnMetric, ours, theirs []kafkabench.Turn) (ratios []float64) {
	for i := range min(len(ours), len(theirs)) {
		ratios = append(ratios, of(ours[i])/of(theirs[i]))
	}
	return ratios
}

// pairTable formats a comparison of two builds.
func pairTable(pairs []kafkabench.Pair) string {
	var w strings.Builder
	w.WriteString("| row | side | rate | server CPU per message |\n|---|---|---|---|\n")
	for _, p := range pairs {
		cell := func(of turnMetric) string {
			ratios := turnRatios(of, p.Ours, p.Other)
			return fmt.Sprintf("%.2f (%.2f–%.2f)", middleOf(ratios), slices.Min(ratios), slices.Max(ratios))
		}
		fmt.Fprintf(&w, "| %s | %s | %s | %s |\n", p.Row.Name, p.Side, cell(loadRate), cell(loadCPU))
		if p.Row.ReadText != "" {
			fmt.Fprintf(&w, "| %s, reading | %s | %s | %s |\n", p.Row.Name, p.Side, cell(readRate), cell(readCPU))
		}
	}
	return w.String()
}

// rateCells formats Kafka's rate and the ratios of the other sides to it.
func (r kafkaRow) rateCells(text string, of turnMetric) string {
	if r.Nodes > 1 {
		text = "three nodes: " + text
	}
	if !r.result.WarmUp.Steady {
		text += "†"
	}
	cells := []string{text, r.medians(of, kafkabench.Kafka)}
	for _, side := range []kafkabench.Side{kafkabench.KafkaFsync, kafkabench.Go, kafkabench.Gateway} {
		ratio := r.ratio(of, side, kafkabench.Kafka)
		switch {
		case ratio == 0:
			cells = append(cells, "–")
		case side == kafkabench.KafkaFsync:
			cells = append(cells, figure(ratio))
		default:
			cells = append(cells, ratioText(ratio, ratio < 1))
		}
	}
	return strings.Join(cells, " | ")
}

// rates returns the table of rates.
func (k kafkaReport) rates(withCPU bool) string {
	var w strings.Builder
	w.WriteString("| load | Kafka, msg/s | Kafka with fsync | Go client | gateway |")
	if withCPU {
		w.WriteString(" server CPU, µs/msg: Kafka, Go, gateway |\n|---")
	} else {
		w.WriteString("\n")
	}
	w.WriteString("|---|---|---|---|---|\n")
	footnote := ""
	for _, r := range k {
		line := func(text string, rate, cpu turnMetric) {
			cells := r.rateCells(text, rate)
			if withCPU {
				cells += " | " + r.medians(cpu, kafkabench.Kafka, kafkabench.Go, kafkabench.Gateway)
			}
			fmt.Fprintf(&w, "| %s |\n", cells)
		}
		line(r.Text, loadRate, loadCPU)
		if r.ReadText != "" {
			line(r.ReadText, readRate, readCPU)
		}
		if !r.result.WarmUp.Steady {
			footnote = "\n† Kafka was not yet steady, so it can be faster than shown.\n"
		}
	}
	return w.String() + footnote
}

// peak returns the largest value in the rows with a number of nodes.
func (k kafkaReport) peak(nodes int, of turnMetric, sides ...kafkabench.Side) (peak float64) {
	for _, r := range k {
		for _, side := range sides {
			for _, t := range r.result.Turns[side] {
				if r.Nodes == nodes {
					peak = max(peak, of(t))
				}
			}
		}
	}
	return peak
}

func (k kafkaReport) brokerPeak(nodes int) float64 {
	return k.peak(nodes, brokerMiB, kafkabench.Go, kafkabench.GoTLS, kafkabench.Gateway)
}

func (k kafkaReport) memory(nodes int) string {
	return fmt.Sprintf("Peak memory with %s: Kafka %.0f MiB, the broker %.0f MiB, the gateway %.0f MiB.\n", count(nodes, "node"),
		k.peak(nodes, brokerMiB, kafkabench.Kafka), k.brokerPeak(nodes), k.peak(nodes, gatewayMiB, kafkabench.Gateway))
}

// tables returns the block of the benchmarks page.
func (k kafkaReport) tables() string {
	if len(k) == 0 {
		return kafkaUnmeasured
	}
	var w strings.Builder
	for _, r := range k { // rows can come from several runs
		origin := caption(r.result.Began, r.result.Machine, r.result.Versions) + fmt.Sprintf(" Turns of %v.\n\n", r.result.TurnTime)
		if !strings.Contains(w.String(), origin) {
			w.WriteString(origin)
		}
	}
	w.WriteString(k.rates(true) + "\n")
	for _, r := range k.only("stream-1k", "lz4") {
		fmt.Fprintf(&w, "- Bytes stored per message, %s: Kafka %s, Go client %s, gateway %s.\n", r.Text,
			r.medians(storedBytes, kafkabench.Kafka), r.medians(storedBytes, kafkabench.Go), r.medians(storedBytes, kafkabench.Gateway))
	}
	for _, nodes := range []int{1, 3} {
		if k.brokerPeak(nodes) > 0 {
			w.WriteString("- " + k.memory(nodes))
		}
	}
	for _, r := range k.only("singles") {
		fmt.Fprintf(&w, "- With TLS, single messages from the Go client take %s times the broker's CPU, at %s times the rate.\n",
			figure(r.ratio(loadCPU, kafkabench.GoTLS, kafkabench.Go)), figure(r.ratio(loadRate, kafkabench.GoTLS, kafkabench.Go)))
	}
	return w.String()
}

// summary returns the block of the README: the main rows, and the worst row of each of our sides.
func (k kafkaReport) summary() string {
	if len(k) == 0 {
		return kafkaUnmeasured
	}
	names := []string{"singles", "batches-12", "stream-1k", "lz4", "lz4-tls", "share-16", "cluster-singles", "cluster-lz4"}
	for _, side := range []kafkabench.Side{kafkabench.Go, kafkabench.Gateway} {
		worst, lowest := "", 1.0
		for _, r := range k {
			ratio := r.ratio(loadRate, side, kafkabench.Kafka)
			if r.ReadText != "" {
				ratio = min(ratio, r.ratio(readRate, side, kafkabench.Kafka))
			}
			if ratio > 0 && ratio < lowest {
				worst, lowest = r.Name, ratio
			}
		}
		names = append(names, worst)
	}
	text := k.only(names...).rates(false)
	if k.brokerPeak(1) > 0 {
		text += "\n" + k.memory(1)
	}
	return text
}

var kafkaTargets = []struct {
	row, what      string
	of             turnMetric
	side, baseline kafkabench.Side
	bound          float64
	atMost         bool
}{
	{"lz4", "writing", loadRate, kafkabench.Go, kafkabench.Kafka, 1.1, false},
	{"cluster-lz4", "writing", loadRate, kafkabench.Go, kafkabench.Kafka, 1.1, false},
	{"lz4", "reading", readRate, kafkabench.Go, kafkabench.Kafka, 1.5, false},
	{"lz4", "writing", loadRate, kafkabench.Gateway, kafkabench.Kafka, 0.7, false},
	{"cluster-lz4", "writing", loadRate, kafkabench.Gateway, kafkabench.Kafka, 1, false},
	{"lz4", "stored bytes", storedBytes, kafkabench.Gateway, kafkabench.Kafka, 1.2, true},
	{"singles", "writing", loadRate, kafkabench.Gateway, kafkabench.Kafka, 1, false},
	{"singles", "broker CPU", loadCPU, kafkabench.GoTLS, kafkabench.Go, 1.25, true},
	{"share-1", "accepting", loadRate, kafkabench.Gateway, kafkabench.Kafka, 1, false},
	{"share-16", "accepting", loadRate, kafkabench.Gateway, kafkabench.Kafka, 1, false},
}

// targets returns, for contributors, which targets the results reach.
func (k kafkaReport) targets() string {
	var w strings.Builder
	w.WriteString("| row | result | target | |\n|---|---|---|---|\n")
	judge := func(text string, value, bound float64, atMost bool) {
		sign, reached := "≥", value >= bound
		if atMost {
			sign, reached = "≤", value <= bound
		}
		result, verdict := figure(value), "**missed**"
		if value == 0 {
			result, verdict = "–", "not measured"
		} else if reached {
			verdict = "reached"
		}
		fmt.Fprintf(&w, "| %s | %s | %s %g | %s |\n", text, result, sign, bound, verdict)
	}
	for _, t := range kafkaTargets {
		value, note := 0.0, ""
		for _, r := range k.only(t.row) {
			value = r.ratio(t.of, t.side, t.baseline)
			if t.baseline == kafkabench.Kafka && !r.result.WarmUp.Steady {
				note = " (not steady)"
			}
		}
		judge(fmt.Sprintf("%s, %s: %s to %s", t.row, t.what, t.side, t.baseline)+note, value, t.bound, t.atMost)
	}
	judge("the broker's peak on one node, MiB", k.brokerPeak(1), 100, true)
	return w.String()
}
