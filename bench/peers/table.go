package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
)

// table is rows that are shown together. Its name selects it in -rows, and names its results and its place in the manual.
type table struct {
	name       string
	rows       []row
	turns      int
	turnTime   time.Duration
	fsyncDelay time.Duration // added to every flush of every server
	published  bool          // the others are measured only on request
	intro      string        // precedes the table on its page, if it is measured

	// print measures a table that has no rows, and writes it as Markdown.
	print func(r *run, ctx context.Context, t table, to io.Writer) error
}

// row is a load on several sides.
type row struct {
	name     string
	text     string
	readText string // empty unless each turn also reads back what it wrote
	sides    []side // the first is the baseline of the ratios
	targets  []target
	turnTime time.Duration // if set, it replaces the table's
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
	rate       int // messages per second of a paced load
	keys       int // number of distinct keys; 0 = each message has its own, or none on one partition
	handlers   int // of each Go client that works a queue; 0 = one
	readers    int // consumers of a paced load, each with its own connection and every message; 0 = one
	messages   int // of a backlog, or of one `millrace bench`, where 0 = according to the length of a turn

	memory int64 // bytes that stay available on the machine during the measured turns; 0 = all

	roundTrip time.Duration // added between the Go client or franz-go and the server; not with TLS

	lz4     bool
	deflate bool
	tls     bool
	secure  bool // a cluster with TLS on every link, and SCRAM for clients
	withAPI bool // the nodes serve the HTTP API

	transactional bool // a Kafka producer commits a transaction after each step

	selection selection // of the load selecting

	beside       task // runs during each turn of a paced load
	queueOptions []client.QueueOption
}

// task starts work that goes on until stop is called.
type task func(c *contender, ctx context.Context) (stop func() error, err error)

// target is a ratio of a side to the baseline that the project aims for.
type target struct {
	side  side
	of    *quantity
	bound float64 // the least ratio, or the greatest if lower is better
}

// savedRows returns the rows that have a line in the table's results. A printed table has one.
func (t table) savedRows() []row {
	if t.print != nil {
		return []row{{name: t.name, workload: workload{load: &load{}}}}
	}
	return t.rows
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
		whole := slices.Contains(names, "all") || slices.Contains(names, t.name) || len(names) == 0 && t.published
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

// toleranceAgainstOtherBuild is the share by which a row may be worse than in another build.
const toleranceAgainstOtherBuild = 0.05

// against returns a table that compares each side of millrace with the same side of the build in the directory programs.
func (t table) against(programs string) table {
	var pairs []row
	for _, r := range t.rows {
		if r.load.fault != nil {
			continue // such a row measures a few outages, which cannot show a change of 5 %
		}
		for _, s := range r.sides {
			if s.ours {
				pairs = append(pairs, r.againstOtherBuild(s, programs))
			}
		}
	}
	t.rows, t.print = pairs, nil
	return t
}

// againstOtherBuild returns a row with two sides: this, and the same side run by the build in the directory programs.
func (r row) againstOtherBuild(this side, programs string) row {
	other := this
	other.name = "other"
	other.title = "other build"
	other.program = "the other build"
	other.programs = programs
	other.ours = false
	this.title = "this build"

	r.name += "/" + this.name
	r.text = r.name
	r.sides = []side{other, this}
	if r.readText != "" {
		r.readText = r.name + ", reading"
	}
	r.targets = nil
	for _, q := range r.quantities() {
		bound := 1 - toleranceAgainstOtherBuild
		if q.lowerIsBetter {
			bound = 1 + toleranceAgainstOtherBuild
		}
		r = r.aim(this, q, bound)
	}
	return r
}
