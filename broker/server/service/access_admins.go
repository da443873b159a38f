package service

import (
	"cmp"
	"slices"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// protectAdmins refuses a change of the access table that leaves no usable admin, or by which a caller who only manages
// credentials and ACLs could become one.
func (c *call) protectAdmins(before, after *auth.Table) error {
	if !isAdmin(c.gate.View()) {
		return c.requireSameAdmins(before, after)
	}
	staysAdmin := isAdmin(c.gate.Identity().View(after).From(c.gate.Host()))
	return access.CheckAdminRemains(adminUsableUntil(before), adminUsableUntil(after), c.now(), staysAdmin)
}

func isAdmin(v *auth.View) bool { return v.Allows(access.ResourceCluster, "", protocol.RightAdmin) }

// adminUsableUntil returns when the last password or token of the role admin expires, in ns since 1970.
func adminUsableUntil(t *auth.Table) (until int64) {
	for u := range t.AdminUsers() {
		until = max(until, new(u.Info()).UsableUntil())
	}
	return until
}

// requireSameAdmins checks a change by a caller who may manage users and rules but is not an admin. So that the caller
// cannot become one, it refuses any change to an admin's credentials or to the rules that grant the right admin. It
// also refuses to add or remove a denial that could override such a grant.
func (c *call) requireSameAdmins(before, after *auth.Table) error {
	grants := adminRules(before, false)
	changesUser := before.User(c.key) != after.User(c.key)
	switch {
	case changesUser && mayBeAdmin(after.User(c.key), grants):
		return c.onlyAdmins("the credentials of user " + c.key + ", who is an admin")
	case !slices.Equal(grants, adminRules(after, false)):
		return c.onlyAdmins("a rule that allows the right admin")
	// No rule grants the right admin, and denials do not apply to the admin role.
	case len(grants) == 0:
		return nil
	}
	for _, denial := range changedRules(adminRules(before, true), adminRules(after, true)) {
		for _, grant := range grants {
			if mayApplyTogether(after, &grant, &denial) {
				return c.onlyAdmins("the rule " + denial.String() + ", which may override " + grant.String())
			}
		}
	}
	return nil
}

// changedRules returns the rules that only one of two lists has.
func changedRules(before, after []access.Rule) []access.Rule {
	balance := map[access.Rule]int{}
	for _, r := range before {
		balance[r]--
	}
	for _, r := range after {
		balance[r]++
	}
	return slices.DeleteFunc(slices.Concat(before, after), func(r access.Rule) bool { return balance[r] == 0 })
}

// mayApplyTogether reports whether one login can be the subject of both rules.
func mayApplyTogether(t *auth.Table, a, b *access.Rule) bool {
	if certs.IsDNOrURI(a.Name) || certs.IsDNOrURI(b.Name) {
		return true // the table does not show which other names that certificate has
	}
	for _, r := range []*access.Rule{a, b} {
		if r.Subject == access.SubjectUser {
			u := cmp.Or(t.User(r.Name), &auth.User{Name: r.Name}) // a mapped principal needs no record
			return u.IsSubjectOf(a) && u.IsSubjectOf(b)
		}
	}
	return true // a user can have several roles
}

// onlyAdmins audits and returns the refusal to change something.
func (c *call) onlyAdmins(what string) error {
	detail := "only an admin can change " + what
	c.gate.Audit(guard.AuditDenied, c.opcode.String(), "cluster", detail)
	return &protocol.Error{Code: protocol.Denied, Detail: detail}
}

// mayBeAdmin reports whether a user, who may be nil, has the role admin or is the subject of one of the grants of that
// right. It ignores denials, because an admin may remove them later.
func mayBeAdmin(u *auth.User, grants []access.Rule) bool {
	applies := func(r access.Rule) bool { return u.IsSubjectOf(&r) }
	return u != nil && (u.Roles&access.RoleAdmin != 0 || slices.ContainsFunc(grants, applies))
}

// adminRules returns the rules that allow the right admin, or those that deny it.
func adminRules(t *auth.Table, deny bool) (rules []access.Rule) {
	for _, r := range t.Rules() {
		if r.Resource == access.ResourceCluster && r.Deny == deny && access.RightsOfACL(&r).Has(protocol.RightAdmin) {
			rules = append(rules, r)
		}
	}
	return rules
}
