package httpapi

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/protocol"
)

const maxRemembered = 10_000 // wrong secrets

// attempts has the secrets that are being verified, and those that were wrong. A client that keeps sending an outdated
// secret is then refused without hashing it again, and without using up the rate of logins.
type attempts struct {
	mu     sync.Mutex
	byHash map[[sha256.Size]byte]*attempt
}

// attempt is a secret that is being verified, or that was wrong under table.
type attempt struct {
	table *auth.Table
	began time.Time
	done  chan struct{}
	err   error // guarded by attempts.mu; set before done is closed
}

// sweep forgets old failures, so that the audit log shows a stale client again.
func (all *attempts) sweep(now time.Time) {
	all.mu.Lock()
	defer all.mu.Unlock()
	maps.DeleteFunc(all.byHash, func(_ [sha256.Size]byte, a *attempt) bool { return now.Sub(a.began) > credentialAge })
}

// refusal returns the error of a secret that was wrong under a table, or nil.
func (all *attempts) refusal(hash [sha256.Size]byte, table *auth.Table) error {
	all.mu.Lock()
	defer all.mu.Unlock()
	if a := all.byHash[hash]; a != nil && a.table == table {
		return a.err
	}
	return nil
}

// begin returns the running verification of a secret, so that concurrent requests with it share one. If there is none,
// it starts one, and the caller must verify the secret and call end. A full table is emptied, which only makes wrong
// secrets be verified again.
func (all *attempts) begin(hash [sha256.Size]byte, table *auth.Table) (a *attempt, isNew bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if a = all.byHash[hash]; a != nil && a.err == nil {
		return a, false
	}
	if all.byHash == nil || len(all.byHash) >= maxRemembered {
		all.byHash = map[[sha256.Size]byte]*attempt{}
	}
	a = &attempt{table: table, began: time.Now(), done: make(chan struct{})}
	all.byHash[hash] = a
	return a, true
}

// end finishes the verification of a secret, and wakes the requests that wait for it. A wrong secret stays in the
// table, so that it is refused without being hashed again. A right one is remembered in credentials instead, and any
// other error says nothing about the secret.
func (all *attempts) end(hash [sha256.Size]byte, a *attempt, err error) {
	all.mu.Lock()
	defer all.mu.Unlock()
	a.err = err
	if !errors.Is(err, protocol.Unauthenticated) {
		delete(all.byHash, hash)
	}
	close(a.done)
}

// verify returns the credential of a secret, and limits the rate of wrong guesses. A password waits for the limiter
// even if it is known to be right, because a guesser would otherwise recognize it by the prompt answer.
func (x *exchange) verify(s secret) (c *credential, err error) {
	hash := x.credentials.hash(s)
	if err := x.repeatedRefusal(hash); err != nil {
		return nil, err
	}
	ctx := x.r.Context()
	who := guard.LoginAttempt{Addr: x.peer.addr.Addr(), Client: x.forwardedFor(), User: s.user}
	var attempted bool
	// Tokens and certificates cannot be guessed, so they are verified at once and only a failure reaches the limiter.
	if !s.isPassword() {
		c, attempted, err = x.verifyOnce(s, hash)
		if attempted && errors.Is(err, protocol.Unauthenticated) && x.limiter.Fail(ctx, who) {
			x.auditThrottled()
		}
		return c, err
	}
	throttled, unchecked := x.limiter.Check(ctx, who, func() (failed bool) {
		c, attempted, err = x.verifyOnce(s, hash)
		// A client that hangs up has still learned that its password is not the known one.
		return attempted && err != nil && !errors.Is(err, protocol.Quota)
	})
	if throttled {
		x.auditThrottled()
	}
	return c, cmp.Or(unchecked, err)
}

// repeatedRefusal refuses a secret that was found wrong before, without hashing it again. That verdict holds only while
// the users are unchanged, so the node first catches up with the cluster. It returns nil if the secret must be
// verified.
func (x *exchange) repeatedRefusal(hash [sha256.Size]byte) error {
	if x.attempts.refusal(hash, x.options.Guard.Table()) == nil {
		return nil
	}
	host, err := x.broker.Host(x.r.Context())
	if err != nil || !host.Refresh(x.r.Context()) {
		return err
	}
	return x.attempts.refusal(hash, x.options.Guard.Table())
}

// verifyOnce returns the credential of a secret, from the cache if possible, and otherwise by logging in to the broker.
// Concurrent requests with the same secret wait for one login. attempted reports that this request made it, so that a
// failure counts only once against the limit on guesses.
func (x *exchange) verifyOnce(s secret, hash [sha256.Size]byte) (c *credential, attempted bool, err error) {
	for {
		table := x.options.Guard.Table()
		if known := x.credentials.lookUp(hash); known != nil && known.view(table) != nil {
			return known, false, nil
		}
		if err := x.repeatedRefusal(hash); err != nil {
			return nil, false, err
		}
		a, isNew := x.attempts.begin(hash, table)
		if isNew {
			c, err = x.makeAttempt(s)
			x.attempts.end(hash, a, err)
			return c, true, err
		}
		// Another request is logging in with this secret. Wait for it, and then look in the cache again.
		select {
		case <-a.done:
		case <-x.r.Context().Done():
			return nil, false, x.r.Context().Err()
		}
	}
}

// makeAttempt verifies a secret by logging in to the broker. Hashing a password is costly, so only a few are verified
// at a time, however many addresses send them. Tokens and certificates do not wait.
func (x *exchange) makeAttempt(s secret) (*credential, error) {
	if !s.isPassword() {
		return x.logIn(s)
	}
	select {
	case x.credentials.verifying <- struct{}{}:
		defer func() { <-x.credentials.verifying }()
		return x.logIn(s)
	case <-x.r.Context().Done():
		return nil, x.r.Context().Err()
	}
}

func (x *exchange) auditThrottled() {
	x.options.Guard.Audit(guard.Event{Kind: guard.AuditThrottled, Peer: x.peer.addr.String(), What: "AUTH", Why: "too many failed attempts"})
}
