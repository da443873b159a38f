package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
)

// table is rows that are shown together. Its name selects it in -rows, and names its results and its place in the manual.
type table struct {
	name        string
	rows        []row
	turns       int
	turnTime    time.Duration
	fsyncDelay  time.Duration // added to every flush of every server
	unpublished bool          // it is measured only on request
	unreleased  bool          // the last release cannot run it, so "all" leaves it out

	// print measures a table that has no rows, and writes it as Markdown.
	print func(r *run, ctx context.Context, to io.Writer) error
}

// row is a load on several sides.
type row struct {
	name     string
	text     string
	readText string // empty unless each turn also reads back what it wrote
	sides    []side // the first is the baseline of the ratios
	targets  []target
	warmUp   time.Duration // how long Kafka may take to become steady
	workload
}

// workload is what the clients of a row do.
type workload struct {
	load       *load
	nodes      int
	partitions int
	clients    int
	size       int // bytes of a value
	batch      int // messages that a producer sends in one step

	lz4          bool
	deflate      bool
	tls          bool
	written      bool // acknowledged before fsync
	wholeBatches bool // a producer builds batches without keys, for a partition of its own
	smallBatches bool // the Java client's limit of 16 KiB, instead of franz-go's 1 MB

	transactional bool // a Kafka producer commits a transaction after each step
}

// target is the least ratio of two sides' rates that the project aims for.
type target struct {
	side, baseline string
	reading        bool // it applies to reading back
	atLeast        float64
}

func (t table) rowNames() (names []string) {
	for _, r := range t.rows {
		names = append(names, r.name)
	}
	return names
}

// selectTables returns the tables in a comma-separated list of tables and rows, each with only the chosen rows.
func selectTables(list string) (selected []table, err error) {
	names := strings.FieldsFunc(list, func(r rune) bool { return r == ',' })
	known := []string{"all"}
	for _, t := range allTables() {
		known = append(append(known, t.name), t.rowNames()...)
		inAll := slices.Contains(names, "all") && !t.unreleased
		whole := inAll || slices.Contains(names, t.name) || len(names) == 0 && !t.unpublished
		if !whole {
			t.rows = slices.DeleteFunc(t.rows, func(r row) bool { return !slices.Contains(names, r.name) })
		}
		if whole || len(t.rows) > 0 {
			selected = append(selected, t)
		}
	}
	for _, name := range names {
		if !slices.Contains(known, name) {
			return nil, fmt.Errorf("unknown table or row %q; there are:\n%s", name, listOfRows())
		}
	}
	return selected, nil
}

// leastAgainstOtherBuild is the ratio below which a row counts as slower than in another build.
const leastAgainstOtherBuild = 0.95

// against returns a table that compares each side of millrace with the same side of the build in the directory programs.
func (t table) against(programs string) table {
	var pairs []row
	for _, r := range t.rows {
		if r.load.fault != nil {
			continue // a few gaps cannot show a change of 5 %
		}
		for _, ours := range r.sides {
			if !ours.ours {
				continue
			}
			pair := r
			pair.name = r.name + "/" + ours.name
			pair.text = pair.name
			other := ours
			other.name, other.title, other.program = "other", "other build", "the other build"
			other.programs, other.ours = programs, false
			ours.title = "this build"
			pair.sides = []side{other, ours}
			pair.targets = []target{{side: ours.name, baseline: other.name, atLeast: leastAgainstOtherBuild}}
			if r.readText != "" {
				pair.readText = pair.name + ", reading"
				pair.targets = append(pair.targets, target{ours.name, other.name, true, leastAgainstOtherBuild})
			}
			pairs = append(pairs, pair)
		}
	}
	t.rows, t.print = pairs, nil
	return t
}
