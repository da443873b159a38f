package certs

import (
	"encoding/json"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/protocol/access"
)

// Aliases are the names whose rules apply to a login by certificate, besides its user's. They can be a map key.
type Aliases struct {
	// Denials for these names apply, whichever user the certificate maps to.
	Subject string `json:"subject,omitempty"`
	URI     string `json:"uri,omitempty"`

	SubjectAllows bool `json:"subject_allows,omitempty"` // the user is the common name, so the subject's allow rules apply too
	RulesOnly     bool `json:"rules_only,omitempty"`     // the user needs no record while an allow rule names it

	// LocalAdmin is set instead of the others after a login through a node's admin socket. No name implies it, so no
	// user or certificate can claim it.
	LocalAdmin bool `json:"local_admin,omitempty"`
}

// Principal returns the user that a certificate identifies, and the certificate's other names whose access rules also
// apply. The mapping m decides if there is one. Otherwise the user is an existing one that has the certificate's common
// name, URI or subject as its name, or else the certificate's own name. If no such user exists, RulesOnly is set.
func (c Certificate) Principal(t *auth.Table, m *Mapping) (user string, a Aliases) {
	a = Aliases{Subject: c.Subject, URI: c.URI}
	commonName := c.CommonName
	// An authority that lets clients choose a common name must not let them choose a distinguished name or a URI.
	if IsDNOrURI(commonName) {
		commonName = ""
	}
	switch existing := preferredUser(t, commonName, c.URI, c.Subject); {
	case m != nil:
		user = m.userOf(c)
	case existing != nil:
		user = existing.Name
		a.SubjectAllows = user == commonName
	default:
		user = c.Name()
	}
	a.RulesOnly = t.User(user) == nil
	return user, a
}

// preferredUser returns the first of the named users that has the admin role, or else the first that exists, or nil.
// Admins come first so that creating a user cannot lock one out.
func preferredUser(t *auth.Table, names ...string) (first *auth.User) {
	for _, name := range names {
		u := t.User(name)
		if u != nil && u.Roles&access.RoleAdmin != 0 {
			return u
		}
		if first == nil {
			first = u
		}
	}
	return first
}

// Table returns the access table to use for a login by certificate. In it, the user also has the denials for the
// certificate's subject and URI, and the subject's allow rules if SubjectAllows is set. A user without a record gets
// access only if RulesOnly is set and an allow rule names that user. The result must not be used for other users.
func (a Aliases) Table(t *auth.Table, user string) *auth.Table {
	if a == (Aliases{}) {
		return t
	}
	if a.LocalAdmin {
		return adminTable(user)
	}
	t = t.WithRules(t.RulesFor(user, a.Subject, a.URI))
	if t.User(user) == nil {
		allows := func(r access.Rule) bool { return !r.Deny && names(&r, user) }
		if !a.RulesOnly || !slices.ContainsFunc(t.Rules(), allows) {
			return t
		}
	}
	return t.ForPrincipal(user, func(r *access.Rule) bool {
		return a.denies(r) || a.SubjectAllows && names(r, a.Subject)
	})
}

// adminTable returns a table in which user is an admin. It has no user if the name is invalid.
func adminTable(user string) *auth.Table {
	empty := auth.New([auth.SecretSize]byte{})
	t, _, err := empty.PutUser(user, &access.UserPut{What: access.UserNew | access.UserRoles, Roles: access.RoleAdmin}, 0)
	if err != nil {
		return empty
	}
	return t
}

func (a Aliases) denies(r *access.Rule) bool {
	return r.Deny && (names(r, a.Subject) || names(r, a.URI))
}

func names(r *access.Rule, user string) bool {
	return r.Subject == access.SubjectUser && r.Name == user
}

// SkippedDenial returns a rule that denies something to the certificate's subject or URI, but has no effect because the
// user has the admin role. It returns nil if there is none.
func (a Aliases) SkippedDenial(t *auth.Table, user string) *access.Rule {
	if u := t.User(user); u == nil || u.Roles&access.RoleAdmin == 0 {
		return nil
	}
	return findRule(t, func(r *access.Rule) bool { return a.denies(r) && r.Name != user })
}

func findRule(t *auth.Table, matches func(*access.Rule) bool) *access.Rule {
	rules := t.Rules()
	for i := range rules {
		if matches(&rules[i]) {
			return &rules[i]
		}
	}
	return nil
}

// Join returns the user's name and its aliases as one text, for another node. No user name has a line break.
func (a Aliases) Join(user string) string {
	if a == (Aliases{}) {
		return user
	}
	encoded, _ := json.Marshal(a) // strings and booleans cannot fail
	return user + "\n" + string(encoded)
}

// Split reverses Join.
func Split(joined string) (user string, a Aliases, err error) {
	user, encoded, found := strings.Cut(joined, "\n")
	if found {
		err = json.Unmarshal([]byte(encoded), &a)
	}
	return user, a, err
}
