package kafka

import (
	"errors"
	"net/netip"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/internal/api/native"
)

const (
	freeFailures = 3 // of an applicant, before failurePause follows each
	failurePause = 30 * time.Second
	maxLoginName = 128 // bytes of a name that tell users apart

	spacing      = 2 * auth.FailureInterval // half the rate at which the broker forgives
	maxPause     = 3 * time.Minute          // of an applicant whose user fails on many hosts
	freeNames    = auth.FailuresAtOnce / 2  // with which a host may fail at once
	nameInterval = time.Minute              // a name counts toward its host once in this time, as at the broker
)

// errManyNames is no refusal, because the client may have the right password and should try again.
var errManyNames = errors.New("too many failed logins with other user names from this address")

// throttle passes on few of the logins that are likely to fail. The broker limits wrong passwords for each user at an
// address, and failing user names for each address. All clients share the gateway's address, so the gateway keeps those
// that fail below both limits (docs/design/gateway.md#logins). It is safe for concurrent use.
type throttle struct {
	mu         sync.Mutex // guards the entries
	passwords  native.Table[applicant, failures]
	tokens     native.Table[applicant, failures] // apart, so that made-up tokens cannot displace passwords
	byUser     native.Table[string, debt]
	namesTried native.Table[netip.Addr, debt]
}

// applicant is who tries to log in.
type applicant struct {
	host  netip.Addr
	name  string // of the user, or the hash of a token
	token bool
}

// failures are the failed logins of an applicant since the last successful one.
type failures struct {
	proven  bool // it has had a successful one
	count   int
	next    time.Time // of the next attempt
	counted time.Time // when its name last counted toward its host
}

// debt is a leaky bucket, from which one failure drains in each spacing.
type debt struct{ paid time.Time }

func (d *debt) add(now time.Time) {
	d.paid = now.Add(min(max(d.paid.Sub(now), 0)+spacing, maxPause))
}

// wait returns the time until fewer than free failures are left.
func (d *debt) wait(now time.Time, free int) time.Duration {
	return max(d.paid.Sub(now), 0) - time.Duration(free-1)*spacing
}

func entry[K comparable, V any](t *native.Table[K, V], key K) *V {
	return t.Get(key, func(*V, uint32) {})
}

func (t *throttle) table(a applicant) *native.Table[applicant, failures] {
	if a.token {
		return &t.tokens
	}
	return &t.passwords
}

// admit refuses an applicant that has to wait. It adds no entry, so refused attempts displace none.
func (t *throttle) admit(a applicant, now time.Time) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.table(a).Find(a)
	if f != nil && f.next.After(now) {
		return refuse(kerr.SaslAuthenticationFailed, "too many failed logins of this user from this address: check the password, and try again in %v",
			f.next.Sub(now).Truncate(time.Second)+time.Second)
	}
	if a.token || f != nil && f.proven {
		return nil
	}
	if names := t.namesTried.Find(a.host); names != nil && names.wait(now, freeNames) > 0 {
		return errManyNames
	}
	return nil
}

func (t *throttle) failed(a applicant, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := entry(t.table(a), a)
	f.count++
	var pause time.Duration
	if f.count >= freeFailures {
		pause = failurePause
	}
	if !a.token {
		// The hosts that fail as one user take turns. A host that has not failed never waits for them.
		user := entry(&t.byUser, a.name)
		user.add(now)
		pause = max(pause, user.wait(now, freeFailures))
		if now.Sub(f.counted) >= nameInterval {
			f.counted = now
			entry(&t.namesTried, a.host).add(now)
		}
	}
	f.next = now.Add(pause)
}

func (t *throttle) succeeded(a applicant) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := entry(t.table(a), a)
	*f = failures{proven: true, counted: f.counted}
}
