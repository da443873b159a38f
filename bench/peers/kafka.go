package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/bench/peers/internal/kafkabench"
)

// runKafka measures rows beside Apache Kafka, and prints the tables and targets of the whole results file.
func runKafka(args []string, out io.Writer) (err error) {
	var names []string
	for _, r := range kafkabench.Rows() {
		names = append(names, r.Name)
	}
	o := kafkabench.Options{Log: out}
	fs := flags("kafka")
	rows := fs.String("rows", "", "measure only this comma-separated `LIST` of: "+strings.Join(names, ", "))
	parent := fs.String("dir", os.TempDir(), "`DIR` for the brokers' data; the disk matters")
	jars := fs.String("jars", "bin/tools/.kafka/kafka", "`DIR` of Apache Kafka's jars")
	against := fs.String("against", "", "compare with the millrace and millrace-gateway in `DIR` instead of Kafka, and save nothing")
	printOnly := fs.Bool("print", false, "print the saved results without measuring")
	fs.StringVar(&o.File, "out", kafkaReceipt, "`FILE` of results, in which each measured row replaces its earlier result")
	fs.IntVar(&o.Turns, "turns", 3, "`NUMBER` of measured turns of each side")
	fs.DurationVar(&o.TurnTime, "turn", 700*time.Millisecond, "`DURATION` of a turn")
	fs.DurationVar(&o.Budget, "budget", 11*time.Minute, "shorten Kafka's warm-ups so that the run takes at most about this `DURATION`")
	if err := fs.Parse(args); err != nil {
		return err
	}
	if fs.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q: select rows with -rows", fs.Arg(0))
	}
	if o.Turns < 1 || o.TurnTime < time.Millisecond {
		return errors.New("-turns must be at least 1, and -turn at least 1ms")
	}
	if err := among(*rows, names); err != nil {
		return err
	}
	o.Rows = slices.DeleteFunc(kafkabench.Rows(), func(r kafkabench.Row) bool { return !chosen(*rows, r.Name) })
	if *against != "" {
		if *printOnly {
			return errors.New("-print cannot be used with -against, which saves no results")
		}
		return compareBuilds(o, *parent, *against)
	}
	if o.Jars, err = filepath.Abs(*jars); err != nil {
		return err
	}
	if !*printOnly {
		err = inTempDir(o, *parent, kafkabench.Run)
	}
	report, readErr := readKafkaReport(o.File)
	if len(report) > 0 {
		fmt.Fprintf(out, "\n%s\n%s", report.tables(), report.targets())
	}
	return cmp.Or(err, readErr)
}

// compareBuilds prints the ratios of this build to the one in the directory other.
func compareBuilds(o kafkabench.Options, parent, other string) (err error) {
	if other, err = filepath.Abs(other); err != nil {
		return err
	}
	for _, name := range []string{"millrace", "millrace-gateway"} {
		if _, err := os.Stat(filepath.Join(other, name)); err != nil {
			return fmt.Errorf("-against: %w", err)
		}
	}
	return inTempDir(o, parent, func(ctx context.Context, o kafkabench.Options) error {
		pairs, err := kafkabench.Against(ctx, o, other)
		fmt.Fprintf(o.Log, "\nRatios to %s: median (range).\n\n%s", other, pairTable(pairs))
		return err
	})
}

// inTempDir calls measure with a new directory for data, and deletes that even after an interrupt.
func inTempDir(o kafkabench.Options, parent string, measure func(context.Context, kafkabench.Options) error) (err error) {
	if parent, err = filepath.Abs(parent); err != nil {
		return err
	}
	if o.Dir, err = os.MkdirTemp(parent, "peers"); err != nil {
		return err
	}
	o.Prepare = (&session{dir: o.Dir}).warm
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal skips the cleanup
	return errors.Join(measure(ctx, o), os.RemoveAll(o.Dir))
}
