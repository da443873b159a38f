package kafka

import (
	"errors"
	"sync"
	"time"
)

const (
	loginTimeout = 10 * time.Second // for the first request, and from then on to the end of the login
	idleTimeout  = 10 * time.Minute // between requests, as in Kafka
	lingerTime   = time.Second      // for a client to read its last response

	// A client has transferTimeout to send a request or take a response, plus the time that the size needs at minRate.
	// While other requests wait for memory, it has only contendedTimeout.
	transferTimeout  = 30 * time.Second
	minRate          = 64 << 10 // bytes per second
	contendedTimeout = 5 * time.Second
)

var (
	errLoginTimeout = errors.New("the client did not log in in time")
	errLoginDropped = errors.New("the broker ended the login: the client needed more than about 5 s, or the broker is stopping")
	errIdle         = errors.New("the connection was idle for too long")
	errSlow         = errors.New("the client was too slow to send a request or to read a response")
	errSlowHolder   = errors.New("the client was slow to send a request or to read a response while others waited for memory (--kafka-memory)")
)

// deadline closes a connection whose client is too slow. Unlike a deadline of the socket, it can look at the memory
// budget and go on waiting, which TLS does not allow after a write has timed out.
type deadline struct {
	conn *conn

	mu     sync.Mutex
	timer  *time.Timer
	at     time.Time // zero if stopped
	cause  error
	yields bool // to requests that wait for memory
}

// set closes the connection after d, unless stop comes first.
func (t *deadline) set(d time.Duration, cause error) { t.arm(d, d, cause, false) }

// transfer gives the client time to send or take n bytes. holds says that they count against the budget.
func (t *deadline) transfer(n int, holds bool) {
	t.arm(contendedTimeout, transferTimeout+time.Duration(n/minRate)*time.Second, errSlow, holds)
}

func (t *deadline) arm(check, d time.Duration, cause error, yields bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.at, t.cause, t.yields = time.Now().Add(d), cause, yields
	if t.timer == nil {
		t.timer = time.AfterFunc(check, t.check)
	} else {
		t.timer.Reset(check)
	}
}

func (t *deadline) stop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.at = (time.Time{})
	if t.timer != nil {
		t.timer.Stop()
	}
}

func (t *deadline) check() {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch _, waiting := t.conn.server.memory.state(); {
	case t.at.IsZero():
	case !time.Now().Before(t.at):
		t.conn.end(t.cause)
	case t.yields && waiting > 0:
		t.conn.end(errSlowHolder)
	default:
		t.timer.Reset(time.Second)
	}
}
