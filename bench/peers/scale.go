package main

import (
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// runScale measures and prints one of peer.ScaleTables.
func runScale(args []string, out io.Writer) error {
	fs := flags("scale")
	dir := fs.String("dir", os.TempDir(), "`DIR` for the brokers' data; the disk matters")
	scale := fs.Float64("scale", 1, "scale the loads and waits by `FACTOR`, to try a table")
	if err := fs.Parse(args); err != nil {
		return err
	}
	table, ok := peer.ScaleTables[fs.Arg(0)]
	if !ok || fs.NArg() > 1 {
		return fmt.Errorf("name one table after the flags: %s", strings.Join(slices.Sorted(maps.Keys(peer.ScaleTables)), ", "))
	}
	parent, err := filepath.Abs(*dir) // brokers have another working directory
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal skips the cleanup
	return table.Print(ctx, out, parent, *scale)
}
