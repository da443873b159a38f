package definitions

import (
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/protocol/access"
)

// phase orders changes of rights, so that no state in between allows what both the old and the new rights refuse.
//
// Old and new deny rules are all in force while anything else changes. An allow rule is safe with the roles that its
// file gives, so it suffices to remove the old ones before roles change, and to add the new ones afterwards. But that
// interrupts a client whose rule is only replaced by another. So an allow rule comes early, or goes late, whenever the
// other roles of its users cannot get more from it.
//
// A principal without a user can log in only while an allow rule names it, and then also has the rules of everyone.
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
	denying  access.Roles // those that have a deny rule, before or afterwards
	crowded  bool         // the old and the new rules together may exceed the limit

	arriving map[string]bool // new users, and principals that cannot log in yet
	leaving  map[string]bool // principals that lose their last allow rule
	replaced map[string]bool // principals that can log in, and will do so as a new user, with its denials
}

func newRightsOrder(set *Set, state *accessState) *rightsOrder {
	o := &rightsOrder{moves: map[string]move{}, arriving: map[string]bool{}, leaving: map[string]bool{},
		replaced: replacedPrincipals(set, state)}
	all := slices.Clone(state.list)
	for _, d := range set.subjects {
		all = append(all, missingRights(d.rules, state.rules[d.who])...)
		switch have := state.users[d.who.Name]; {
		case d.who.Subject != access.SubjectUser:
		case have == nil:
			o.addWithoutUser(d, state.rules[d.who])
		case d.kind == kindUser && have.Roles != d.roles:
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

func isAllow(r access.Rule) bool { return !r.Deny }

// addWithoutUser records whether a name that has no user yet gains or loses its login.
func (o *rightsOrder) addWithoutUser(d *subject, stored []access.Rule) {
	isLastingAllow := func(r access.Rule) bool { return isAllow(r) && access.IsACL(r.Rights) }
	switch {
	case d.kind == kindUser || !slices.ContainsFunc(stored, isAllow):
		o.arriving[d.who.Name] = true
	case !slices.ContainsFunc(d.rules, isAllow) && !slices.ContainsFunc(stored, isLastingAllow):
		o.leaving[d.who.Name] = true
	}
}

// replacedPrincipals returns the principals that can log in, and whose name or common name a new user gets.
func replacedPrincipals(set *Set, state *accessState) map[string]bool {
	isNewUser := func(name string) bool { return state.users[name] == nil && set.declares(kindUser, name) }
	namesNewUser := func(attribute string) bool { return isNewUser(strings.TrimPrefix(attribute, "CN=")) }
	replaced := map[string]bool{}
	for who, rules := range state.rules {
		logsIn := who.Subject == access.SubjectUser && slices.ContainsFunc(rules, isAllow)
		if logsIn && (isNewUser(who.Name) || slices.ContainsFunc(strings.Split(who.Name, ","), namesNewUser)) {
			replaced[who.Name] = true
		}
	}
	return replaced
}

func (o *rightsOrder) phaseOf(e ruleEdit) phase {
	r, adds := &e.rule, e.action == access.Add
	moves := o.movesOf(r)
	leaksBefore := func(m move) bool { return o.leaks(r, m.from, m.to) }
	leaksAfter := func(m move) bool { return o.leaks(r, m.to, m.from) }
	ofName, ofEveryone := r.Subject == access.SubjectUser, r.Subject == access.SubjectEveryone
	waitsForUsers := ofName && (o.arriving[r.Name] || o.replaced[r.Name]) || ofEveryone && len(o.replaced) > 0
	waitsForLeavers := ofEveryone && len(o.leaving) > 0
	endsLogin := ofName && o.leaving[r.Name]
	switch {
	case r.Deny && adds:
		return addDenies
	case r.Deny:
		return removeDenies
	case adds && waitsForUsers:
		return addAllowsOfNewUsers
	case adds && (o.crowded || waitsForLeavers || slices.ContainsFunc(moves, leaksBefore)):
		return addAllowsLate
	case adds:
		return addAllowsEarly
	case o.crowded || endsLogin || slices.ContainsFunc(moves, leaksAfter):
		return removeAllowsEarly
	}
	return removeAllowsLate
}

// movesOf returns the changes of roles that matter for a rule.
func (o *rightsOrder) movesOf(r *access.Rule) []move {
	// The rules for a certificate's name also apply to the user as whom it logs in.
	if r.Subject != access.SubjectUser || certs.IsDNOrURI(r.Name) {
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
