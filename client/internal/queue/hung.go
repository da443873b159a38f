package queue

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol/flow"
)

// TimeoutHeader overrides Config.Timeout for one message, in milliseconds.
const TimeoutHeader = flow.HeaderTimeout

// ErrHung ends a Work whose handlers ignore their cancellation.
var ErrHung = errors.New("client: too many handlers did not return after they were cancelled (HANDLERS_HUNG)")

// timeoutError is the cause of a handler's context at its deadline.
type timeoutError time.Duration

// Error is the reason of the nack.
func (e timeoutError) Error() string { return fmt.Sprint("timed out after ", time.Duration(e)) }

// Is matches context.DeadlineExceeded.
func (timeoutError) Is(target error) bool { return target == context.DeadlineExceeded }

// unlessTimedOut returns the result of a handler that had the context ctx. One that ran past its timeout fails with that
// timeout, whatever it returned.
func unlessTimedOut(ctx context.Context, result error) error {
	_, panicked := result.(*PanicError)
	if cause, timedOut := context.Cause(ctx).(timeoutError); timedOut && !panicked {
		return cause
	}
	return result
}

// timeoutOf returns the time limit of a delivery's handler; 0 means none. A valid TimeoutHeader in the message
// overrides the queue's HandlerTimeout.
func (w *workerGroup) timeoutOf(d *Delivery) time.Duration {
	if text, ok := d.Headers.Get(TimeoutHeader); ok {
		if ms, err := strconv.ParseUint(string(text), 10, 31); err == nil && ms > 0 {
			return time.Duration(ms) * time.Millisecond
		}
	}
	return w.c.cfg.Timeout
}

// runner is a goroutine that calls the handler.
//
// A handler is hung if it has not returned Config.Grace after its context ended. If it has a timeout, it is abandoned
// and another runner takes its place. Otherwise it blocks its place, because programs without timeouts rely on the
// number of workers as a bound, and on Work waiting for its handlers.
type runner struct {
	state worker // owned by the goroutine, and unused while the handler runs

	// ending keeps a handler that returns during endGrace waiting, and guards job.hung and job.settled. It is separate
	// from mu, which the consumer's loop takes, because Config.Failed may block.
	ending sync.Mutex // before mu and workerGroup.mu

	mu  sync.Mutex
	job job // zero between handlers; replaced under both locks
}

// job is one call of the handler.
type job struct {
	d          *Delivery
	ctx        context.Context
	grace      *time.Timer // calls endGrace; nil until ctx has ended
	hasTimeout bool
	hung       bool
	settled    bool // Work has settled it without the handler's result
}

// swap replaces the runner's current job, and returns the previous one.
func (r *runner) swap(next job) job {
	r.ending.Lock()
	defer r.ending.Unlock()
	r.mu.Lock()
	defer r.mu.Unlock()
	last := r.job
	r.job = next
	return last
}

// startRunner starts a worker goroutine. state is zero, or that of the hung worker that the new one replaces.
func (w *workerGroup) startRunner(state worker) {
	r := &runner{state: state}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.runners[r] = struct{}{}
	go w.work(r)
}

// dismiss makes Work stop waiting for r.
func (w *workerGroup) dismiss(r *runner) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.runners, r)
	w.changed.Signal()
}

// awaitRunners waits until all worker goroutines have ended. If Work has given up with ErrHung, it does not wait for
// those that are stuck in a hung handler.
func (w *workerGroup) awaitRunners() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.runners) > 0 && (!w.gaveUp || len(w.runners) > w.blocked) {
		w.changed.Wait()
	}
}

// noteCancelled starts the grace period of every handler whose context has ended. A handler that has not returned after
// that period is hung.
func (w *workerGroup) noteCancelled() {
	w.mu.Lock()
	runners := slices.Collect(maps.Keys(w.runners))
	w.mu.Unlock()
	for _, r := range runners {
		w.startGrace(r)
	}
}

// startGrace starts the grace period of r's handler if its context has ended, unless the period is already running.
func (w *workerGroup) startGrace(r *runner) {
	if w.collector != nil { // the runner only waits for a set, which has its own grace period
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if d := r.job.d; d != nil && r.job.ctx.Err() != nil && r.job.grace == nil {
		r.job.grace = time.AfterFunc(w.c.cfg.Grace, func() { w.endGrace(r, d) })
	}
}

// endGrace runs when a cancelled handler's grace period is over, and declares the handler of d hung unless it has
// returned. After a timeout or a drain, the delivery is settled without waiting for the handler. A handler with a
// timeout is also abandoned, and a new goroutine takes its place.
func (w *workerGroup) endGrace(r *runner, d *Delivery) {
	r.ending.Lock()
	defer r.ending.Unlock()
	j := &r.job
	if j.d != d {
		return
	}
	j.hung = true
	cause := context.Cause(j.ctx)
	w.c.peer.Log.Error("handler did not return after it was cancelled", "message", d.String(), "attempt", d.Attempt,
		"subscription", w.c.cfg.Spec.Name, "cause", cause)
	if _, timedOut := cause.(timeoutError); (timedOut || errors.Is(cause, errDrainOver)) && !w.c.settlementBegun(d) {
		j.settled = true
		w.settleByResult(d, cause)
	}
	w.countHung(j, 1)
	if j.hasTimeout {
		w.startRunner(r.state)
		w.dismiss(r)
	}
}

// countAbandoned counts a handler of a job or a set that was abandoned (n = 1) or has returned after all (n = -1). Once
// there are more of them than may run, it starts a drain that ends with ErrHung, unless Work is stopping anyway.
func (w *workerGroup) countAbandoned(n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.abandoned += n
	if w.abandoned > w.calls && w.running.Err() == nil {
		w.gaveUp = true
		close(w.tooManyHung)
		w.stop()
		w.changed.Signal()
	}
}

// countHung counts a handler that has begun to hang (n = 1) or has returned after all (n = -1). One with a timeout is
// abandoned. One without blocks its worker, and if all workers stay blocked for the drain timeout, an error is logged.
func (w *workerGroup) countHung(j *job, n int) {
	if j.hasTimeout {
		w.countAbandoned(n)
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.blocked += n
	w.changed.Signal()
	w.watchBlocked(w.blocked == len(w.runners))
}

// watchBlocked starts or stops the timer that reports that all handlers are blocked. The caller holds mu.
func (w *workerGroup) watchBlocked(all bool) {
	if w.allBlocked != nil {
		w.allBlocked.Stop()
	}
	if all {
		w.allBlocked = time.AfterFunc(w.c.cfg.Drain, w.reportBlocked)
	}
}

// reportBlocked logs that Work has stalled, even if the client has no logger. Work does not fail: the handlers may only
// be slow, and have lost their leases in an outage.
func (w *workerGroup) reportBlocked() {
	VisibleLog(w.c.peer).Error("millrace: all workers are blocked by cancelled handlers (HANDLERS_HUNG); set HandlerTimeout to replace them",
		"topic", w.c.cfg.Topic, "subscription", w.c.cfg.Spec.Name)
}

// VisibleLog returns the client's logger, or slog.Default if it has none.
func VisibleLog(peer *wire.Peer) *slog.Logger {
	if peer.Log.Handler() == slog.DiscardHandler {
		return slog.Default()
	}
	return peer.Log
}
