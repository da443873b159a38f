package certs

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// maxNamed is how many tokens, and how many remote certificates, the notices name.
const maxNamed = 10

// ExpiryStatus is the state of the credentials at one moment. Its fields are about the certificates of the process itself,
// and name no user.
type ExpiryStatus struct {
	Invalid   []string // they have expired, or are not valid yet
	Outdated  []string // their files cannot be reloaded
	Expiring  []string
	Misnamed  []string // they lack the advertised host
	Deadlines []Deadline

	now    time.Time
	remote []remoteCertificate
	tokens []*token
}

// Deadline is when the certificates of a setting stop working.
type Deadline struct {
	Setting string
	At      time.Time
}

// addOwn checks the certificate chain of one of this process's settings. It records when the chain expires, and a
// warning for each certificate that is invalid or due for renewal.
func (s *ExpiryStatus) addOwn(setting string, chain []*x509.Certificate) {
	s.Deadlines = append(s.Deadlines, Deadline{setting, slices.MinFunc(chain, byExpiry).NotAfter})
	for i, c := range chain {
		v := validityOf(c)
		if v.valid(s.now) && !v.due(s.now) {
			continue
		}
		// The first certificate's name is left out, because in a client certificate it may be a user's name.
		subject := "the certificate of " + setting
		if i > 0 {
			subject = nameOf(c) + ", on which " + setting + " depends,"
		}
		text := subject + " " + v.describe(s.now)
		switch {
		case s.now.Before(v.from):
			s.Invalid = append(s.Invalid, text+"; check the clock")
		case s.now.After(v.until):
			s.Invalid = append(s.Invalid, text+"; new connections fail until it is renewed")
		default:
			s.Expiring = append(s.Expiring, text+"; renew it")
		}
	}
}

// checkName adds a notice if the certificate of a setting is not valid for the host that is advertised to clients. It
// is a notice and not a problem, because clients can be configured to verify another name.
func (s *ExpiryStatus) checkName(setting string, c *x509.Certificate, advertised string) {
	host, _, err := net.SplitHostPort(advertised)
	if err != nil || c.VerifyHostname(host) == nil {
		return
	}
	s.Misnamed = append(s.Misnamed, fmt.Sprintf("the certificate of %s is not valid for the advertised host %s, so clients that verify "+
		"that host cannot connect; add it to the subject alternative names, or advertise one of those", setting, host))
}

// Problems returns what makes the process unhealthy.
func (s ExpiryStatus) Problems() []string { return slices.Concat(s.Invalid, s.Outdated) }

// OwnNotices returns the notices about the certificates of the process itself.
func (s ExpiryStatus) OwnNotices() []string { return slices.Concat(s.Expiring, s.Misnamed) }

// nameOf describes a certificate for a warning, by its subject or else its first URI.
func nameOf(c *x509.Certificate) string {
	name := c.Subject.String()
	if name == "" && len(c.URIs) > 0 {
		name = c.URIs[0].String()
	}
	if c.IsCA {
		return fmt.Sprintf("the certificate authority %.100q", name)
	}
	return fmt.Sprintf("the certificate %.100q", name)
}

// RemoteExpiring counts the certificates of clients and other peers, including their authorities, that are in use and
// should be renewed.
func (s ExpiryStatus) RemoteExpiring() int { return len(s.remote) }

// Stats returns what STATS says about expiry.
func (s ExpiryStatus) Stats() []protocol.Stat {
	return []protocol.Stat{
		{Name: "certificates_invalid", Value: uint64(len(s.Invalid))},
		{Name: "certificates_expiring", Value: uint64(len(s.Expiring))},
		{Name: "remote_certificates_expiring", Value: uint64(len(s.remote))},
		{Name: "tokens_expiring", Value: uint64(len(s.tokens))},
	}
}

// Notices returns the warnings about certificates and tokens that must be renewed soon. The process's own invalid
// certificates are not among them; see Invalid. Without names, tokens and remote certificates are only counted, for
// readers who may not see whose they are.
func (s ExpiryStatus) Notices(names bool) []string {
	limit, where := maxNamed, ""
	if !names {
		limit, where = 0, "; the log has the details"
	}
	list := s.OwnNotices()
	// total adds a summary line if there are more of a kind than were named.
	total := func(count int, noun string, first validity) {
		if count > limit {
			list = append(list, fmt.Sprintf("%s must be renewed; the first %s%s", display.Count(count, noun), first.describe(s.now), where))
		}
	}

	remote := slices.SortedFunc(slices.Values(s.remote), func(a, b remoteCertificate) int {
		return cmp.Or(a.until.Compare(b.until), cmp.Compare(a.name, b.name))
	})
	for _, c := range remote[:min(limit, len(remote))] {
		list = append(list, fmt.Sprintf("%s, on which a connection has depended in the last hour, %s; renew it and reconnect", c.name, c.describe(s.now)))
	}
	if len(remote) > 0 {
		total(len(remote), "remote certificate", remote[0].validity)
	}

	for _, k := range s.tokens[:min(limit, len(s.tokens))] {
		advice := "replace it"
		if k.replaced {
			advice = "a client has used it in the last hour, so deploy the newer one"
		}
		list = append(list, fmt.Sprintf("token %s of user %q %s; %s, and then run millrace user token %s --revoke %s",
			k.id, k.user, k.describe(s.now), advice, display.ShellWord(k.user), k.id))
	}
	if len(s.tokens) > 0 {
		total(len(s.tokens), "token", s.tokens[0].validity)
	}
	return list
}
