package guard

import (
	"cmp"
	"context"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
)

// This file slows down password guessing without locking anyone out. Every listener of the broker and the
// gateway has one LoginLimiter.
//
// An address has a few slots in which its passwords are checked. A right password frees its slot at once, and a wrong
// one keeps it for a penalty. The wait comes before the check, so a guesser gains nothing by opening more connections
// or by hanging up early.
//
// SCRAM proofs differ each time, so a client with a stale password looks like a guesser. A right password waits behind
// both, which is why the rate cannot be lower. There is no limit for a user across addresses, because it would let
// anyone delay that user everywhere.

const (
	// LoginSlots is the number of checks that an address may run at a time.
	LoginSlots = 4
	// LoginPenalty is how long a failed check keeps its slot, once the address has used up auth.FailuresAtOnce.
	LoginPenalty = 200 * time.Millisecond
	// ReplyDelay is how long the refusal is then held back. Clients with a stale password wait for it before they try
	// again, which leaves the slots to others.
	ReplyDelay = 2 * time.Second
	// DefaultLoginTimeout is below the 10 s that Kafka's clients and the gateway allow for a step of a login.
	DefaultLoginTimeout = 8 * time.Second

	defaultMaxWaiting = 500
)

// ErrLoginsBusy means that an attempt got no turn. Its credential was not checked, and its client should try again.
var ErrLoginsBusy = &protocol.Error{Code: protocol.Throttled,
	Detail: "too many failed logins from this address are ahead of this one, which was not checked", Hint: "try again"}

// LoginAttempt describes a login. Client and User only share out the address's turns, so they need not be trusted.
type LoginAttempt struct {
	Addr   netip.Addr
	Client string // behind a proxy at Addr; may be empty
	User   string

	Timeout time.Duration // for the turn and the ReplyDelay together; 0 = DefaultTimeout
	Relayed bool          // a gateway applies the ReplyDelay itself
}

// LoginLimiter is safe for concurrent use. The zero value is ready.
type LoginLimiter struct {
	// MaxWaiting bounds the attempts that failures hold up. It should be well below the listener's limit on connections
	// that have not logged in. 0 = 500.
	MaxWaiting int

	mu       sync.Mutex
	failures auth.Throttle // those that cost no time
	queues   map[queueKey]*queue
	waiting  int // attempts that wait for a slot or for the end of a ReplyDelay
}

// Check runs one password check under the limits of its address. It waits for a slot and calls verify, which reports
// whether the attempt was a wrong guess. Once the address has used up its free failures, a wrong guess keeps the slot
// for LoginPenalty, and its reply is delayed. throttled reports such a failure, or an attempt that got ErrLoginsBusy.
//
// Errors, after which verify was not called: ErrLoginsBusy; that of ctx.
func (l *LoginLimiter) Check(ctx context.Context, a LoginAttempt, verify func() (failed bool)) (throttled bool, err error) {
	deadline := a.deadline()
	held, err := l.awaitTurn(ctx, a, deadline)
	if err != nil {
		l.release(held)
		return err == ErrLoginsBusy, err
	}
	began := time.Now()
	if !verify() || !l.countFailure(a.Addr) {
		l.release(held)
		return false, nil
	}
	held.queues[addressScope].penalizedAt.Store(new(time.Now()))
	time.AfterFunc(LoginPenalty-time.Since(began), func() { l.release(held) })
	l.delayReply(ctx, a, deadline)
	return true, nil
}

// Fail is Check for a failure that needed no turn, because it tells a guesser nothing: a wrong token, which is too long
// to be guessed, or a malformed message.
func (l *LoginLimiter) Fail(ctx context.Context, a LoginAttempt) (throttled bool) {
	if !l.countFailure(a.Addr) {
		return false
	}
	l.delayReply(ctx, a, a.deadline())
	return true
}

func (a LoginAttempt) deadline() time.Time {
	return time.Now().Add(cmp.Or(a.Timeout, DefaultLoginTimeout))
}

func (l *LoginLimiter) maxWaiting() int { return cmp.Or(l.MaxWaiting, defaultMaxWaiting) }

// countFailure records a failed login from an address, and reports whether it must be penalized. An address has a few
// free failures, and only those beyond them are penalized.
func (l *LoginLimiter) countFailure(addr netip.Addr) (penalized bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now().UnixNano()
	if l.failures.Wait(addr, now) > 0 {
		return true
	}
	l.failures.Failed(addr, now)
	return false
}

// delayReply holds back the refusal of a penalized login for ReplyDelay, so that a client with a stale password retries
// less often. It does not wait if a gateway applies the delay itself. It also does not wait if many attempts are
// waiting, since the limit on guesses does not depend on this delay.
func (l *LoginLimiter) delayReply(ctx context.Context, a LoginAttempt, deadline time.Time) {
	l.mu.Lock()
	if a.Relayed || l.waiting >= l.maxWaiting()/2 {
		l.mu.Unlock()
		return
	}
	l.waiting++
	l.mu.Unlock()
	defer l.stopWaiting()
	_ = concurrent.Sleep(ctx, min(ReplyDelay, time.Until(deadline))) // the failure stands, however the wait ends
}

func (l *LoginLimiter) stopWaiting() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.waiting--
}

// A queue is a semaphore that serves in the order of arrival. It exists while an attempt holds or awaits a slot.
//
// An attempt passes the queues of its user, its client and its address, and keeps a slot in each. A user or a client
// therefore has at most LoginSlots attempts in the next queue, however many connections it opens.
type queue struct {
	key      queueKey
	slots    chan struct{}
	attempts int // guarded by Limiter.mu; including those that are still in an earlier queue

	penalizedAt atomic.Pointer[time.Time] // of an address; nil = never
}

type queueKey struct {
	scope        scope
	host         netip.Addr
	client, user string
}

type scope int

const (
	userScope scope = iota
	clientScope
	addressScope
	scopes
)

// heldPerFree is how many places of MaxWaiting a queue may take for each one that it leaves to the others.
var heldPerFree = [scopes]int{userScope: 1, clientScope: 3, addressScope: 9}

// turn is an attempt's part in its queues.
type turn struct {
	queues   [scopes]*queue
	acquired int // it has a slot in so many of them
}

// behindFailures reports whether penalties have recently held up the attempt's address.
func (t turn) behindFailures() bool {
	last := t.queues[addressScope].penalizedAt.Load()
	return last != nil && time.Since(*last) < ReplyDelay
}

// awaitTurn waits for a slot in the queues of the attempt's user, client and address, in that order. It returns ErrLoginsBusy
// if those queues are too full, or at the deadline, but only while failed logins are holding up the address. The caller
// must release the turn, also after an error.
func (l *LoginLimiter) awaitTurn(ctx context.Context, a LoginAttempt, deadline time.Time) (turn, error) {
	t, hasRoom := l.join(a)
	defer l.stopWaiting()
	if !hasRoom {
		return t, ErrLoginsBusy
	}
	timeout := time.NewTimer(time.Until(deadline))
	defer timeout.Stop()
	for t.acquired < len(t.queues) {
		select {
		case t.queues[t.acquired].slots <- struct{}{}:
			t.acquired++
		case <-ctx.Done():
			return t, ctx.Err()
		case <-timeout.C:
			if t.behindFailures() {
				return t, ErrLoginsBusy
			}
			// No failed login is ahead, so the machine is only busy. Keep waiting; the listener has its own deadlines.
			timeout.Reset(LoginPenalty)
		}
	}
	return t, nil
}

// join counts an attempt as waiting, and adds it to the queues of its user, client and address. hasRoom is false if
// failed logins are holding up the address and one of those queues has more than its share of MaxWaiting, so that a
// guesser cannot take every place.
func (l *LoginLimiter) join(a LoginAttempt) (t turn, hasRoom bool) {
	host := netutil.HostOf(a.Addr)
	keys := [scopes]queueKey{{userScope, host, a.Client, a.User}, {clientScope, host, a.Client, ""}, {addressScope, host, "", ""}}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.queues == nil {
		l.queues = map[queueKey]*queue{}
	}
	free := max(0, l.maxWaiting()-l.waiting)
	crowded := false
	for i, key := range keys {
		q := l.queues[key]
		if q == nil {
			q = &queue{key: key, slots: make(chan struct{}, LoginSlots)}
			l.queues[key] = q
		}
		q.attempts++
		t.queues[i] = q
		crowded = crowded || q.attempts-LoginSlots > heldPerFree[key.scope]*free
	}
	l.waiting++
	return t, !crowded || !t.behindFailures()
}

// release frees the slots that an attempt has acquired, and forgets the queues that no attempt uses any more.
func (l *LoginLimiter) release(t turn) {
	for _, q := range t.queues[:t.acquired] {
		<-q.slots
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, q := range t.queues {
		q.attempts--
		if q.attempts == 0 {
			delete(l.queues, q.key)
		}
	}
}
