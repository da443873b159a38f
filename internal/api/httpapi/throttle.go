package httpapi

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/guard"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	maxRemembered = 10_000      // wrong secrets, accounts, and clients behind proxies
	nameInterval  = time.Minute // an account counts toward its address once in this time
)

// throttle slows down guessing without letting one client lock out the others at its address, which behind a proxy are
// all clients. Each of its counts allows auth.FailuresAtOnce failures, and one more every auth.FailureInterval.
//
//   - A wrong secret counts once, however often a stale client repeats it.
//   - A valid token is never throttled, because tokens cannot be guessed.
//   - Wrong passwords count for their user name at their address. That count also stops the right password, or a
//     guesser would recognize it by its success.
//   - A client behind a proxy has a count of its own once it has used the right password, so a guesser cannot stop it.
//     A forged X-Forwarded-For gains nothing unless it names such a client and comes from the same address.
//   - An address that fails with many names can use only the passwords that this node has verified recently.
type throttle struct {
	mu        sync.Mutex
	tokens    auth.Throttle            // by address
	passwords auth.Throttle            // by account
	proxied   auth.Throttle            // by account in proven; a user can make up any number of those, which must not displace passwords
	names     auth.Throttle            // by address: the accounts that fail
	counted   map[netip.Addr]time.Time // by account: when it last counted in names
	proven    map[netip.Addr]time.Time // by account at a forwarded address: when its password was last right
	attempts  map[[sha256.Size]byte]*attempt
}

// attempt is a secret that is being verified, or that was wrong under table.
type attempt struct {
	table   *auth.Table
	began   time.Time
	count   *auth.Throttle // in which a password counts
	account netip.Addr     // its key there
	recent  bool           // the secret was right when it was last verified
	done    chan struct{}
	err     error // set before done is closed
}

// sweep forgets old failures, so that the audit log shows a stale client again.
func (t *throttle) sweep(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.attempts, func(_ [sha256.Size]byte, a *attempt) bool { return now.Sub(a.began) > credentialAge })
	maps.DeleteFunc(t.counted, func(_ netip.Addr, at time.Time) bool { return now.Sub(at) > nameInterval })
	maps.DeleteFunc(t.proven, func(_ netip.Addr, at time.Time) bool { return now.Sub(at) > recentAge })
}

// account is the key of a user name at an address, and at a forwarded address unless that is empty. auth.Throttle tells
// IPv6 addresses apart by their first 64 bits.
func (x *exchange) account(user, forwarded string) netip.Addr {
	host := x.peer.addr.Addr()
	if host.Is6() {
		host = netip.PrefixFrom(host, 64).Masked().Addr()
	}
	sum := sha256.Sum256([]byte(x.credentials.salt + host.String() + "\n" + forwarded + "\n" + user))
	return netip.AddrFrom16([16]byte(sum[:16]))
}

// countedAccount says where the request's password counts; the throttle's lock is held.
func (x *exchange) countedAccount(user string) (*auth.Throttle, netip.Addr) {
	own := x.account(user, x.forwardedFor())
	if _, proven := x.throttle.proven[own]; proven {
		return &x.throttle.proxied, own
	}
	return &x.throttle.passwords, x.account(user, "")
}

// prove notes that a client behind a proxy has used the right password.
func (x *exchange) prove(s secret) {
	if !s.isPassword() || x.forwardedFor() == "" {
		return
	}
	t, own := &x.throttle, x.account(s.user, x.forwardedFor())
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.proven == nil {
		t.proven = map[netip.Addr]time.Time{}
	}
	if _, known := t.proven[own]; known || len(t.proven) < maxRemembered {
		t.proven[own] = time.Now()
	}
}

// verify returns the credential of a secret. Concurrent requests with the same secret share one verification.
func (x *exchange) verify(s secret) (c *credential, err error) {
	defer func() {
		if err == nil {
			x.prove(s)
		}
	}()
	for {
		c, a, mine, err := x.beginAttempt(s)
		if c != nil || err != nil {
			return c, err
		}
		if mine {
			c, a.err = x.makeAttempt(s, a)
			x.endAttempt(s, a)
			return c, a.err
		}
		select {
		case <-a.done:
		case <-x.r.Context().Done():
			return nil, x.r.Context().Err()
		}
		if errors.Is(a.err, protocol.Unauthenticated) {
			return nil, a.err
		}
	}
}

// beginAttempt returns a secret's known credential, or its attempt, which the caller has to make and end if it is mine.
// A password counts as wrong until then, so that concurrent guesses are throttled too.
func (x *exchange) beginAttempt(s secret) (c *credential, a *attempt, mine bool, err error) {
	t, table, hash, addr, now := &x.throttle, x.options.Guard.Table(), x.credentials.hash(s), x.peer.addr.Addr(), x.options.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	known := x.credentials.lookUp(hash)
	if known != nil && known.view(table) != nil {
		c = known
	}
	count, account := x.countedAccount(s.user)
	if s.isPassword() && count.Wait(account, now) > 0 {
		return nil, nil, false, x.throttled()
	}
	if a = t.attempts[hash]; c != nil || a != nil && a.table == table {
		return c, a, false, nil
	}
	a = &attempt{table: table, began: time.Now(), count: count, account: account, recent: known != nil && known.identity.View(table) != nil, done: make(chan struct{})}
	switch {
	case s.isPassword():
		refused := x.failsWithManyNames(a)
		if !refused || table.User(s.user) != nil { // made-up names must not push the real ones out of the count
			count.Failed(account, now)
		}
		if refused {
			return nil, nil, false, x.throttled()
		}
	case s.token != "" && t.tokens.Wait(addr, now) > 0:
		if user, _ := table.Token(s.token, now); user == nil {
			return nil, nil, false, x.throttled()
		}
	}
	if t.attempts == nil || len(t.attempts) >= maxRemembered {
		t.attempts = map[[sha256.Size]byte]*attempt{}
	}
	t.attempts[hash] = a
	return nil, a, true, nil
}

// failsWithManyNames reports whether the request's address may not try a password; the throttle's lock is held.
func (x *exchange) failsWithManyNames(a *attempt) bool {
	return !a.recent && x.throttle.names.Wait(x.peer.addr.Addr(), x.options.Now()) > 0
}

// makeAttempt logs in. A password first waits for its turn to be hashed.
func (x *exchange) makeAttempt(s secret, a *attempt) (*credential, error) {
	if !s.isPassword() {
		return x.logIn(s)
	}
	select {
	case x.credentials.verifying <- struct{}{}:
		defer func() { <-x.credentials.verifying }()
	case <-x.r.Context().Done():
		return nil, x.r.Context().Err()
	}
	x.throttle.mu.Lock()
	refused := x.failsWithManyNames(a)
	x.throttle.mu.Unlock()
	if refused {
		return nil, x.throttled()
	}
	return x.logIn(s)
}

// endAttempt counts the outcome of an attempt, and remembers only a wrong secret.
func (x *exchange) endAttempt(s secret, a *attempt) {
	t, addr, account, now := &x.throttle, x.peer.addr.Addr(), x.account(s.user, ""), x.options.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	defer close(a.done)
	switch _, counted := t.counted[account]; {
	case !errors.Is(a.err, protocol.Unauthenticated):
		delete(t.attempts, x.credentials.hash(s))
		if s.isPassword() && (a.err == nil || errors.Is(a.err, protocol.Quota) || errors.Is(a.err, protocol.NoQuorum)) { // right, or not checked
			a.count.Forgive(a.account)
		}
	case s.token != "":
		t.tokens.Failed(addr, now)
	case s.isPassword() && !counted:
		if t.counted == nil || len(t.counted) >= maxRemembered {
			t.counted = map[netip.Addr]time.Time{}
		}
		t.counted[account] = time.Now()
		t.names.Failed(addr, now)
	}
}

// throttled audits and returns the refusal of an attempt. It is the same for every count, so that it does not tell
// which users exist.
func (x *exchange) throttled() error {
	x.options.Guard.Audit(guard.Event{Kind: guard.AuditThrottled, Peer: x.peer.addr.String(), What: "AUTH", Why: "too many failed attempts"})
	p := problemOf(&protocol.Error{Code: protocol.Throttled, Detail: "too many failed logins from this address",
		Hint: fmt.Sprintf("retry in %d s", auth.FailureInterval/time.Second)})
	p.retryAfter = auth.FailureInterval
	return p
}
