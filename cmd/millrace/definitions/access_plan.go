package definitions

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

var errOwnUser = errors.New("apply does not change the user who runs it, who could lose access midway; " +
	"run it as another admin")

// planAccess adds the steps that change users and rules.
func (p *plan) planAccess(ctx context.Context) (err error) {
	if len(p.set.subjects) == 0 {
		return nil
	}
	if p.access, err = readAccess(ctx, p.client); err != nil {
		return fmt.Errorf("%s: cannot read users and rights (--no-users skips them): %w", p.set.subjects[0].at, err)
	}
	order := newRightsOrder(p.set, p.access)
	caller := p.access.nameOf(p.caller)
	var users [phases][]step
	var rules [phases][]ruleEdit
	for _, d := range p.set.subjects {
		edits := p.ruleEdits(d)
		for _, e := range edits {
			when := order.phaseOf(e)
			rules[when] = append(rules[when], e)
		}
		mayLoseAccess := slices.ContainsFunc(edits, func(e ruleEdit) bool { return !e.addsAllow() })
		if d.kind == kindUser {
			s, when := p.userStep(d)
			users[when] = append(users[when], s)
			mayLoseAccess = mayLoseAccess || len(s.changes) > 0
		}
		if mayLoseAccess && d.who.Subject == access.SubjectUser && d.who.Name == caller {
			p.conflict(d.section, "", errOwnUser)
		}
	}
	for when := range phases {
		for _, s := range users[when] {
			p.addStep(s)
		}
		p.addRuleSteps(rules[when])
	}
	p.noteUndeclaredAccess(p.access)
	return nil
}

// noteUndeclaredAccess notes the users that have no section, and the rules of roles and of everyone that have none.
// Revocations and Kafka's ACLs are managed outside the file.
func (p *plan) noteUndeclaredAccess(state *accessState) {
	for _, name := range slices.Sorted(maps.Keys(state.users)) {
		if !p.set.declares(kindUser, name) {
			p.noteExtra(fmt.Sprintf("%s (roles: %s)", title(kindUser, name), state.users[name].Roles))
		}
	}
	var extras []string
	for who, rules := range state.rules {
		section := kindEveryone
		if who.Subject == access.SubjectRole {
			section = title(kindRole, who.Name)
		}
		if who.Subject == access.SubjectUser || p.set.declares(section) {
			continue
		}
		for _, r := range rules {
			if !access.IsACL(r.Rights) && !access.IsRevocation(&r) {
				e := ruleEntry(&r)
				extras = append(extras, fmt.Sprintf("%s: %s = %s", section, e.key, e.value))
			}
		}
	}
	slices.Sort(extras)
	for _, extra := range extras {
		p.noteExtra(extra)
	}
}

// userStep returns the step that gives a user its quotas and roles, and its phase.
func (p *plan) userStep(d *subject) (step, phase) {
	have := p.access.users[d.who.Name]
	a, when := update, setRoles
	switch {
	case have == nil:
		a, when, have = create, createUsers, &access.UserInfo{}
		p.note(d.section, "a new user has no password; it needs millrace user passwd, millrace user token or a certificate")
	case d.roles&access.RoleAdmin != 0:
		when = promoteAdmins
	}
	quotas := quotasByKey(have.Quotas)
	var changes []change
	for _, key := range quotaKeys() {
		value, isNamed := d.quotas[key]
		switch old := quotas[key]; {
		case isNamed && value != old:
			quotas[key] = value
			changes = append(changes, change{setting: key, before: quotaText(key, old), after: quotaText(key, value)})
		case !isNamed && old != 0:
			p.noteKept(d.section, key, quotaText(key, old))
		}
	}
	put := access.UserPut{What: access.UserRoles | access.UserQuotas, Roles: d.roles, Quotas: access.Quotas{
		Bytes: quotas[keyBytes], Messages: quotas[keyMessages],
		Connections: uint32(quotas[keyConnections]), Topics: uint32(quotas[keyTopics]),
	}}
	if a == create {
		put.What |= access.UserNew
	}
	if d.roles != have.Roles {
		changes = append(changes, change{setting: keyRoles, before: have.Roles.String(), after: d.roles.String(),
			needsYes: have.Roles&^d.roles != 0})
	}
	return step{section: d.section, action: a, changes: changes,
		needs: []request{requestOf(protocol.OpUserPut, 0, d.who.Name, &put)},
		edit: func(t *auth.Table) (*auth.Table, error) {
			next, _, err := t.PutUser(d.who.Name, &put, 0)
			return next, err
		},
		run: func(ctx context.Context) error {
			return raw.Of(p.client).Ask(ctx, protocol.OpUserPut, d.who.Name, &put, new(access.UserInfo))
		}}, when
}

// ruleEdit adds or removes the rights of one rule.
type ruleEdit struct {
	action access.Action
	rule   access.Rule
	row    change
}

func (e ruleEdit) addsAllow() bool { return e.action == access.Add && isAllow(e.rule) }

// ruleEdits makes the rules of a subject those of its section, except that it removes no revocation and no Kafka ACL.
func (p *plan) ruleEdits(d *subject) (edits []ruleEdit) {
	have := p.access.rules[d.who]
	isNewUser := d.kind == kindUser && p.access.users[d.who.Name] == nil
	for _, r := range missingRights(d.rules, have) {
		e := ruleEntry(&r)
		// A new deny rule takes rights away, unless it is for a user who is new too.
		row := change{of: d.section, setting: e.key, after: e.value, needsYes: r.Deny && !isNewUser}
		edits = append(edits, ruleEdit{access.Add, r, row})
	}
	for _, r := range missingRights(have, d.rules) {
		e := ruleEntry(&r)
		// Kafka's tools manage ACLs beside the file.
		if access.IsACL(r.Rights) {
			p.note(d.section, "the Kafka ACL %s = %s stays", e.key, e.value)
			continue
		}
		// A stolen certificate is revoked by hand, and the next deployment must not let it in again.
		if access.IsRevocation(&r) {
			p.note(d.section, "the revocation %s = %s is not in the file, and stays; millrace acl rm removes it", e.key, e.value)
			continue
		}
		if r.Deny {
			p.note(d.section, "removing %s = %s restores the access that it denies", e.key, e.value)
		}
		row := change{of: d.section, setting: e.key, before: e.value, needsYes: true}
		edits = append(edits, ruleEdit{access.Remove, r, row})
	}
	return edits
}

// addRuleSteps adds edits that have the same action, in as few requests as they fit in.
func (p *plan) addRuleSteps(edits []ruleEdit) {
	rules := make([]access.Rule, len(edits))
	for i, e := range edits {
		rules[i] = e.rule
	}
	for len(edits) > 0 {
		n := len(access.Batch(rules))
		p.addStep(p.ruleStep(edits[:n], rules[:n]))
		edits, rules = edits[n:], rules[n:]
	}
}

// ruleStep returns the step for edits that fit in one request, and have these rules.
func (p *plan) ruleStep(edits []ruleEdit, rules []access.Rule) step {
	m := &access.RuleChange{Action: edits[0].action, Items: access.Batch(rules)}
	s := step{section: edits[0].row.of, action: update,
		needs: []request{requestOf(protocol.OpRuleChange, 0, "", nil)},
		edit: func(t *auth.Table) (*auth.Table, error) {
			next, err := access.ApplyEdits(t.Rules(), m.Action, rules)
			return t.WithRules(next), err
		},
		run: func(ctx context.Context) error { return raw.Of(p.client).Ask(ctx, protocol.OpRuleChange, "", m, nil) }}
	for _, e := range edits {
		s.changes = append(s.changes, e.row)
		if access.IsRevocation(&e.rule) { // only the broker knows whether it hits the caller's certificate
			one := access.RuleChange{Action: e.action, Items: access.Batch([]access.Rule{e.rule})}
			s.needs = append(s.needs, requestOf(protocol.OpRuleChange, 0, "", &one))
		}
	}
	return s
}

// missingRights returns the rules, reduced to the rights that others lack.
func missingRights(rules, others []access.Rule) (missing []access.Rule) {
	have := map[access.Rule]access.Rights{}
	for _, r := range others {
		have[ruleID(r)] |= r.Rights &^ access.KafkaACL
	}
	for _, r := range rules {
		if r.Rights &^= have[ruleID(r)]; r.Rights&^access.KafkaACL != 0 {
			missing = append(missing, r)
		}
	}
	return missing
}
