package queue

import (
	"context"
	"errors"
	"fmt"
	"math"
	"runtime/debug"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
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

	// guarded by mu
	mu         sync.Mutex
	unfinished []*Delivery
	exited     bool
}

// Work runs n workers until ctx ends, and returns the deliveries that they could not settle in time. See
// client.Queue.Work.
//
// Errors: those that end a consumer; an error if a handler called runtime.Goexit.
func Work(ctx context.Context, peer *wire.Peer, cfg *Config, n int, handler Handler) (unfinished []*Delivery, err error) {
	if ctx.Err() != nil {
		return nil, nil
	}
	limit := 0
	if cfg.Prefetch > 0 {
		limit = max(cfg.Prefetch, n)
	}
	w := &workerGroup{c: start(peer, cfg, newWindow(n, cfg.Prefetch, limit)), handler: handler}
	w.base, w.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	defer w.cancel(nil)
	late := time.AfterFunc(math.MaxInt64, func() { w.cancel(errDrainOver) })
	defer late.Stop()
	defer context.AfterFunc(ctx, func() {
		w.c.stop()
		late.Reset(cfg.Drain)
	})()
	var workers sync.WaitGroup
	for range n {
		workers.Go(func() { w.work(ctx) })
	}
	workers.Wait()
	w.c.shutdown()
	return w.result()
}

// result returns the results of Work, after the workers and the consumer have ended.
func (w *workerGroup) result() (unfinished []*Delivery, err error) {
	w.c.mu.Lock()
	err, left := w.c.err, append(w.unfinished, w.c.unfinished...)
	w.c.mu.Unlock()
	if w.exited {
		err = errors.Join(err, errExited)
	}
	return left, err
}

// work is the loop of one worker.
func (w *workerGroup) work(ctx context.Context) {
	var state worker
	for {
		if ctx.Err() != nil { // a handler that ends ctx gets no further message, however late the AfterFunc runs
			w.c.stop()
		}
		d, err := w.c.take(&state)
		if d != nil {
			w.handle(d)
			continue
		}
		if !isDamage(err) { // damage was logged and nacked
			return
		}
	}
}

// handle runs the handler and settles the delivery, whatever the handler does.
func (w *workerGroup) handle(d *Delivery) {
	ctx, cancel := context.WithCancelCause(w.base)
	err := errExited
	defer func() {
		w.settleByResult(d, err)
		cancel(nil)
		if errors.Is(err, errExited) {
			w.mu.Lock()
			w.exited = true
			w.mu.Unlock()
		}
	}()
	w.c.watch(d, cancel)
	err = w.call(ctx, d)
}

// call runs the handler and converts a panic into an error.
func (w *workerGroup) call(ctx context.Context, d *Delivery) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = &PanicError{Value: p, Stack: panicStack()}
		}
	}()
	return w.handler(ctx, d)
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

// watch cancels the handler's context when the lease is lost.
func (c *consumer) watch(d *Delivery, cancel context.CancelCauseFunc) {
	c.mu.Lock()
	lost, err := d.freed, c.err
	if !lost {
		d.cancel = cancel
	}
	c.mu.Unlock()
	if lost {
		cancel(protocol.LeaseLost)
	} else if err != nil {
		cancel(err)
	}
}

// unwatch notes the return of a handler that settled its delivery itself. That settlement may still fail, or may have
// failed just now.
func (c *consumer) unwatch(d *Delivery) {
	c.mu.Lock()
	defer c.mu.Unlock()
	d.cancel = nil
	if d.state == seen {
		c.reopen(d)
	}
}

// settleByResult settles a delivery according to the error that its handler returned.
func (w *workerGroup) settleByResult(d *Delivery, err error) {
	v := &verdict{verb: protocol.SettleNack, millis: protocol.BackoffMillis, err: err}
	switch late := errors.Is(context.Cause(w.base), errDrainOver); {
	case err == nil:
		v.verb, v.millis = protocol.SettleAck, 0
	case errors.As(err, &v):
	case late:
		v.verb, v.millis = protocol.SettleRelease, 0
		w.mu.Lock()
		w.unfinished = append(w.unfinished, d)
		w.mu.Unlock()
	}
	reason := ""
	if err != nil && v.verb != protocol.SettleRelease {
		reason = err.Error()
	}
	w.report(d, v.verb, err)
	failed := d.submit(v.verb, v.millis, reason, nil, nil)
	if errors.Is(failed, ErrSettled) {
		w.c.unwatch(d)
	}
	var closed *SettleError
	if errors.As(failed, &closed) && v.verb != protocol.SettleRelease {
		w.mu.Lock()
		w.unfinished = append(w.unfinished, d)
		w.mu.Unlock()
	}
}

// report logs a handler's error and calls Config.Failed. If the handler settled the delivery itself, only a panic is
// reported.
func (w *workerGroup) report(d *Delivery, verb protocol.SettleVerb, err error) {
	if err == nil {
		return
	}
	var panicked *PanicError
	errors.As(err, &panicked)
	w.c.mu.Lock()
	settledBefore := d.state >= settling
	w.c.mu.Unlock()
	log := w.c.peer.Log
	at := []any{"topic", d.Topic, "partition", d.Partition, "offset", d.Offset, "attempt", d.Attempt, "subscription", w.c.cfg.Spec.Name}
	if settledBefore {
		verb = 0
	}
	switch {
	case panicked != nil:
		log.Error("handler panicked", append(at, "panic", fmt.Sprint(panicked.Value), "stack", panicked.Stack)...)
	case settledBefore:
		return
	case verb == protocol.SettleRelease:
		log.Debug("handler released the message", append(at, "reason", err)...)
		return
	case verb == protocol.SettleSnooze:
		log.Debug("handler snoozed the message", append(at, "reason", err)...)
		return
	default:
		log.Warn("handler failed", append(at, "verdict", verb.String(), "reason", err)...)
	}
	if w.c.cfg.Failed != nil {
		w.c.cfg.Failed(d, err, verb)
	}
}
