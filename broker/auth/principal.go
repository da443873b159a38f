package auth

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol/access"
)

// CertificateRevocation returns the rule that revokes a certificate, or nil. It also applies to admins. A pattern never
// matches a fingerprint.
func (t *Table) CertificateRevocation(names, fingerprints []string) *access.Rule {
	for _, i := range t.index().certificates {
		r := &t.rules[i]
		if !access.IsRevocation(r) {
			continue
		}
		revokes := false
		if r.Match == access.MatchExact {
			revokes = slices.Contains(names, r.Pattern) || slices.Contains(fingerprints, r.Pattern)
		} else {
			p := pattern{text: r.Pattern, match: r.Match}
			revokes = slices.ContainsFunc(names, p.covers)
		}
		if revokes {
			return r
		}
	}
	return nil
}

// ForPrincipal returns a table from which only the view of one user may be taken. The user exists in it, and has the
// rules for other users that adopt selects besides its own.
func (t *Table) ForPrincipal(user string, adopt func(*access.Rule) bool) *Table {
	next := t.copied()
	if t.User(user) == nil {
		next.setUser(user, &User{Name: user})
	}
	next.rules = nil
	for i := range t.rules {
		r := t.rules[i]
		if adopt(&t.rules[i]) {
			r.Name = user
		}
		if r.Subject != access.SubjectUser || r.Name == user {
			next.rules = append(next.rules, r)
		}
	}
	return next
}
