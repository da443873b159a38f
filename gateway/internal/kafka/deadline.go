package kafka

import (
	"errors"
	"sync"
	"time"
)

const (
	idleTimeout = 10 * time.Minute // between requests, as in Kafka
	lingerTime  = time.Second      // for a client to read its last response

	// Requests and responses move in steps of at most transferStep bytes. Each step has its own deadline, so a client
	// that makes progress can take any time for the whole. It has transferTimeout for a step, and only contendedTimeout
	// while other requests wait for memory.
	transferStep     = 256 << 10
	transferTimeout  = 30 * time.Second
	contendedTimeout = 5 * time.Second
)

var (
	errIdle       = errors.New("the connection was idle for too long")
	errSlow       = errors.New("the client was too slow to send a request or to read a response")
	errSlowHolder = errors.New("the client was slow to send a request or to read a response while others waited for memory (--kafka-memory)")
)

// deadline closes a connection whose client is too slow. Unlike a deadline of the socket, it can look at what other
// clients need and go on waiting, which TLS does not allow after a write has timed out.
type deadline struct {
	conn *conn

	mu    sync.Mutex
	timer *time.Timer
	at    time.Time // zero if stopped
	cause error
	early earlyClose // nil = it waits for the whole time
}

// earlyClose returns an error if a slow connection must end early, because others need what it holds.
type earlyClose func(*conn) error

// closeIfMemoryNeeded is the earlyClose of a slow transfer. It fails while other requests wait for memory.
func closeIfMemoryNeeded(c *conn) error {
	if _, waiting := c.server.memory.state(); waiting > 0 || c.server.memory.wantedElsewhere() {
		return errSlowHolder
	}
	return nil
}

// set closes the connection after d, unless stop comes first.
func (t *deadline) set(d time.Duration, cause error) { t.arm(d, d, cause, nil) }

// transfer arms the deadline for one step of a request or response. holds says that its bytes count against the
// gateway's memory budget. In that case a slow client is cut off after contendedTimeout if other requests are waiting
// for memory.
func (t *deadline) transfer(holds bool) {
	var early earlyClose
	if holds {
		early = closeIfMemoryNeeded
	}
	t.arm(contendedTimeout, transferTimeout, errSlow, early)
}

// arm closes the connection with cause after d. Once check has passed, it also calls early once a second, which may
// close the connection sooner.
func (t *deadline) arm(check, d time.Duration, cause error, early earlyClose) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.at, t.cause, t.early = time.Now().Add(d), cause, early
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

// check is the timer's function. It closes the connection if the time is up or early says so, and otherwise runs again
// in a second.
func (t *deadline) check() {
	t.mu.Lock()
	defer t.mu.Unlock()
	var cause error
	switch {
	case t.at.IsZero():
		return
	case !time.Now().Before(t.at):
		cause = t.cause
	case t.early != nil:
		cause = t.early(t.conn)
	}
	if cause != nil {
		t.conn.end(cause)
		return
	}
	t.timer.Reset(time.Second)
}
