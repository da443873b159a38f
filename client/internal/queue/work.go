package queue

import (
	"context"
	"errors"
	"fmt"
	"math"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
)

// verdict is a handler's error that specifies how to settle the message.
type verdict struct {
	verb   protocol.SettleVerb
	millis uint32
	err    error
}

// Verdict returns an error that makes Work settle the message with verb. millis is the retry delay of a nack, and err
// supplies the reason.
func Verdict(verb protocol.SettleVerb, millis uint32, err error) error {
	return &verdict{verb: verb, millis: millis, err: err}
}

// VerdictOf returns what a handler's error asks for. chosen is false for a plain error, which is a nack without a delay
// of its own.
func VerdictOf(err error) (verb protocol.SettleVerb, delay time.Duration, chosen bool) {
	v, ok := errors.AsType[*verdict](err)
	if !ok {
		return protocol.SettleNack, 0, false
	}
	return v.verb, time.Duration(v.millis) * time.Millisecond, true
}

// IsPostponed reports whether a handler's error snoozes or releases its message.
func IsPostponed(err error) bool {
	v, ok := errors.AsType[*verdict](err)
	return ok && (v.verb == protocol.SettleSnooze || v.verb == protocol.SettleRelease)
}

// Error returns the text of the wrapped error, or the verb if there is none.
func (v *verdict) Error() string {
	if v.err == nil {
		return v.verb.String()
	}
	return v.err.Error()
}

// Unwrap returns the wrapped error.
func (v *verdict) Unwrap() error { return v.err }

var (
	errDrainOver = errors.New("client: the drain timeout of Work expired")
	errExited    = errors.New("the handler ended its goroutine (runtime.Goexit)")
)

// Handler handles one delivery.
type Handler func(ctx context.Context, d *Delivery) error

// workerGroup is the workers of one call of Work.
type workerGroup struct {
	// immutable
	c       *consumer
	handler Handler
	base    context.Context // parent of the handlers' contexts
	cancel  context.CancelCauseFunc
	size    int             // the number of workers
	calls   int             // how many calls of the application's handler may run at a time
	running context.Context // ends when the drain begins
	stop    context.CancelFunc

	collector *Collector // immutable; nil unless the handler joins sets

	failures failureRation

	// guarded by mu
	mu          sync.Mutex
	unfinished  []*Delivery
	exited      bool
	runners     map[*runner]struct{} // those that Work waits for
	changed     sync.Cond            // wakes awaitRunners
	blocked     int                  // runners with a hung handler
	abandoned   int                  // hung handlers that have lost their place
	allBlocked  *time.Timer          // calls reportBlocked; may be nil
	gaveUp      bool
	tooManyHung chan struct{} // closed when gaveUp is set
}

// Work runs n workers until ctx ends, and returns the deliveries that they could not settle in time. See
// client.Queue.Work.
//
// Errors: those that end a consumer; an error if a handler called runtime.Goexit.
func Work(ctx context.Context, peer *wire.Peer, cfg *Config, n int, handler Handler) (unfinished []*Delivery, err error) {
	w := &workerGroup{handler: handler, size: n, calls: n}
	return w.run(ctx, peer, cfg)
}

// run implements Work, for a group that has its handler and its limits.
func (w *workerGroup) run(ctx context.Context, peer *wire.Peer, cfg *Config) (unfinished []*Delivery, err error) {
	if ctx.Err() != nil {
		return nil, nil
	}
	n := w.size
	// limit caps the window of prefetched messages, and is 0 if the application has set no Prefetch.
	limit := 0
	if cfg.Prefetch > 0 {
		limit = max(cfg.Prefetch, n)
	}
	prefetch := cfg.Prefetch
	if w.collector != nil { // a window that adapts would take the wait for a set for the length of a job
		prefetch = max(prefetch, n)
	}
	w.runners = map[*runner]struct{}{}
	w.tooManyHung = make(chan struct{})
	w.changed.L = &w.mu
	w.c = start(peer, cfg, newWindow(n, prefetch, limit), w.noteCancelled)
	w.running, w.stop = context.WithCancel(ctx)
	defer w.stop()
	// The parent of the handlers' contexts outlives ctx, so that they can finish.
	w.base, w.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	defer w.cancel(nil)
	// Cancels the handlers at the drain timeout. It is started below, when work stops.
	drainTimer := time.AfterFunc(math.MaxInt64, func() {
		w.cancel(errDrainOver)
		w.noteCancelled()
	})
	defer drainTimer.Stop()
	defer context.AfterFunc(w.running, func() {
		w.c.stop()
		drainTimer.Reset(cfg.Drain)
	})()
	for range n {
		w.startRunner(worker{})
	}
	w.awaitRunners()
	if w.collector != nil {
		w.collector.sets.Wait()
	}
	w.c.shutdown()
	return w.result()
}

// result returns the results of Work, after the workers and the consumer have ended.
func (w *workerGroup) result() (unfinished []*Delivery, err error) {
	w.c.mu.Lock()
	err, unanswered := w.c.err, w.c.unfinished
	w.c.mu.Unlock()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.gaveUp {
		err = errors.Join(err, ErrHung)
	}
	if w.exited {
		err = errors.Join(err, errExited)
	}
	return slices.Concat(w.unfinished, unanswered), err
}

// work is the loop of one worker: it takes a delivery and handles it, until the consumer stops or fails. It also ends
// if its handler has hung and another worker has taken its place.
func (w *workerGroup) work(r *runner) {
	defer w.dismiss(r)
	for {
		if w.running.Err() != nil { // a handler that ends ctx gets no further message, however late the AfterFunc runs
			w.c.stop()
		}
		d, err := w.c.take(&r.state)
		if d != nil {
			if abandoned := w.handle(r, d); abandoned {
				return
			}
			continue
		}
		if !isDamage(err) { // damage was logged and nacked
			return
		}
	}
}

// handle runs the handler for one delivery, with a context that ends when the lease is lost or the timeout expires. The
// delivery is settled in a deferred function, so that this happens even after runtime.Goexit. abandoned reports that
// the handler hung for so long that another worker has replaced this one.
func (w *workerGroup) handle(r *runner, d *Delivery) (abandoned bool) {
	ctx, cancel := context.WithCancelCause(w.base)
	var timeout time.Duration
	if w.collector == nil { // otherwise the set has the timeout
		timeout = w.timeoutOf(d)
	}
	if timeout > 0 {
		var release context.CancelFunc
		ctx, release = context.WithTimeoutCause(ctx, timeout, timeoutError(timeout))
		defer release()
	}
	if held := w.c.watch(d, cancel, timeout); !held { // the lease was lost before the handler could start
		cancel(nil)
		return false
	}
	r.swap(job{d: d, ctx: ctx, hasTimeout: timeout > 0})
	err := errExited // stays if the handler calls runtime.Goexit
	defer func() {
		j := r.swap(job{})
		abandoned = j.hung && j.hasTimeout
		w.finish(&j, err)
		cancel(nil)
		if errors.Is(err, errExited) {
			w.mu.Lock()
			w.exited = true
			w.mu.Unlock()
		}
	}()
	// Start the grace period when the handler's context ends. Without a timeout, noteCancelled does that instead, which
	// saves a registration for each job.
	if timeout > 0 || ctx.Err() != nil {
		defer context.AfterFunc(ctx, func() { w.startGrace(r) })()
	}
	err = Call(ctx, w.handler, d)
	return false
}

// finish settles a job after its handler has returned err. If endGrace has already settled the job, the result is only
// reported.
func (w *workerGroup) finish(j *job, err error) {
	if j.grace != nil {
		j.grace.Stop()
	}
	if j.hung {
		w.countHung(j, -1)
	}
	if j.hasTimeout {
		err = unlessTimedOut(j.ctx, err)
	}
	if j.settled {
		w.report(j.d, 0, err)
		w.c.unwatch(j.d)
		return
	}
	if err == nil {
		var settledByHandler bool
		settledByHandler, err = w.c.resultOfNil(j.d)
		if settledByHandler {
			w.c.unwatch(j.d)
			return
		}
	}
	w.settleByResult(j.d, err)
}

// resultOfNil returns what it means that the handler of d has returned nil. If its last attempt to settle d failed,
// that error is its result: an ack would drop the follow-ups, result or retry that it asked for. If it has begun a
// settlement, that one decides alone, because it may still fail.
func (c *consumer) resultOfNil(d *Delivery) (settledByHandler bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return d.state >= settling, d.endErr
}

// Call runs the handler of a job, a set or a group, and converts a panic into an error.
func Call[T any](ctx context.Context, handler func(context.Context, T) error, jobs T) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = &PanicError{Value: p, Stack: panicStack()}
		}
	}()
	return handler(ctx, jobs)
}

// panicStack returns the stack from the panicking function on. The frames of the recovery would use up the limited
// space of a nack's reason.
func panicStack() string {
	s := string(debug.Stack())
	if _, after, ok := strings.Cut(s, "\npanic("); ok {
		lines := strings.SplitN(after, "\n", 3) // panic's arguments, its file and line, the rest
		s = lines[len(lines)-1]
	}
	return s
}

// watch registers the cancel function of a starting handler, so that the loss of the lease cancels the handler's
// context. It returns false if the lease is already lost.
func (c *consumer) watch(d *Delivery, cancel context.CancelCauseFunc, timeout time.Duration) (held bool) {
	c.mu.Lock()
	c.setTimeout(d, timeout)
	lost, err := d.freed, c.err
	if !lost {
		d.cancel = cancel
	}
	c.mu.Unlock()
	if err != nil {
		cancel(err)
	}
	return !lost
}

// setTimeout records the timeout of the handler of d, if it has one. The caller holds mu.
func (c *consumer) setTimeout(d *Delivery, timeout time.Duration) {
	if timeout > 0 {
		d.timeout = max(timeout, timeout+c.cfg.Grace) // the sum may overflow
	}
}

// unwatch is called when a handler has returned and its delivery was settled without its result. The handler can no
// longer be cancelled. If that settlement has failed, no handler is left to repeat it, so the delivery is marked as
// abandoned; see reopen.
func (c *consumer) unwatch(d *Delivery) {
	c.mu.Lock()
	defer c.mu.Unlock()
	d.cancel = nil
	if d.state == seen {
		c.reopen(d)
	}
}

// deadIfUnwanted makes a handler's error final if it says that the messages with which the job was to end were refused
// for the queues that they would reach: none under require_match, or the job's own. Another attempt would only repeat
// the handler's work. An explicit verdict is returned unchanged.
func deadIfUnwanted(err error) error {
	refused, isSettlement := errors.AsType[*SettleError](err)
	_, chosen := errors.AsType[*verdict](err)
	if !isSettlement || chosen {
		return err
	}
	e := protocol.AsError(refused.Err)
	reachesNoQueue := e.Code == protocol.NoDestination && e.Setting == protocol.SettingRequireMatch.Spec().Name
	reachesOwnQueue := e.Code == protocol.BadRequest && e.Setting == flow.OwnEvents
	if !reachesNoQueue && !reachesOwnQueue {
		return err
	}
	return Verdict(protocol.SettleDead, 0, err)
}

// settleByResult settles a delivery according to the error that its handler returned: nil acks it, a verdict chooses
// the verb, and any other error nacks it. After the drain timeout, an error releases it instead, because the shutdown
// is not the job's fault.
func (w *workerGroup) settleByResult(d *Delivery, err error) {
	drainOver := errors.Is(context.Cause(w.base), errDrainOver)
	if !drainOver {
		err = deadIfUnwanted(w.c.snoozeIfLimited(d, err))
	}
	v := &verdict{verb: protocol.SettleNack, millis: protocol.BackoffMillis, err: err}
	switch {
	case err == nil:
		v.verb, v.millis = protocol.SettleAck, 0
	case errors.As(err, &v): // the handler's verdict replaces v
	case drainOver:
		v.verb, v.millis = protocol.SettleRelease, 0
		w.mu.Lock()
		w.unfinished = append(w.unfinished, d)
		w.mu.Unlock()
	}
	reason := ""
	if err != nil && v.verb != protocol.SettleRelease {
		reason = ReasonOf(err)
	}
	w.report(d, v.verb, err)
	submitErr := d.submit(v.verb, v.millis, reason, nil, nil)
	if errors.Is(submitErr, ErrSettled) { // the handler has settled the delivery itself
		w.c.unwatch(d)
	}
	var closed *SettleError
	// The consumer has closed, so the result is not recorded.
	if errors.As(submitErr, &closed) && v.verb != protocol.SettleRelease {
		w.mu.Lock()
		w.unfinished = append(w.unfinished, d)
		w.mu.Unlock()
	}
}

// settlementBegun reports whether d has been settled or is being settled, for example by its own handler.
func (c *consumer) settlementBegun(d *Delivery) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return d.state >= settling
}

// report logs a handler's error and calls Config.Failed. If the handler settled the delivery itself, only a panic is
// reported.
func (w *workerGroup) report(d *Delivery, verb protocol.SettleVerb, err error) {
	if err == nil {
		return
	}
	var panicked *PanicError
	errors.As(err, &panicked)
	settledBefore := w.c.settlementBegun(d)
	log := w.c.peer.Log
	at := []any{"topic", d.Topic, "partition", d.Partition, "offset", d.Offset, "attempt", d.Attempt, "subscription", w.c.cfg.Spec.Name}
	if settledBefore {
		verb = 0 // the handler's result settles nothing
	}
	switch {
	case panicked != nil:
		at = append(at, "panic", fmt.Sprint(panicked.Value), "stack", panicked.Stack)
		w.failureLog().Error("handler panicked", at...)
	case settledBefore:
		return
	case verb == protocol.SettleRelease:
		log.Debug("handler released the message", append(at, "reason", err)...)
		return
	case verb == protocol.SettleSnooze:
		log.Debug("handler snoozed the message", append(at, "reason", err)...)
		return
	default:
		w.failureLog().Warn("handler failed", append(at, "verdict", verb.String(), "reason", err)...)
	}
	if w.c.cfg.Failed != nil {
		w.c.cfg.Failed(d, err, verb)
	}
}
