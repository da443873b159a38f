package cli

import (
	"io"
	"os"
	"sync"

	"github.com/millrace-mq/millrace/internal/display"
)

// sharedWriter serializes the writes of several goroutines.
type sharedWriter struct {
	mu sync.Mutex
	w  io.Writer // guarded by mu
}

// Shared returns a writer that is safe for concurrent use. [Run] applies it to stdout and stderr, because client
// hooks, progress reports and handlers write from their own goroutines. A file is returned unchanged: it is safe
// already, and child processes inherit it. So is a writer with the marker method Concurrent.
func Shared(w io.Writer) io.Writer {
	switch display.Raw(w).(type) {
	case nil, *os.File, *sharedWriter, interface{ Concurrent() }:
		return w
	}
	return &sharedWriter{w: w}
}

// Write writes p while no other write is in progress.
func (s *sharedWriter) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.w.Write(p)
}
