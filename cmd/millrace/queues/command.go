package queues

import (
	"context"
	"errors"
	"io"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/internal/job"
)

// RunCommand runs a command line with sh for one message, as consume --exec does, and ends the processes that it leaves
// behind. Output goes to stdout and c.Stderr, which several commands may share (Shared). For a nonzero exit code, the
// reason is its last output on standard error. The code is -1 if a signal ended it.
//
// Errors: the command could not be started.
func RunCommand(ctx context.Context, c *cli.Call, line string, stdout io.Writer, r *client.Record, env ...string) (exit int, reason string, err error) {
	runner, err := job.NewRunner(c, line, stdout, nil)
	if err != nil {
		return 0, "", err
	}
	result, err := runner.Run(ctx, r, env...)
	return result.Exit, result.Reason, errors.Join(err, runner.Close())
}

// Shared returns a writer that several goroutines can use. The streams of a [cli.Call] are such writers already.
func Shared(w io.Writer) io.Writer { return cli.Shared(w) }
