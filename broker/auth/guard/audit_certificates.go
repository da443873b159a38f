package guard

import (
	"sync"
	"time"
)

const (
	certificatePeriod = 24 * time.Hour
	maxCertificates   = 10_000 // that are recorded in a period without the rate limit
)

// recordedCertificates has the fingerprints that the audit log has shown in this period.
type recordedCertificates struct {
	mu    sync.Mutex
	since int64 // ns
	seen  map[string]bool
}

// add notes that the audit log shows a certificate. isNew is false if it already did in this period, and fits is false
// if the set is full, so that the fingerprint could not be noted. The set is emptied after each certificatePeriod, so
// that every certificate in use is shown again.
func (r *recordedCertificates) add(fingerprint string, now int64) (isNew, fits bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.seen == nil || time.Duration(now-r.since) >= certificatePeriod {
		r.since, r.seen = now, map[string]bool{}
	}
	isNew, fits = !r.seen[fingerprint], len(r.seen) < maxCertificates
	if fits {
		r.seen[fingerprint] = true
	}
	return isNew, fits
}

// AuditCertificate records a refused client certificate, or an accepted one if refusal is nil. An accepted one is
// recorded once a day and despite the rate limit, because its fingerprint is needed to revoke it. Each name has its own
// record, so that a mere claim of a fingerprint does not take the place of its holder's.
func (g *Guard) AuditCertificate(name, fingerprint, peer string, refusal error) {
	e := Event{Kind: AuditAuth, Peer: peer, What: "client certificate " + name, On: fingerprint}
	if refusal != nil {
		e.Kind, e.Why = AuditAuthFailed, refusal.Error()
		g.Audit(e)
		return
	}
	switch isNew, fits := g.certificates.add(fingerprint+" "+name, g.now()); {
	case isNew && fits:
		g.write(&e, 0)
	case isNew:
		// The set of recorded certificates is full, so this one would be new every time, and is subject to the rate
		// limit.
		g.Audit(e)
	}
}
