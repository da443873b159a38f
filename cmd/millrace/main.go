// Command millrace is the broker, its command line and its benchmarks. commands.go lists the subcommands, which
// the subpackages implement.
package main

import (
	"context"
	"os"
	"os/signal"
	"runtime/debug"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/cmd/millrace/benchmark"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/memlimit"
)

func main() {
	// Otherwise the garbage of a large input could exhaust a small container before that input is refused.
	if os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(memlimit.Current())
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	benchmark.Revision = revision
	// The first signal ends the command by its context. The next one ends the
	// process, unless the command listens to signals itself.
	context.AfterFunc(ctx, stop)
	code := cli.Run(ctx, commands, os.Args[1:], cli.World{
		Env: os.Environ(), Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr,
		Terminal: cli.IsTerminal(os.Stderr), Now: time.Now,
		NotifyStop: func(c chan<- os.Signal) { signal.Notify(c, os.Interrupt, syscall.SIGTERM) },
	})
	stop()
	os.Exit(int(code))
}
