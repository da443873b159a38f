package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// measurePrinted measures a table that has no rows, and saves it as one result.
func (r *run) measurePrinted(ctx context.Context, t table) error {
	t.turns, t.turnTime = cmp.Or(r.turns, t.turns), r.scaled(t.turnTime)
	result := r.newResult(t.name)
	var text strings.Builder
	if err := t.print(r, ctx, t, io.MultiWriter(&text, r.log)); err != nil {
		return err
	}
	result.TurnTime = t.turnTime
	result.Printed = &Printed{Turns: t.turns, Markdown: text.String()}
	return saveResult(t.file(r.results), result)
}

// printClients prints the published rows of the Python and TypeScript clients. Those of streams need Kafka.
func (r *run) printClients(ctx context.Context, t table, to io.Writer) error {
	if err := r.ensureKafka(ctx, workload{nodes: 1}); err != nil {
		return err
	}
	return r.compareClients(ctx, t, to, "--brief", r.kafka.kafka.addr)
}

func (r *run) printMoreClients(ctx context.Context, t table, to io.Writer) error {
	return r.compareClients(ctx, t, to)
}

// python returns the interpreter that has the libraries of bench/clients.
func (r *run) python() string { return filepath.Join(r.tools, ".bench", "bin", "python3") }

// compareClients runs the comparison of the Python and TypeScript clients, whose loads are scripts in those languages.
func (r *run) compareClients(ctx context.Context, t table, to io.Writer, flags ...string) error {
	args := []string{"bench/clients/compare.py", peer.Program("millrace"),
		"--turns", fmt.Sprint(t.turns), "--seconds", fmt.Sprint(t.turnTime.Seconds())}
	if t.published && !r.trial() {
		args = append(args, "--steal-limit", fmt.Sprint(stealLimit), "--attempts", fmt.Sprint(mostAttempts))
	}
	c := exec.CommandContext(ctx, r.python(), append(args, flags...)...)
	c.Stdout, c.Stderr = to, os.Stderr
	c.Cancel = func() error { return c.Process.Signal(syscall.SIGTERM) } // so that it stops its servers
	return c.Run()
}

// printPartitions measures a cluster with many idle partitions. They are on tmpfs, because creating them on a disk
// takes minutes.
func (r *run) printPartitions(ctx context.Context, _ table, to io.Writer) error {
	return peer.ScaleTables["cost"].Print(ctx, to, "/dev/shm", min(r.scale, 1))
}
