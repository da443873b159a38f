package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// group is the repeats of one measurement, in the order of the receipt.
type group []Result

// report is what one or more receipts say.
type report struct {
	sitting  Sitting // the last one
	groups   []group // successful measurements
	failed   []Result
	versions []string // of all sittings
	small    bool     // a sitting was scaled down
}

func reportAll(args []string, out io.Writer) error {
	fs := flags("report")
	docs := fs.String("docs", "", "write the tables into `FILE`, between its markers; the targets are only printed")
	page := fs.String("html", "", "write a page with charts to `FILE`")
	if err := fs.Parse(args); err != nil {
		return err
	}
	r := &report{}
	for _, name := range fs.Args() {
		if err := r.read(name); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	if len(r.groups)+len(r.failed) == 0 {
		return errors.New("no results: specify the files that peers run wrote")
	}
	if *page != "" {
		if err := r.page(*page); err != nil {
			return err
		}
	}
	r.print(out)
	if *docs == "" {
		return nil
	}
	for _, b := range r.blocks() {
		if err := b.writeTo(*docs); err != nil {
			return err
		}
	}
	return nil
}

// blocks returns the tables that have results.
func (r *report) blocks() (list []block) {
	for _, t := range tables {
		list = append(list, block{t.name, r.table(t)})
	}
	if r.sitting.FsyncDelay > 0 {
		for i := range list {
			list[i].name += "-slow-disk"
		}
	}
	return slices.DeleteFunc(list, func(b block) bool { return b.text == "" })
}

// print prints the tables and the targets.
func (r *report) print(w io.Writer) {
	blocks := r.blocks()
	if len(blocks) == 0 && !r.hasTuned() {
		r.warnings(w)
	}
	for _, b := range blocks {
		fmt.Fprintln(w, b.text)
	}
	fmt.Fprint(w, r.tuned(), r.disturbances())
	if r.sitting.FsyncDelay == 0 { // the targets are for the undelayed disk
		r.targets(w)
	}
}

func (r *report) read(name string) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	lines := bufio.NewScanner(f)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		var head Sitting
		if err := json.Unmarshal(lines.Bytes(), &head); err != nil {
			return err
		}
		if head.Schema != 0 {
			if err := r.sitting.admits(&head); err != nil {
				return err
			}
			r.sitting, r.small = head, head.Scale > 0 && head.Scale < 1
			r.versions = slices.Compact(slices.Sorted(slices.Values(append(r.versions, head.Versions...))))
			continue
		}
		var one Result
		if err := json.Unmarshal(lines.Bytes(), &one); err != nil {
			return err
		}
		r.add(one)
	}
	return lines.Err()
}

func (r *report) add(one Result) {
	if one.Error != "" {
		r.failed = append(r.failed, one)
		return
	}
	i := slices.IndexFunc(r.groups, func(g group) bool { return g[0].condition() == one.condition() })
	if i < 0 {
		r.groups = append(r.groups, nil)
		i = len(r.groups) - 1
	}
	r.groups[i] = append(r.groups[i], one)
}

// doubts returns the caveats to print before the figures.
func (r *report) doubts() (list []string) {
	if r.sitting.Beside != "" {
		list = append(list, "This command ran during each measurement and slowed it: "+r.sitting.Beside)
	}
	if r.sitting.Link > 0 {
		list = append(list, fmt.Sprintf("A proxy added a round trip of %v to every client's connection.", r.sitting.Link))
	}
	if r.sitting.FsyncDelay > 0 {
		list = append(list, fmt.Sprintf("Every fsync and fdatasync was delayed by %v.", r.sitting.FsyncDelay))
	}
	return list
}

// disturbances warns the user if the machine was busy.
func (r *report) disturbances() string {
	all, disturbed := 0, 0
	for _, g := range r.groups {
		for _, one := range g {
			all++
			if one.Figure == 0 && one.OtherCPU > max(one.BrokerCPU+one.ClientCPU, 0.05) { // it is counted in steps of 10 ms
				disturbed++
			}
		}
	}
	if disturbed == 0 {
		return ""
	}
	return fmt.Sprintf("In %d of %d measurements, other processes used more CPU time than broker and client together.\n\n", disturbed, all)
}

// versionsOf returns the versions of millrace and of the peers that have results in groups.
func (r *report) versionsOf(groups []group) []string {
	return slices.DeleteFunc(slices.Clone(r.versions), func(version string) bool {
		name, _, _ := strings.Cut(version, " ")
		return name != "millrace" && !slices.ContainsFunc(groups, func(g group) bool { return g != nil && strings.Contains(g[0].Peer, name) })
	})
}

// peers are those that have results.
func (r *report) peers() []peer.Maker {
	return slices.DeleteFunc(slices.Clone(peer.All), func(m peer.Maker) bool {
		return !slices.ContainsFunc(r.groups, func(g group) bool { return g[0].Peer == m.Name })
	})
}

// condition is what the repeats of a measurement have in common.
func (r Result) condition() string {
	return fmt.Sprint(r.Row, "/", r.Item, r.Level, r.Size, r.Consumers, r.Of, r.Amount, r.Partitions, r.Cluster, r.RoundTrip, "/", r.Peer)
}

// find returns a peer's successful repeats, or nil.
func (r *report) find(item Item, level peer.Level, size, consumers int, name string) group {
	for _, g := range r.groups {
		if f := g[0]; f.Row == "" && f.Item == item && f.Level == level && f.Size == size && f.Consumers == consumers && f.Peer == name {
			return g
		}
	}
	return nil
}

// against returns the median of the per-repeat ratios of g to o. Background load varies more between repeats than
// within one.
func (g group) against(o group, of measure) float64 { return middleOf(g.ratios(o, of)) }

func (g group) ratios(o group, of measure) (list []float64) {
	left := slices.Clone(o)
	for i := range g {
		k := slices.IndexFunc(left, func(r Result) bool { return r.Repeat == g[i].Repeat })
		if k < 0 {
			continue
		}
		list = append(list, of(&g[i])/of(&left[k]))
		left = slices.Delete(left, k, k+1)
	}
	return list
}

// measure extracts a metric from a result.
type measure func(*Result) float64

func rate(r *Result) float64 { return r.Rate }
func p50(r *Result) float64  { return r.LatencyUS.P50 }
func p99(r *Result) float64  { return r.LatencyUS.P99 }
func p999(r *Result) float64 { return r.LatencyUS.P999 }

// cpu returns the broker's CPU seconds per million messages.
func cpu(r *Result) float64 { return r.BrokerCPU / float64(max(r.Messages, 1)) * 1e6 }

// clientCPU returns the load generator's CPU seconds per million messages.
func clientCPU(r *Result) float64 { return r.ClientCPU / float64(max(r.Messages, 1)) * 1e6 }

// cpuByte returns the broker's CPU seconds per gigabyte of messages.
func cpuByte(r *Result) float64 { return r.BrokerCPU / float64(max(r.Messages*r.Size, 1)) * 1e9 }

func peak(r *Result) float64 { return float64(r.Peak) / (1 << 20) }

// spread returns the minimum, median and maximum of a metric.
func (g group) spread(m measure) (low, middle, high float64) {
	values := make([]float64, len(g))
	for i := range g {
		values[i] = m(&g[i])
	}
	middle = middleOf(values)
	return values[0], middle, values[len(values)-1]
}

// middleOf sorts values and returns their median, or 0 if there are none.
func middleOf(values []float64) float64 {
	n := len(values)
	if n == 0 {
		return 0
	}
	slices.Sort(values)
	return (values[(n-1)/2] + values[n/2]) / 2
}

func (g group) middle(m measure) float64 {
	_, v, _ := g.spread(m)
	return v
}

func (g group) text(m measure, form func(float64) string) string {
	low, middle, high := g.spread(m)
	if len(g) == 1 {
		return "**" + form(middle) + "**"
	}
	return fmt.Sprintf("**%s** (%s–%s of %d)", form(middle), form(low), form(high), len(g))
}

// figure writes three digits.
func figure(v float64) string {
	switch {
	case math.IsInf(v, 1): // a ratio to a baseline without a process
		return "–"
	case v >= 1e6:
		return figure(v/1e6) + " M"
	case v >= 1e4:
		return figure(v/1e3) + " k"
	case v >= 100:
		return fmt.Sprintf("%.0f", v)
	case v >= 10:
		return fmt.Sprintf("%.1f", v)
	}
	return fmt.Sprintf("%.2f", v)
}

// micros writes microseconds with the unit that suits them.
func micros(v float64) string {
	switch {
	case v >= 1e6:
		return figure(v/1e6) + " s"
	case v >= 1e3:
		return figure(v/1e3) + " ms"
	}
	return fmt.Sprintf("%.0f µs", v)
}
