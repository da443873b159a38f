package certs

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"os"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/textfile"
)

// ExpirySource is a setting that names certificates.
type ExpirySource struct {
	Setting    string // the configuration key or flag
	Advertised string // the HOST:PORT to which clients are sent, and which they verify; empty if there is none

	// Outdated reports whether the setting's files cannot be loaded, so that their previous content is in use. It may be
	// nil.
	Outdated func() bool

	// read returns the certificates that must all be valid, or nil if they cannot be read now.
	read func(now time.Time) []*x509.Certificate
}

// Served is the chain that a listener presents, which is not that of its file if a reload has failed. authorities names
// the file with which the other side verifies it, or is empty if that is unknown.
func Served(setting string, listener *tls.Config, authorities string) ExpirySource {
	return ExpirySource{Setting: setting, read: func(now time.Time) []*x509.Certificate {
		current, err := listener.GetConfigForClient(nil)
		if err != nil {
			return nil
		}
		return neededChain(parse(current.Certificates[0].Certificate), readFile(authorities), now)
	}}
}

// Reloaded is a source of files that have no expiry of their own.
func Reloaded(setting string, outdated func() bool) ExpirySource {
	return ExpirySource{Setting: setting, Outdated: outdated, read: func(time.Time) []*x509.Certificate { return nil }}
}

// ChainFile is a file with a certificate and its intermediates.
func ChainFile(setting, file string) ExpirySource {
	return ExpirySource{Setting: setting, read: func(now time.Time) []*x509.Certificate { return neededChain(readFile(file), nil, now) }}
}

// Bundle is a file of authorities. Only the one that lasts longest counts, because the others may have been replaced.
// Tracker.UseChains covers those on which connections still depend.
func Bundle(setting, file string) ExpirySource {
	return ExpirySource{Setting: setting, read: func(now time.Time) []*x509.Certificate {
		authorities := readFile(file)
		if len(authorities) == 0 {
			return nil
		}
		return []*x509.Certificate{longestLasting(authorities, now)}
	}}
}

// neededChain returns the first of the presented certificates and the authorities on which it depends, which are the
// certificates whose expiry matters. trusted is what the other side verifies with, or empty if that is unknown. In that
// case, an authority that expires soon is left out if the host's own roots give a chain without it.
func neededChain(presented, trusted []*x509.Certificate, now time.Time) []*x509.Certificate {
	if len(presented) == 0 {
		return nil
	}
	chain := followIssuers(presented, trusted, now)
	authorityIsDue := slices.ContainsFunc(chain[1:], func(c *x509.Certificate) bool { return validityOf(c).due(now) })
	if len(trusted) > 0 || !authorityIsDue {
		return chain
	}
	// Public authorities append cross-signed roots for old clients. Others have a shorter path, to a root of the host.
	o := x509.VerifyOptions{Intermediates: x509.NewCertPool(), CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}
	for _, c := range presented[1:] {
		o.Intermediates.AddCert(c)
	}
	if chains, err := presented[0].Verify(o); err == nil {
		return bestChain(chains)
	}
	return chain
}

// followIssuers builds a chain as far as its issuers are known. Unlike Verify, it also follows expired ones.
func followIssuers(presented, trusted []*x509.Certificate, now time.Time) []*x509.Certificate {
	chain := []*x509.Certificate{presented[0]}
	for {
		last := chain[len(chain)-1]
		if slices.ContainsFunc(trusted, last.Equal) || isRoot(last) {
			return chain
		}
		// Collect the possible issuers of the last certificate, first the trusted ones and then the presented ones.
		var issuers []*x509.Certificate
		for _, c := range trusted {
			if hasIssued(c, last) {
				issuers = append(issuers, c)
			}
		}
		hasTrustedIssuer := len(issuers) > 0
		for _, c := range presented {
			untrustedCopy := hasTrustedIssuer && isRoot(c) // sending a renewed root does not make it trusted
			if !untrustedCopy && !slices.Contains(chain, c) && hasIssued(c, last) {
				issuers = append(issuers, c)
			}
		}
		if len(issuers) == 0 {
			return chain
		}
		chain = append(chain, longestLasting(issuers, now))
	}
}

func hasIssued(authority, c *x509.Certificate) bool {
	return bytes.Equal(authority.RawSubject, c.RawIssuer) && c.CheckSignatureFrom(authority) == nil
}

func isRoot(c *x509.Certificate) bool { return hasIssued(c, c) }

// longestLasting returns the certificate that expires last among those that are valid now, or among all if none is
// valid.
func longestLasting(list []*x509.Certificate, now time.Time) *x509.Certificate {
	valid := slices.DeleteFunc(slices.Clone(list), func(c *x509.Certificate) bool { return !validityOf(c).valid(now) })
	if len(valid) > 0 {
		list = valid
	}
	return slices.MaxFunc(list, byExpiry)
}

// bestChain returns the one of a certificate's verified chains whose authorities last longest.
func bestChain(chains [][]*x509.Certificate) []*x509.Certificate {
	weakest := func(chain []*x509.Certificate) *x509.Certificate {
		if len(chain) == 1 { // it is trusted itself
			return chain[0]
		}
		return slices.MinFunc(chain[1:], byExpiry)
	}
	return slices.MaxFunc(chains, func(a, b []*x509.Certificate) int { return byExpiry(weakest(a), weakest(b)) })
}

func byExpiry(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

// readFile returns the readable certificates of a file. Its errors are reported where the file is used.
func readFile(file string) []*x509.Certificate {
	if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() { // reading a pipe would block
		return nil
	}
	text, err := textfile.ReadPEM(file)
	if err != nil {
		return nil
	}
	var encoded [][]byte
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			encoded = append(encoded, block.Bytes)
		}
	}
	return parse(encoded)
}

// parse decodes certificates, and skips those that are malformed.
func parse(encoded [][]byte) (list []*x509.Certificate) {
	for _, der := range encoded {
		if c, err := x509.ParseCertificate(der); err == nil {
			list = append(list, c)
		}
	}
	return list
}
