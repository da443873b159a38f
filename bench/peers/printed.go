package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// clientsTime limits the rounds of the Python and TypeScript clients.
const clientsTime = 180 * time.Second

// printClients runs the comparison of the Python and TypeScript clients, whose loads are scripts in those languages.
func (r *run) printClients(ctx context.Context, to io.Writer) error {
	python := filepath.Join(r.tools, ".bench", "bin", "python3")
	c := exec.CommandContext(ctx, python, "bench/clients/compare.py", "bin/millrace", "--seconds", fmt.Sprint(r.scaled(clientsTime).Seconds()))
	c.Stdout, c.Stderr = to, os.Stderr
	c.Cancel = func() error { return c.Process.Signal(syscall.SIGTERM) } // so that it stops its servers
	return c.Run()
}

// printPartitions measures a cluster with many idle partitions. They are on tmpfs, because creating them on a disk
// takes minutes.
func (r *run) printPartitions(ctx context.Context, to io.Writer) error {
	fmt.Fprintf(to, "%s\n\n", r.newResult("").origin())
	return peer.ScaleTables["cost"].Print(ctx, to, "/dev/shm", min(r.scale, 1))
}
