package backup

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"

	"github.com/millrace-mq/millrace/broker/backup"
	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/logqueue"
	"github.com/millrace-mq/millrace/internal/memlimit"
)

// longRunning prepares a command for a long run, which a blocked standard error must not stop, and gives its errors
// their exit codes.
func longRunning(run cli.RunFunc) cli.RunFunc {
	return func(ctx context.Context, c *cli.Call) error {
		c.Stderr = logqueue.Attach(c.Stderr, logqueue.CommandWait)
		return withExitCode(run(ctx, c))
	}
}

var exitCodes = map[backup.Class]cli.ExitCode{
	backup.Usage:    cli.ExitUsage,
	backup.NotFound: cli.ExitNotFound,
	backup.Damaged:  cli.ExitDamage,
	backup.Config:   cli.ExitConfig,
}

func withExitCode(err error) error {
	if e, ok := errors.AsType[*backup.Error](err); ok {
		return cli.WithCode(exitCodes[e.Class], err)
	}
	return err
}

// envOf lets a backup or restore use the clock, the broker and the terminal of a call.
func envOf(c *cli.Call) backup.Env {
	return backup.Env{
		Now:     c.Now,
		Connect: func(ctx context.Context) (*client.Client, error) { return verb.Open(ctx, c) },
		Stdin:   c.Stdin,
		Stdout:  c.Stdout,
		Notice:  c.Notice,
		Warn: func(format string, args ...any) {
			fmt.Fprintln(c.Stderr, "millrace: "+cli.Printable(fmt.Sprintf(format, args...)))
		},
		ErrorText: cli.ErrorText,
		Progress:  func(label string, total int64) backup.Progress { return c.StartProgress(label, "bytes", total) },
		Log:       logqueue.Of(c.Stderr),
	}
}

// limitMemory makes the garbage collector keep within what a store needs, and within the container, until the returned
// function is called. A limit that the operator has set stays.
func limitMemory(c *cli.Call) (undo func()) {
	if c.Getenv("GOMEMLIMIT", "") != "" {
		return func() {}
	}
	before := debug.SetMemoryLimit(min(backupstore.Memory, memlimit.Current()))
	return func() { debug.SetMemoryLimit(before) }
}
