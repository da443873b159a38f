package backup

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/logqueue"
)

// Env is what a backup or restore needs from the program that runs it. Its functions may be called from any goroutine.
type Env struct {
	Now     func() time.Time
	Connect func(ctx context.Context) (*client.Client, error) // to the broker or cluster

	// Stdin and Stdout are the backup file with the name -.
	Stdin  io.Reader
	Stdout io.Writer

	Notice    func(format string, args ...any)
	Warn      func(format string, args ...any) // is shown even if notices are not
	ErrorText func(error) string               // for a warning
	Progress  func(label string, totalBytes int64) Progress
	Log       *logqueue.Queue // that takes the notices and warnings, for metrics; may be nil
}

// Progress shows how many bytes of a long step are done.
type Progress interface {
	Add(bytes int64)
	Finish()
}

// Class is a kind of failure that a script can tell by the exit code.
type Class int

// The classes.
const (
	Usage    Class = iota + 1 // an argument is invalid
	NotFound                  // there is no such file, topic or point
	Damaged                   // the source or the backup has damage
	Config                    // a continuous backup cannot work until its setup changes
)

// Error is an error with a class.
type Error struct {
	Class Class
	Err   error
}

func (e *Error) Error() string { return e.Err.Error() }

func (e *Error) Unwrap() error { return e.Err }

func usagef(format string, args ...any) error { return &Error{Usage, fmt.Errorf(format, args...)} }
