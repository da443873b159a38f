package wire

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
)

// This file tells a slow node from a frozen one while connecting. Another attempt helps with a frozen node, and only
// adds to the load of a slow one.

const (
	// progressTime is for how long a step of a handshake shows that its node is running.
	progressTime = time.Second
	// overloadMemory is the least time after a refusal for which the cluster counts as overloaded.
	overloadMemory = 30 * time.Second
	// overloadBackoff multiplies BackoffHigh for the longest pause after such refusals.
	overloadBackoff = 8
)

var errOverloaded = &protocol.Error{Code: protocol.Throttled, Detail: "the broker did not start the TLS handshake, probably because it is overloaded"}

// explainTLS adds the likely cause to the error of a TLS handshake.
func explainTLS(err error) error {
	_, plain := errors.AsType[tls.RecordHeaderError](err)
	switch {
	case plain:
		return fmt.Errorf("%w (is TLS off on the broker?)", err)
	case netutil.IsHandshakeRefusal(err):
		return fmt.Errorf("%w (%w)", errOverloaded, err)
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("%w (the broker is overloaded or frozen)", err)
	}
	return err
}

// stage is how far a handshake has come.
type stage uint8

const (
	stageNone   stage = iota // no sign of the node yet
	stageQueued              // TLS has begun, and may wait in the node's queue
	stageHello               // TLS is complete
	stageLogin               // HELLO is answered
	stageEnded               // it has succeeded or failed
)

// attempt is the progress of one handshake. The lock of its clusterLoad guards it.
type attempt struct {
	addr  string
	stage stage
	since time.Time
}

// clusterLoad is what the handshakes of a Peer have shown about the load of the nodes. It does no I/O.
//
// Ownership: safe for concurrent use.
type clusterLoad struct {
	mu       sync.Mutex
	answered map[string]time.Time // by address: when it last completed TLS, if that was recently
	until    time.Time            // the cluster counts as overloaded before then
	retryAt  time.Time            // Connect waits until then
	pauses   Backoff
}

// advance records that a handshake with addr has reached a new stage. It also notes when the node last completed TLS,
// which shows other handshakes that the node's queue is moving.
func (l *clusterLoad) advance(a *attempt, addr string, to stage, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	*a = attempt{addr: addr, stage: to, since: now}
	if to == stageHello {
		maps.DeleteFunc(l.answered, func(_ string, at time.Time) bool { return now.Sub(at) >= progressTime })
		l.answered[addr] = now
	}
}

// progressing reports whether it is better to wait for one of the attempts than to try another way.
func (l *clusterLoad) progressing(attempts []attempt, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(attempts, func(a attempt) bool { return l.progresses(a, now) })
}

// progresses reports whether one handshake still shows signs of life. In an overloaded cluster any sign is enough.
// Otherwise each stage has its own time limit. mu is held.
func (l *clusterLoad) progresses(a attempt, now time.Time) bool {
	if a.stage == stageEnded { // its result is about to arrive
		return now.Sub(a.since) < netutil.ProgressCheck
	}
	if now.Before(l.until) {
		return a.stage != stageNone
	}
	switch a.stage {
	case stageQueued: // the queue is moving
		answered := l.answered[a.addr]
		return answered.After(a.since) && now.Sub(answered) < progressTime
	case stageHello: // a node that wants its clients to go elsewhere takes longer
		return now.Sub(a.since) < netutil.DialStagger
	case stageLogin:
		return now.Sub(a.since) < progressTime
	}
	return false
}

// refused records that a node had no time for a handshake, and treats the cluster as overloaded for a while. The
// duration is random, so that many clients do not all return together.
func (l *clusterLoad) refused(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.until = now.Add(overloadMemory + rand.N(overloadMemory))
}

// overloaded reports whether the client should open only the connections that it cannot do without.
func (l *clusterLoad) overloaded(now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return now.Before(l.until)
}

// finished records the result of Connect. After a refusal for overload, or a timeout while the cluster is overloaded,
// later calls of Connect pause first. Concurrent refusals share one pause.
func (l *clusterLoad) finished(err error, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	late := errors.Is(err, context.DeadlineExceeded) && now.Before(l.until)
	switch {
	case err == nil:
		l.pauses.Reset()
		l.retryAt = now
	case (late || errors.Is(err, errOverloaded)) && !now.Before(l.retryAt):
		l.retryAt = now.Add(l.pauses.Next())
	}
}

// pause returns how long Connect must wait, which is negative or 0 for not at all.
func (l *clusterLoad) pause(now time.Time) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.retryAt.Sub(now)
}
