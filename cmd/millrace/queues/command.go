package queues

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/base/safetext"
)

// RunCommand runs a command line with sh for a message. The value is on standard input, and the message's origin and
// other details are in the environment. Output goes to stdout and c.Stderr, which several commands may share
// (Shared). For a nonzero exit code, the reason is its last output on standard error. The code is -1 if a signal
// ended it.
//
// Errors: the command could not be started.
func RunCommand(ctx context.Context, c *cli.Call, line string, stdout io.Writer, r *client.Record, env ...string) (exit int, reason string, err error) {
	cmd := exec.CommandContext(ctx, "sh", "-c", line)
	cmd.Env = append(cmd.Env, c.Env...)
	cmd.Env = append(cmd.Env, "MILLRACE_TOPIC="+r.Topic, fmt.Sprintf("MILLRACE_PARTITION=%d", r.Partition),
		fmt.Sprintf("MILLRACE_OFFSET=%d", r.Offset), "MILLRACE_LANE="+r.Lane.String())
	cmd.Env = append(cmd.Env, env...)
	if key := string(r.Key); !strings.Contains(key, "\x00") { // which no environment can hold
		cmd.Env = append(cmd.Env, "MILLRACE_KEY="+key)
	}
	var last tail
	cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(r.Value), safetext.Raw(stdout), io.MultiWriter(safetext.Raw(c.Stderr), &last)
	cmd.WaitDelay = time.Second // for what it left running with its output open
	ownGroup(cmd)
	err = cmd.Run()
	var failed *exec.ExitError
	switch {
	case err == nil, errors.Is(err, exec.ErrWaitDelay):
		return 0, "", nil
	case errors.As(err, &failed):
		reason = failed.Error() // exit status 1; signal: killed
		if said := last.String(); said != "" {
			reason += ": " + said
		}
		return failed.ExitCode(), reason, nil
	}
	return 0, "", err
}

// tail keeps the end of what is written.
type tail struct{ b []byte }

// tailBytes is how much: a reason has 1 KiB.
const tailBytes = 960

// Write takes p.
func (t *tail) Write(p []byte) (int, error) {
	t.b = append(t.b, p[max(0, len(p)-tailBytes):]...)
	t.b = t.b[max(0, len(t.b)-tailBytes):]
	return len(p), nil
}

// String returns the end, from a character on.
func (t *tail) String() string { return strings.TrimSpace(strings.ToValidUTF8(string(t.b), "")) }

// Shared returns a writer that several goroutines can use. The streams of a [cli.Call] are such writers already.
func Shared(w io.Writer) io.Writer { return cli.Shared(w) }
