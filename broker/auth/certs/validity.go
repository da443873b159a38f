package certs

import (
	"crypto/x509"
	"time"
)

const (
	day = 24 * time.Hour

	// A credential is due in the last tenth of its lifetime, and for at most maxWarning. Tools that renew credentials
	// act before that, however short the lifetime is.
	warningDivisor = 10
	maxWarning     = 30 * day

	// maxShortLifetime is the lifetime up to which a client's credential is taken to be renewed by a program. An open
	// connection keeps such a credential to its end, although the client already has the next one.
	maxShortLifetime = 7 * day
)

// validity is the period in which a credential is accepted.
type validity struct{ from, until time.Time }

func validityOf(c *x509.Certificate) validity { return validity{c.NotBefore, c.NotAfter} }

// warningPeriod returns how long before its expiry a credential should be renewed: a tenth of its lifetime, and at most
// maxWarning.
func (v validity) warningPeriod() time.Duration {
	return min(v.until.Sub(v.from)/warningDivisor, maxWarning)
}

// due reports whether the credential should have been renewed by now.
func (v validity) due(now time.Time) bool { return v.until.Sub(now) < v.warningPeriod() }

func (v validity) valid(now time.Time) bool { return !now.Before(v.from) && !now.After(v.until) }

// shortLived reports whether the credential's lifetime is so short that a program, and not a person, must be renewing
// it.
func (v validity) shortLived() bool { return v.until.Sub(v.from) <= maxShortLifetime }

// describe says when the credential begins or ends, as in "expires at TIME". The caller puts the credential's name
// before it.
func (v validity) describe(now time.Time) string {
	switch {
	case now.Before(v.from):
		return "is not valid before " + v.from.UTC().Format(time.RFC3339)
	case now.After(v.until):
		return "expired at " + v.until.UTC().Format(time.RFC3339)
	}
	return "expires at " + v.until.UTC().Format(time.RFC3339)
}
