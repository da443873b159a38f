package backupstore

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
)

const (
	// retryTime is how long a request is repeated after its first failure.
	retryTime = 5 * time.Minute
	// briefAttempts replaces retryTime while the store is not known to work, so that a wrong address is reported at once.
	briefAttempts = 3
	// warnAfter is how long a request fails before the operator is told.
	warnAfter = 10 * time.Second
	// progressTimeout ends an attempt that moves no bytes. It doubles each time, because an upload shows no progress
	// while a slow link drains the socket's buffer.
	progressTimeout = 30 * time.Second

	firstBackoff   = 100 * time.Millisecond
	longestBackoff = 5 * time.Second
)

// errStalled counts as throttling, because too many transfers on a slow link look the same.
var errStalled = Throttled(errors.New("a request to the store made no progress"))

// transfer is the Store through which all requests to another one pass. It limits their concurrency, ends those that
// stall, and repeats those that fail temporarily.
type transfer struct {
	store Store
	warn  func(error)
	turns concurrency

	mu       sync.Mutex
	answered time.Time // when a request last got a definite answer; zero = never, or not since an outage
	warned   time.Time
}

func newTransfer(store Store, warn func(error)) *transfer {
	return &transfer{store: store, warn: warn, turns: concurrency{limit: mostRequests}}
}

// Create implements Store.
func (t *transfer) Create(ctx context.Context, name string, data []byte) error {
	return t.do(ctx, func(ctx context.Context) error { return t.store.Create(ctx, name, data) })
}

// Read implements Store.
func (t *transfer) Read(ctx context.Context, name string, pos int64, p []byte) error {
	return t.do(ctx, func(ctx context.Context) error { return t.store.Read(ctx, name, pos, p) })
}

// Delete implements Store.
func (t *transfer) Delete(ctx context.Context, name string) error {
	return t.do(ctx, func(ctx context.Context) error { return t.store.Delete(ctx, name) })
}

// List implements Store. It reports only the names of attempts that succeed, so that none appears twice.
func (t *transfer) List(ctx context.Context, prefix string, each func(name string, size int64)) error {
	type entry struct {
		name string
		size int64
	}
	var page []entry
	collect := func(name string, size int64) { page = append(page, entry{name, size}) }
	for token, next := "", ""; ; token = next {
		err := t.do(ctx, func(ctx context.Context) (err error) {
			page = page[:0]
			if paged, ok := t.store.(Pager); ok {
				next, err = paged.ListPage(ctx, prefix, token, collect)
				return err
			}
			return t.store.List(ctx, prefix, collect)
		})
		if err != nil {
			return err
		}
		for _, e := range page {
			each(e.name, e.size)
		}
		if next == "" {
			return nil
		}
	}
}

// do makes a request to the store, and retries it with backoff after temporary errors. It gives up after retryTime, or
// early if the store seems unreachable. The request keeps its turn while it backs off, which slows the others down even
// at a concurrency of one.
func (t *transfer) do(ctx context.Context, request func(context.Context) error) error {
	turn := t.turns.acquire(ctx)
	if turn.err != nil {
		return turn.err
	}
	defer t.turns.release()
	var failingSince time.Time
	// throttled says that the store has asked to slow down at least once, which proves that it can be reached.
	var throttled bool
	began, timeout, backoff := time.Now(), progressTimeout, firstBackoff
	for attempts := 1; ; attempts++ {
		err := attempt(ctx, timeout, request)
		failure, isTemporary := errors.AsType[*temporaryError](err)
		switch {
		case err != nil && ctx.Err() != nil:
			return ctx.Err()
		case !isTemporary:
			t.noteAnswer()
			return err
		case errors.Is(err, errStalled):
			timeout *= 2 // the store or the link may only be slow
		case failure.throttled:
			throttled = true
		}
		if failure.throttled {
			t.turns.decrease(turn)
		}
		if attempts == 1 {
			failingSince = time.Now()
		}
		unreachable := attempts >= briefAttempts && !throttled && !t.works()
		if unreachable || time.Since(failingSince) >= retryTime {
			return t.giveUp(err, failingSince)
		}
		if time.Since(began) >= warnAfter {
			t.report(err)
		}
		if err := concurrent.Sleep(ctx, backoff/2+rand.N(backoff/2)); err != nil {
			return err
		}
		backoff = min(2*backoff, longestBackoff)
	}
}

// noteAnswer records that the store has given a definite answer, which shows that it is reachable, and allows slightly
// more concurrent requests.
func (t *transfer) noteAnswer() {
	t.turns.increase()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.answered = time.Now()
}

// works reports whether the store has answered a request since it was opened, or since its last outage.
func (t *transfer) works() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.answered.IsZero()
}

// giveUp returns the error of a request. If no other has been answered meanwhile, the store is down, and the requests
// that wait for a turn fail too.
func (t *transfer) giveUp(err error, failingSince time.Time) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.answered.After(failingSince) {
		t.answered = time.Time{}
		t.turns.reject(err)
	}
	return err
}

// report warns the operator that requests are failing. Many requests fail together, so it warns at most once in each
// retryTime.
func (t *transfer) report(err error) {
	t.mu.Lock()
	due := time.Since(t.warned) >= retryTime
	if due {
		t.warned = time.Now()
	}
	t.mu.Unlock()
	if due {
		t.warn(fmt.Errorf("requests to the store are failing, and are repeated for up to %.0f minutes: %w", retryTime.Minutes(), err))
	}
}

type progressKey struct{}

// attempt makes a request once, and cancels it if it reports no progress for the timeout.
func attempt(ctx context.Context, timeout time.Duration, request func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	deadline := time.AfterFunc(timeout, func() { cancel(errStalled) })
	defer deadline.Stop()
	err := request(context.WithValue(ctx, progressKey{}, func() { deadline.Reset(timeout) }))
	if errors.Is(err, context.Canceled) && errors.Is(context.Cause(ctx), errStalled) {
		return errStalled
	}
	return err
}

// Progress is called by a Store, with the context of a request, whenever the request has moved some bytes.
func Progress(ctx context.Context) {
	if extend, ok := ctx.Value(progressKey{}).(func()); ok {
		extend()
	}
}
