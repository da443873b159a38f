package main

import (
	"bytes"
	"fmt"
	"html/template"
	"os"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// chart is the bars of one section. Their lengths are linear, the longest fills the width.
type chart struct {
	Title, Unit string
	Bars        []bar
}

type bar struct {
	Name, Text string
	Width, Y   float64 // pixels
	Low, High  float64 // of the range, pixels
	Ours       bool
}

const (
	barWidth  = 620
	barHeight = 24
)

func (r *report) page(name string) error {
	charts := r.headlineCharts()
	for i := range sections {
		if c := r.chart(&sections[i]); len(c.Bars) > 0 {
			charts = append(charts, c)
		}
	}
	charts = append(charts, r.growthCharts()...)
	var out bytes.Buffer
	if err := pageTemplate.Execute(&out, map[string]any{"Sitting": r.sitting, "Charts": charts, "Peers": r.peers(), "Small": r.small, "Doubts": r.doubts(), "Versions": strings.Join(r.versionsOf(r.groups), ", ")}); err != nil {
		return err
	}
	return os.WriteFile(name, out.Bytes(), 0o644)
}

func (r *report) chart(s *section) chart {
	c := chart{Title: s.title, Unit: "messages per second"}
	m, form := measure(rate), figure
	if s.late {
		c.Unit, m, form = "99th percentile (shorter is better)", p99, micros
	}
	var rows []group
	for _, maker := range peer.All {
		if g := r.of(s, maker.Name); g != nil {
			rows = append(rows, g)
		}
	}
	slices.SortStableFunc(rows, func(a, b group) int {
		if s.late {
			a, b = b, a
		}
		return compare(b.middle(m), a.middle(m))
	})
	c.Bars = bars(rows, m, form)
	return c
}

// headlineCharts has a chart for each row with a baseline.
func (r *report) headlineCharts() (charts []chart) {
	for _, row := range r.measured(selected(allRows)) {
		if row.other == nil {
			continue
		}
		c := chart{Title: strings.ReplaceAll("Default options: "+row.text+", against "+row.baseline, "`", ""), Unit: "messages per second"}
		form := figure
		if row.ours.item == Latency {
			c.Unit, form = "p99 (shorter is better)", micros
		} else if row.timed() {
			c.Unit, form = "p50 (shorter is better)", micros
		}
		c.Bars = bars([]group{row.own, row.other}, row.measure(), form)
		charts = append(charts, c)
	}
	return charts
}

// growthCharts are those of item J, which is of millrace alone.
func (r *report) growthCharts() (charts []chart) {
	for _, part := range []struct {
		item Item
		verb string
	}{{Growth, "Publish as in table A"}, {GrowthRead, "Read those messages"}} {
		var rows []group
		for _, g := range r.groups {
			if g[0].Item == part.item {
				rows = append(rows, g)
			}
		}
		if len(rows) > 0 {
			charts = append(charts, chart{"J. " + part.verb + ", as millrace holds more partitions, topics or data", "messages per second", bars(rows, rate, figure)})
		}
	}
	return charts
}

// bars returns one bar per row.
func bars(rows []group, m measure, form func(float64) string) (list []bar) {
	longest := 0.0
	for _, g := range rows {
		_, _, high := g.spread(m)
		longest = max(longest, high)
	}
	for i, g := range rows {
		low, middle, high := g.spread(m)
		scale, name := barWidth/longest, g[0].Peer
		if g[0].Of != "" {
			name = fmt.Sprint(g[0].Amount, " ", g[0].Of)
		}
		if g[0].Item == AsyncRead {
			name = fmt.Sprint(name, ", partitions: ", g[0].Partitions)
		}
		list = append(list, bar{name, form(middle), middle * scale, float64(i * barHeight), low * scale, high * scale, g[0].Peer == "millrace"})
	}
	return list
}

var pageTemplate = template.Must(template.New("page").Funcs(template.FuncMap{
	"height": func(c chart) int { return len(c.Bars)*barHeight + 4 },
	"add":    func(a, b float64) float64 { return a + b },
	"level":  func(m peer.Maker, l string) string { return m.Levels[peer.Level(l)] },
}).Parse(`<!doctype html>
<html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width"><title>millrace beside other brokers</title>
<style>
body{font:15px/1.5 system-ui,sans-serif;max-width:60rem;margin:2rem auto;padding:0 1rem;color:#1d2733;background:#fff}
h1{font-size:1.5rem}h2{font-size:1rem;margin:2.2rem 0 0}small{color:#5b6b7b}svg{width:100%;height:auto}
table{border-collapse:collapse}td,th{padding:.2rem .8rem .2rem 0;text-align:left;vertical-align:top;border-bottom:1px solid #dde3e9}
text{font:13px system-ui,sans-serif;fill:currentColor}rect{fill:#a9b8c6}rect.ours{fill:#1f7a8c}line{stroke:#1d2733;stroke-opacity:.45}
@media(prefers-color-scheme:dark){body{background:#12181f;color:#dbe4ec}td,th{border-color:#2c3843}rect{fill:#4d5f70}rect.ours{fill:#35a7bf}line{stroke:#dbe4ec}small{color:#93a4b4}}
</style>
<h1>millrace beside other brokers</h1>{{if .Small}}<p><b>Scaled down to {{.Sitting.Scale}} of the messages: not comparable with a full run.</b></p>{{end}}
<p>Each broker is a process of its own on loopback. The load generator uses each broker's official client and runs on the same {{.Sitting.Machine.Cores}} processors ({{.Sitting.Machine.CPUModel}}), so both ends limit the rates.
Logs are in the page cache when they are read. Bars show the median of the turns or repeats, and thin lines their range. Levels are those of the table unless a title says otherwise: the default of each peer, and <code>written</code> for millrace, whose topics are durable by default.</p>
<p><i>null</i> is a minimal broker, not a product: it writes a frame, acknowledges it, and serves it with <code>sendfile</code>, without topics, indexes or checksums. HermitMQ has no checksum and does not parse individual messages. Both are driven through raw sockets, and RabbitMQ's streams over AMQP 0-9-1, not over their own, faster protocol.{{with .Versions}} Versions: {{.}}.{{end}}</p>
<p>Wide ranges, and the p99 on a busy host, reflect the machine more than the broker. docs/operations/benchmarks.md has the method and the limits of these figures.</p>
{{range .Doubts}}<p><b>{{.}}</b></p>{{end}}
<table><tr><th><th>an acknowledgement means, at the usual level<th>at the strongest level</tr>
{{range .Peers}}<tr><td>{{.Name}}<td>{{level . "default"}}<td>{{level . "strongest"}}</tr>
{{end}}</table>
{{range .Charts}}<h2>{{.Title}}</h2><small>{{.Unit}}</small>
<svg viewBox="0 0 920 {{height .}}" role="img" aria-label="{{.Title}}">
{{range .Bars}}<text x="0" y="{{add .Y 17}}">{{.Name}}</text><rect x="180" y="{{add .Y 4}}" width="{{.Width}}" height="16"{{if .Ours}} class="ours"{{end}}><title>{{.Name}}: {{.Text}}</title></rect><line x1="{{add .Low 180}}" x2="{{add .High 180}}" y1="{{add .Y 12}}" y2="{{add .Y 12}}"/><text x="{{add .High 188}}" y="{{add .Y 17}}">{{.Text}}</text>
{{end}}</svg>
{{end}}<p><small>Measured {{.Sitting.Began.Format "2006-01-02 15:04"}} UTC, {{.Sitting.Machine.Kernel}}.</small></p></html>
`))
