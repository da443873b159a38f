package consume

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
)

var (
	errIdle    = errors.New("no message within --idle")
	errSilence = errors.New("nothing arrived before the timeout")

	errIdleWithoutQuorum = cli.WithCode(cli.ExitTimeout, errors.New("NO_QUORUM: no message within --idle, but messages may be waiting in partitions without a leader"))
)

// pingPatience is how long a broker may take to show that the silence was not a dead connection.
const pingPatience = 3 * time.Second

// disconnected reports whether ctx ended because nothing arrived, and the connection is the cause. The client notices a
// silently dropped connection only after 25 s, which is later than the default --timeout.
func disconnected(ctx context.Context, cl *client.Client, link *verb.Link) bool {
	switch cause := context.Cause(ctx); {
	case errors.Is(cause, errSilence) && link.Down():
		return true
	case !errors.Is(cause, errSilence) && !errors.Is(cause, errIdle):
		return false
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), pingPatience)
	defer cancel()
	_, err := cl.Ping(ctx)
	return brokerAbsent(err)
}

// quiet is an idle timer that cancels a context with a cause.
//
// Ownership: safe for concurrent use.
type quiet struct {
	// immutable
	timeout time.Duration
	reason  error
	cancel  context.CancelCauseFunc
	timer   *time.Timer

	// guarded by mu
	mu      sync.Mutex
	stopped bool  // a message is being handled
	fault   error // ends the context after readOnlyQuiet at the latest; nil = none
}

// listen returns a context that ends when no messages arrive: after --idle, after --timeout if it applies, or soon
// after the monitor finds a read-only partition.
func (o *consumeOptions) listen(parent context.Context, c *cli.Call, m *monitor) (context.Context, *quiet, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	q := &quiet{timeout: c.Patience(), reason: errSilence, cancel: cancel}
	if o.unhurried {
		q.timeout = cli.Forever
	}
	if o.idle > 0 && o.idle <= q.timeout {
		q.timeout, q.reason = o.idle, errIdle
	}
	q.timer = time.AfterFunc(q.timeout, q.expire)
	m.watch(ctx, q)
	return ctx, q, func() { cancel(nil); m.stop(); q.stop() }
}

func (q *quiet) expire() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.fault != nil {
		q.cancel(q.fault)
	}
	q.cancel(q.reason)
}

func (q *quiet) stop() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.stopped = true
	q.timer.Stop()
}

func (q *quiet) reset() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.stopped = false
	q.arm()
}

// hurry shortens the wait and makes fault the reason; nil undoes that.
func (q *quiet) hurry(fault error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.fault = fault
	if !q.stopped {
		q.arm()
	}
}

// arm starts the wait; mu is held.
func (q *quiet) arm() {
	d := q.timeout
	if q.fault != nil {
		d = min(d, readOnlyQuiet)
	}
	q.timer.Reset(d)
}
