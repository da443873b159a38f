// Command peers measures millrace beside other brokers, and writes the tables of the manual.
//
//	peers run [flags]     measures rows, saves their results and prints their tables
//	peers report [flags]  prints the tables and targets of the saved results
//	peers docs [flags]    rewrites the tables of the README and the manual from the saved results
//
// A row is a load that runs on several sides. A side is a server and the client that drives it. The speed of a virtual
// machine drifts within seconds, so all sides of a row keep running and are loaded in alternating turns. A ratio is
// the median of the ratios within a round of turns.
//
// Run it from the root of the repository. docs/contributing/development.md#measuring-performance describes its use, and how to add a row.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal skips the cleanup
	if err := command(ctx, os.Args[1:], os.Stdout); err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "peers:", err)
		os.Exit(1)
	}
}

var errUsage = errors.New("usage: peers run|report|docs [flags]; see peers run -h")

// options is the flags of a command.
type options struct {
	rows    string
	results string
	dir     string
	tools   string
	against string
	turns   int
	scale   float64
	warmUp  time.Duration
}

func command(ctx context.Context, args []string, out io.Writer) error {
	if len(args) == 0 {
		return errUsage
	}
	o, err := parseFlags(args[0], args[1:])
	if err != nil {
		return err
	}
	tables, err := selectTables(o.rows)
	if err != nil {
		return err
	}
	switch args[0] {
	case "run":
		return measureTables(ctx, o, tables, out)
	case "report":
		return printReport(out, o.results, tables)
	case "docs":
		return writePages(".", o.results)
	}
	return errUsage
}

func parseFlags(verb string, args []string) (o options, err error) {
	fs := flag.NewFlagSet("peers "+verb, flag.ContinueOnError)
	fs.StringVar(&o.results, "results", "bench/receipts", "`DIR` of results, in which each measured row replaces its earlier result")
	if verb != "docs" {
		fs.StringVar(&o.rows, "rows", "", "comma-separated `LIST` of tables and rows, or all; the default is the published tables:\n"+listOfRows())
	}
	if verb == "run" {
		fs.StringVar(&o.dir, "dir", os.TempDir(), "`DIR` for the servers' data; the disk matters")
		fs.StringVar(&o.tools, "tools", "bin/tools", "`DIR` that .ci/tools bench has filled")
		fs.StringVar(&o.against, "against", "", "compare with the millrace and millrace-gateway in `DIR` instead of the peers, and save nothing")
		fs.IntVar(&o.turns, "turns", 0, "`NUMBER` of measured turns of each side, instead of the table's")
		fs.Float64Var(&o.scale, "scale", 1, "multiply the length of turns and warm-ups by `FACTOR`; below 1 is a trial, which accepts a cold Kafka and a busy host")
		fs.DurationVar(&o.warmUp, "warm-up", 0, "let each row warm Kafka up for at most this `DURATION`, instead of 25 s for each node")
	}
	if err := fs.Parse(args); err != nil {
		return o, err
	}
	if fs.NArg() > 0 {
		return o, fmt.Errorf("unexpected argument %q: select rows with -rows", fs.Arg(0))
	}
	if verb != "run" {
		return o, nil
	}
	if o.turns < 0 || o.warmUp < 0 || !(o.scale > 0) {
		return o, errors.New("-turns, -warm-up and -scale must be positive")
	}
	for _, path := range []*string{&o.dir, &o.tools, &o.against} {
		if *path == "" {
			continue
		}
		if *path, err = filepath.Abs(*path); err != nil { // servers have another working directory
			return o, err
		}
	}
	return o, nil
}

// args returns the flags of `peers run` that give these options.
func (o options) args() []string {
	return []string{"-rows", o.rows, "-results", o.results, "-dir", o.dir, "-tools", o.tools, "-against", o.against,
		"-turns", fmt.Sprint(o.turns), "-scale", fmt.Sprint(o.scale), "-warm-up", o.warmUp.String()}
}

func listOfRows() string {
	var lines []string
	for _, t := range allTables() {
		lines = append(lines, strings.TrimSpace(t.name+": "+strings.Join(t.rowNames(), ", ")))
	}
	return strings.Join(lines, "\n")
}
