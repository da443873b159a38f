package certs

import (
	"crypto/x509"
	"slices"
	"sync"
	"time"
)

// A verified chain ends at any trusted certificate. If an intermediate and its root are both trusted, the root is in a
// chain only if the client has sent the intermediate. Revocation must not depend on that, so chains are completed from
// the trusted certificates.

// issuerCache remembers which trusted certificates have signed others. It is safe for concurrent use.
type issuerCache struct {
	mu      sync.Mutex
	trusted *x509.CertPool
	issuers map[string][]*x509.Certificate // by fingerprint; only of trusted certificates, which bounds it
}

// complete returns a client's certificate, followed by the authorities in its verified chains and all trusted ones
// above those.
func (c *issuerCache) complete(chains [][]*x509.Certificate, trusted *x509.CertPool) []*x509.Certificate {
	var above []*x509.Certificate
	add := func(authority *x509.Certificate) {
		if !slices.ContainsFunc(above, authority.Equal) {
			above = append(above, authority)
		}
	}
	for _, chain := range chains {
		add(chain[len(chain)-1])
	}
	for i := 0; i < len(above); i++ { // the list grows meanwhile
		for _, issuer := range c.issuersOf(above[i], trusted) {
			add(issuer)
		}
	}
	return append(slices.Concat(chains...), above...)
}

// issuersOf is findIssuers with the cache, which is emptied when the trusted certificates change.
func (c *issuerCache) issuersOf(signed *x509.Certificate, trusted *x509.CertPool) []*x509.Certificate {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.issuers == nil || c.trusted != trusted {
		c.trusted, c.issuers = trusted, map[string][]*x509.Certificate{}
	}
	key := Fingerprint(signed)
	issuers, known := c.issuers[key]
	if !known {
		issuers = findIssuers(signed, trusted)
		c.issuers[key] = issuers
	}
	return issuers
}

// findIssuers returns the trusted certificates that have signed a trusted one. A pool cannot be listed, so it lets
// Verify search it.
func findIssuers(signed *x509.Certificate, trusted *x509.CertPool) (issuers []*x509.Certificate) {
	// Verify stops at once if the pool has a certificate with the same Raw.
	untrusted := *signed
	untrusted.Raw = signed.RawTBSCertificate
	// The other times find an issuer that has expired, or that is renewed and not valid yet.
	for _, at := range []time.Time{signed.NotBefore, time.Now(), signed.NotAfter} {
		o := x509.VerifyOptions{Roots: trusted, CurrentTime: at, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}
		chains, _ := untrusted.Verify(o) // an error means that there is none
		for _, chain := range chains {
			issuers = append(issuers, chain[1:]...)
		}
	}
	return issuers
}
