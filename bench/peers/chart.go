package main

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

const chartTitle = "p99 latency from producer to consumer"

// The size of the chart and the edges of its plot, in pixels.
const (
	chartWidth, chartHeight = 720, 400
	plotLeft, plotRight     = 80.0, 680.0
	plotTop, plotBottom     = 84.0, 336.0
)

// series is a line of the chart. Lines differ in their dashes too, for readers who cannot tell the colors apart.
type series struct {
	side, label, color, dashes string
}

var chartSeries = []series{
	{kafka.name, "Kafka, without fsync", "#c44e00", "2 5"},
	{oneProcess.name, "millrace, Kafka client", "#00805d", "8 6"},
	{goClient.name, "millrace, Go client", "#0061b0", "none"},
}

// chart draws p99 on a logarithmic axis against the offered rate.
type chart struct {
	svg     strings.Builder
	rows    report    // by rising rate
	ticks   []float64 // ms, rising
	topRate int
}

// latencyChart returns an SVG image of the steady loads beside Kafka, or "" if fewer than two are measured.
func (r report) latencyChart() string {
	var c chart
	var all []float64
	for _, m := range r {
		if !m.load.latency || !m.sides[0].jvm {
			continue
		}
		c.rows = append(c.rows, m)
		c.topRate = m.rate
		for _, s := range chartSeries {
			all = append(all, m.values(p99Millis, s.side)...)
		}
	}
	if len(c.rows) < 2 {
		return ""
	}
	c.ticks = logTicks(slices.Min(all), slices.Max(all))
	c.drawFrame()
	c.drawAxes()
	for i, s := range chartSeries {
		c.drawSeries(i, s)
	}
	c.add(`</svg>`)
	return c.svg.String()
}

// logTicks returns the part of the sequence 1, 2, 5, 10, 20 … that encloses two positive values.
func logTicks(low, high float64) (ticks []float64) {
	for exponent := int(math.Floor(math.Log10(low))); ; exponent++ {
		for _, digit := range []float64{1, 2, 5} {
			tick := digit * math.Pow10(exponent)
			if tick <= low {
				ticks = nil
			}
			ticks = append(ticks, tick)
			if tick > high {
				return ticks
			}
		}
	}
}

func (c *chart) add(format string, args ...any) { fmt.Fprintf(&c.svg, format+"\n", args...) }

func (c *chart) text(x, y float64, anchor, text string) {
	c.add(`<text x="%.1f" y="%.1f" text-anchor="%s">%s</text>`, x, y, anchor, text)
}

func (c *chart) x(rate int) float64 {
	return plotLeft + (plotRight-plotLeft)*float64(rate)/float64(c.topRate)
}

func (c *chart) y(ms float64) float64 {
	low, high := c.ticks[0], c.ticks[len(c.ticks)-1]
	return plotBottom - (plotBottom-plotTop)*math.Log(ms/low)/math.Log(high/low)
}

// drawFrame gives the image a background, because it cannot know the color of the page.
func (c *chart) drawFrame() {
	c.add(`<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" role="img"`, chartWidth, chartHeight)
	c.add(` font-family="Helvetica, Arial, sans-serif" font-size="14" fill="#1f2328">`)
	c.add(`<title>%s</title>`, chartTitle)
	c.add(`<rect width="100%%" height="100%%" rx="8" fill="#f6f8fa"/>`)
	c.add(`<text x="%.0f" y="30" font-size="16" font-weight="bold">%s (lower is better)</text>`, plotLeft, chartTitle)
}

func (c *chart) drawAxes() {
	for _, tick := range c.ticks {
		c.add(`<path d="M%.0f %.1f H%.0f" stroke="#d1d9e0"/>`, plotLeft, c.y(tick), plotRight+10)
		c.text(plotLeft-8, c.y(tick)+5, "end", fmt.Sprintf("%.6g ms", tick))
	}
	for _, m := range c.rows {
		c.text(c.x(m.rate), plotBottom+22, "middle", fmt.Sprintf("%d,000", m.rate/1000))
	}
	caption := "offered rate, in messages of 1 KiB a second; median and range"
	c.text((plotLeft+plotRight)/2, plotBottom+48, "middle", caption)
}

// drawSeries draws line i with the range of each point, and its entry in the legend.
func (c *chart) drawSeries(i int, s series) {
	const legendY, legendWidth = 56, 205
	legendX := plotLeft + float64(i*legendWidth)
	c.text(legendX+40, legendY+5, "start", s.label)
	c.add(`<g stroke="%s" fill="%[1]s" stroke-width="2.5" stroke-linecap="round">`, s.color)
	c.add(`<path d="M%.0f %d h32" stroke-dasharray="%s"/>`, legendX, legendY, s.dashes)
	var points []string
	for _, m := range c.rows {
		p99 := m.values(p99Millis, s.side)
		x := c.x(m.rate) + float64(4*(i-1)) // so that the ranges do not hide each other
		y := c.y(median(p99))
		c.add(`<path d="M%.1f %.1f V%.1f" stroke-width="1.5" opacity="0.5"/>`, x, c.y(slices.Min(p99)), c.y(slices.Max(p99)))
		c.add(`<circle cx="%.1f" cy="%.1f" r="3"/>`, x, y)
		points = append(points, fmt.Sprintf("%.1f,%.1f", x, y))
	}
	c.add(`<polyline points="%s" fill="none" stroke-dasharray="%s"/>`, strings.Join(points, " "), s.dashes)
	c.add(`</g>`)
}
