package queue

import (
	"log/slog"
	"sync"
	"time"
)

// A Work whose client has no logger writes at most failuresPerPeriod failures to slog.Default in each failurePeriod.
const (
	failuresPerPeriod = 10
	failurePeriod     = time.Minute
)

// failureRation counts the failures that go to slog.Default. It is safe for concurrent use.
type failureRation struct {
	mu      sync.Mutex
	renewAt int64
	left    int
	omitted int // since the last one that was logged
}

// take reports whether to log a failure, and how many before it were not logged.
func (r *failureRation) take(now int64) (granted bool, omitted int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if now >= r.renewAt {
		r.renewAt, r.left = now+int64(failurePeriod), failuresPerPeriod
	}
	if r.left == 0 {
		r.omitted++
		return false, 0
	}
	r.left--
	omitted, r.omitted = r.omitted, 0
	return true, omitted
}

// failureLog returns the logger for one failure of a handler. An application that has set a logger or Config.Failed
// gets all of them there. Any other must still learn that its handler fails.
func (w *workerGroup) failureLog() *slog.Logger {
	own, visible := w.c.peer.Log, VisibleLog(w.c.peer)
	if visible == own || w.c.cfg.Failed != nil {
		return own
	}
	granted, omitted := w.failures.take(w.c.now())
	switch {
	case !granted:
		return own
	case omitted > 0:
		return visible.With("omitted", omitted)
	}
	return visible
}
