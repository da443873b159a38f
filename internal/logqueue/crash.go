package logqueue

import (
	"errors"
	"os"
	"time"

	"github.com/millrace-mq/millrace/internal/platform"
)

// discardCrashAfter is how long a write blocks before a crash stops waiting for the log.
const discardCrashAfter = time.Second

// crashSafeWriter writes to a duplicate of standard error, one call at a time.
//
// The Go runtime writes the report of a crash to descriptor 2, and exits only afterwards. While a write is blocked, that
// descriptor therefore leads to the null device. Non-blocking mode would instead affect every process that shares the
// log, and cut long reports short although the log works.
type crashSafeWriter struct{ log *os.File }

// Write writes to the log. If that blocks for discardCrashAfter, standard error is pointed at the null device until the
// write returns, so that a crash meanwhile can print its report and exit.
func (w crashSafeWriter) Write(p []byte) (int, error) {
	redirected := make(chan struct{})
	blocked := time.AfterFunc(discardCrashAfter, func() {
		defer close(redirected)
		_ = discardStderr() // after a failure, a crash waits for the log
	})
	n, err := w.log.Write(p)
	if blocked.Stop() {
		return n, err
	}
	<-redirected
	return n, errors.Join(err, platform.RedirectStderr(w.log))
}

func discardStderr() error {
	null, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	return errors.Join(platform.RedirectStderr(null), null.Close())
}
