package definitions

import (
	"slices"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/protocol/access"
)

// phase orders changes of rights, so that no state in between allows what both the old and the new rights refuse.
//
// Old and new deny rules are all in force while anything else changes. An allow rule is safe with the roles that its
// file gives, so it suffices to remove the old ones before roles change, and to add the new ones afterwards. But that
// interrupts a client whose rule is only replaced by another. So an allow rule comes early, or goes late, whenever the
// other roles of its users cannot get more from it.
type phase int

const (
	addDenies phase = iota
	addAllowsEarly
	removeAllowsEarly
	promoteAdmins // before others lose that role, because one admin must remain
	setRoles
	addAllowsLate
	removeAllowsLate
	createUsers // they never have the old rules
	addAllowsOfNewUsers
	removeDenies
	phases
)

// move is a user's change of roles.
type move struct{ from, to access.Roles }

// rightsOrder decides the phase of each change of a rule.
type rightsOrder struct {
	moves    map[string]move // by user
	distinct []move
	newUsers map[string]bool
	denying  access.Roles // those that have a deny rule, before or afterwards
	crowded  bool         // the old and the new rules together may exceed the limit
}

func newRightsOrder(set *Set, state *accessState) *rightsOrder {
	o := &rightsOrder{moves: map[string]move{}, newUsers: map[string]bool{}}
	all := slices.Clone(state.list)
	for _, d := range set.subjects {
		all = append(all, missingRights(d.rules, state.rules[d.who])...)
		switch have := state.users[d.who.Name]; {
		case d.kind != kindUser:
		case have == nil:
			o.newUsers[d.who.Name] = true
		case have.Roles != d.roles:
			m := move{have.Roles, d.roles}
			o.moves[have.Name] = m
			if !slices.Contains(o.distinct, m) {
				o.distinct = append(o.distinct, m)
			}
		}
	}
	for _, r := range all {
		if r.Deny && r.Subject == access.SubjectRole {
			role, _ := access.ParseRoles(r.Name) // the rule has been checked
			o.denying |= role
		}
	}
	o.crowded = len(all) > access.MaxRules
	return o
}

func (o *rightsOrder) phaseOf(e ruleEdit) phase {
	r, adds := &e.rule, e.action == access.Add
	moves := o.movesOf(r)
	leaksBefore := func(m move) bool { return o.leaks(r, m.from, m.to) }
	leaksAfter := func(m move) bool { return o.leaks(r, m.to, m.from) }
	switch {
	case r.Deny && adds:
		return addDenies
	case r.Deny:
		return removeDenies
	case adds && r.Subject == access.SubjectUser && o.newUsers[r.Name]:
		return addAllowsOfNewUsers
	case adds && (o.crowded || slices.ContainsFunc(moves, leaksBefore)):
		return addAllowsLate
	case adds:
		return addAllowsEarly
	case o.crowded || slices.ContainsFunc(moves, leaksAfter):
		return removeAllowsEarly
	}
	return removeAllowsLate
}

// movesOf returns the changes of roles that matter for a rule.
func (o *rightsOrder) movesOf(r *access.Rule) []move {
	if r.Subject != access.SubjectUser {
		return o.distinct
	}
	if m, moves := o.moves[r.Name]; moves {
		return []move{m}
	}
	return nil
}

// leaks reports whether an allow rule can give a user with the roles held more than it gives with the roles meant,
// which are those of the file that has the rule.
func (o *rightsOrder) leaks(r *access.Rule, held, meant access.Roles) bool {
	concerns := func(roles access.Roles) bool { return (&auth.User{Name: r.Name, Roles: roles}).IsSubjectOf(r) }
	escapesDenials := meant&^held&o.denying != 0
	return concerns(held) && (!concerns(meant) || escapesDenials)
}
