package sqs

import (
	"context"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/base/hostaddr"
)

// guessPause is how long a wrong signature holds up the next check of its access key.
const guessPause = 20 * time.Millisecond

// smallBody is the memory that any request may take before it is verified. The limit on connections bounds the sum.
const smallBody = 4 << 10

// readVerified returns the body if its signature is right. That is known only at its end, and a key's ID is no secret.
// So connections without a right signature so far share half of the budget, and no host gets all of that.
func (x *exchange) readVerified() ([]byte, error) {
	if x.key != nil && x.peer.proven != x.key {
		host, held, limit := hostaddr.Of(x.peer.addr.Addr()).String(), 0, int(x.budget.Limit/2)
		defer func() { x.unverified.Add(host, -held) }()
		x.share.AdmitBody = func(n int) error {
			held += n
			x.unverified.Add(host, n)
			alone := x.unverified.Room("", held) >= 0 // as in the budget, a single request may exceed the limit
			if held > smallBody && !alone && x.unverified.Room(host, limit) < 0 {
				return requestThrottled.errorf("Requests whose signatures are not checked yet take too much of --sqs-memory.")
			}
			return nil
		}
	}
	body, err := x.share.ReadBody(maxRequestBytes, "")
	if err == nil && x.key != nil {
		err = x.authenticate(body)
	}
	return body, err
}

// authenticate verifies the signature, and bounds the rate of wrong ones without refusing a right one
// (docs/design/gateway.md#logins).
func (x *exchange) authenticate(body []byte) error {
	if x.peer.proven != x.key {
		// A host has one place in the key's line, however many connections it opens.
		for _, name := range []lineName{{x.key.id, hostaddr.Of(x.peer.addr.Addr()).String()}, {key: x.key.id}} {
			leave, err := x.checks.enter(x.r.Context(), name)
			if err != nil {
				return err
			}
			defer leave()
		}
	}
	if err := x.signature.verify(x.r, body, x.key); err != nil {
		x.peer.proven = nil
		time.Sleep(guessPause) // also if the client disconnects
		return err
	}
	if !x.signature.presigned { // the holder of the URL need not know the secret
		x.peer.proven = x.key
	}
	return nil
}

// lines are locks by name, granted in the order of arrival. One exists only while a request holds or awaits it.
type lines struct {
	mu     sync.Mutex
	byName map[lineName]*line
}

type lineName struct{ key, host string }

type line struct {
	turn     chan struct{} // full while it is held
	requests int
}

// enter waits for the caller's turn, which lasts until it calls leave.
func (l *lines) enter(ctx context.Context, name lineName) (leave func(), err error) {
	turn := l.count(name, 1)
	select {
	case turn <- struct{}{}:
		return func() {
			<-turn
			l.count(name, -1)
		}, nil
	case <-ctx.Done():
		l.count(name, -1)
		return nil, ctx.Err()
	}
}

// count changes the number of requests in a line, and returns its lock.
func (l *lines) count(name lineName, change int) chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	q := l.byName[name]
	if q == nil {
		q = &line{turn: make(chan struct{}, 1)}
		l.byName[name] = q
	}
	q.requests += change
	if q.requests == 0 {
		delete(l.byName, name)
	}
	return q.turn
}
