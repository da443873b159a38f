package auth

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
)

// Revoked names the logins that WithoutRevoked has taken away.
type Revoked struct {
	Users        []string // that were removed
	Passwords    []string // the users whose password was changed or removed
	Tokens       []string // IDs
	Certificates []string // the names in the rules that revoke them
}

// WithoutRevoked returns t without the users, passwords, tokens and certificates that were revoked between t and the
// table later. It takes no login from later, not even a new password, because a restore may be meant to undo the changes
// of an intruder.
//
// Errors: Quota beyond access.MaxRules.
func (t *Table) WithoutRevoked(later *Table) (next *Table, revoked Revoked, err error) {
	next = t
	for _, u := range t.Users() {
		now := later.User(u.Name)
		if now == nil {
			revoked.Users = append(revoked.Users, u.Name)
			if next, err = next.DeleteUser(u.Name); err != nil {
				return nil, Revoked{}, err
			}
			continue
		}
		kept := *u
		if kept.removeKeysUnlike(now) {
			revoked.Passwords = append(revoked.Passwords, u.Name)
		}
		kept.Tokens = nil
		for _, k := range u.Tokens {
			if slices.Contains(now.Tokens, k) {
				kept.Tokens = append(kept.Tokens, k)
			} else {
				revoked.Tokens = append(revoked.Tokens, k.ID)
			}
		}
		next = next.withUser(u.Name, &kept)
	}
	revocations := later.revocationsSince(t)
	for _, r := range revocations {
		revoked.Certificates = append(revoked.Certificates, r.Pattern)
	}
	rules, err := access.ApplyEdits(next.rules, access.Add, revocations)
	if err != nil {
		return nil, Revoked{}, err
	}
	return next.WithRules(rules), revoked, nil
}

// removeKeysUnlike removes those password keys of u that other does not have, and reports whether there were any. u must
// not be in a table yet.
func (u *User) removeKeysUnlike(other *User) (removed bool) {
	if u.Verifier != nil && u.Keys(scram.Mechanism) != other.Keys(scram.Mechanism) {
		u.Verifier, removed = nil, true
	}
	if u.sha512.Salt != "" && u.sha512 != other.sha512 {
		u.sha512, removed = scram.Keys{}, true
	}
	return removed
}

// revocationsSince returns the rules of t that revoke certificates, and that an earlier table lacks.
func (t *Table) revocationsSince(earlier *Table) (added []access.Rule) {
	had := make(map[access.Rule]bool)
	for _, i := range earlier.index().certificates {
		had[earlier.rules[i]] = true
	}
	for _, i := range t.index().certificates {
		if r := t.rules[i]; access.IsRevocation(&r) && !had[r] {
			added = append(added, r)
		}
	}
	return added
}
