package logqueue

import (
	"context"
	"io"
	"log"
	"log/slog"
	"os"
	"time"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/internal/platform"
)

// Attach returns the writer that replaces a program's standard error for the rest of the process. It has a queue if
// stderr is a file, and escapes text if stderr does.
func Attach(stderr io.Writer, wait time.Duration) io.Writer {
	file, isFile := display.Raw(stderr).(*os.File)
	if !isFile {
		return stderr
	}
	// Go ends a process that writes to a closed pipe, but only on descriptors 1 and 2. Ignoring SIGPIPE instead would
	// also affect standard output and child processes.
	out, err := platform.Duplicate(file)
	if err != nil {
		out = file
	}
	q := New(out, wait)
	q.file = out
	if file == os.Stderr && out != file {
		q.out = crashSafeWriter{out}
	}
	if file == os.Stderr {
		log.SetOutput(q) // of libraries, such as net/http
	}
	if _, escapes := stderr.(*display.Writer); escapes {
		return display.NewWriter(q)
	}
	return q
}

// Of returns the queue of a writer from Attach, or nil.
func Of(w io.Writer) *Queue {
	q, _ := display.Raw(w).(*Queue)
	return q
}

// Concurrent tells the command line that the queue needs no lock around it.
func (*Queue) Concurrent() {}

// File returns a descriptor of the file that Attach was given.
func (q *Queue) File() *os.File { return q.file }

// Format returns the constructor of a server's log handlers, which write text or JSON.
func Format(text bool, level slog.Leveler) func(io.Writer) slog.Handler {
	options := &slog.HandlerOptions{Level: level}
	return func(w io.Writer) slog.Handler {
		escaped := display.NewWriter(w) // slog passes DEL on, and in JSON also C1 and bidirectional controls
		if text {
			return slog.NewTextHandler(escaped, options)
		}
		return slog.NewJSONHandler(escaped, options)
	}
}

type requiredKey struct{}

// Require marks the context of a log record that must not be dropped, whatever the log's level and condition.
func Require(ctx context.Context) context.Context { return context.WithValue(ctx, requiredKey{}, true) }

// Required reports whether Require has marked ctx.
func Required(ctx context.Context) bool { return ctx.Value(requiredKey{}) != nil }
