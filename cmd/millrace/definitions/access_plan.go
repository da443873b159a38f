package definitions

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/protocol/access"
)

// phase orders changes of rights. After an interruption, nothing is then allowed that both the old and the new rights
// refuse, and nothing is refused that both allow.
type phase int

const (
	addDenies phase = iota
	addAllows
	setRoles
	removeAllows
	removeDenies
	phases
)

// rightsPlan has the steps of each phase.
type rightsPlan [phases][]step

func (r *rightsPlan) count() (n int) {
	for _, steps := range r {
		n += len(steps)
	}
	return n
}

// planUsers adds the steps that create users and set their quotas. It returns those that change rights, which run later.
// That includes the roles of a new user, which must not apply before its deny rules do.
func (p *plan) planUsers(ctx context.Context) ([]step, error) {
	if len(p.set.subjects) == 0 {
		return nil, nil
	}
	state, err := readAccess(ctx, p.client)
	if err != nil {
		return nil, fmt.Errorf("%s: cannot read users and rights (--no-users skips them): %w", p.set.subjects[0].at, err)
	}
	var rights rightsPlan
	for _, d := range p.set.subjects {
		stepsBefore := len(p.steps) + rights.count()
		p.planRules(d, state, &rights)
		if d.who.Subject != access.SubjectUser {
			continue
		}
		have := state.users[d.who.Name]
		p.planUser(d, have, &rights)
		if isChanged := len(p.steps)+rights.count() > stepsBefore; isChanged && have != nil && p.caller.is(have) {
			p.conflict(d.section, "", errors.New("apply does not change the user who runs it, who could lose access midway; run it as another admin"))
		}
	}
	p.noteUndeclaredAccess(state)
	return slices.Concat(rights[:]...), nil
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

// planUser plans the quotas and roles of a user. have is nil for a new one.
func (p *plan) planUser(d *subject, have *access.UserInfo, rights *rightsPlan) {
	a := update
	if have == nil {
		a, have = create, &access.UserInfo{}
		p.note(d.section, "a new user has no password; it needs millrace user passwd, millrace user token or a certificate")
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
	put := func(u access.UserChange) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := p.client.PutUser(ctx, d.who.Name, u)
			return err
		}
	}
	next := access.Quotas{Bytes: quotas[keyBytes], Messages: quotas[keyMessages], Connections: uint32(quotas[keyConnections]), Topics: uint32(quotas[keyTopics])}
	p.addStep(d.section, a, changes, put(access.UserChange{New: a == create, Quotas: &next}))
	if d.roles != have.Roles {
		c := change{keyRoles, have.Roles.String(), d.roles.String(), have.Roles&^d.roles != 0}
		rights[setRoles] = append(rights[setRoles], step{d.section, update, []change{c}, put(access.UserChange{Roles: &d.roles})})
	}
}

// planRules makes the native rules of a subject those of its section, except that it removes no revocation.
func (p *plan) planRules(d *subject, state *accessState, rights *rightsPlan) {
	isNewUser := d.who.Subject == access.SubjectUser && state.users[d.who.Name] == nil
	var native []access.Rule
	for _, r := range state.rules[d.who] {
		if access.IsACL(r.Rights) {
			e := ruleEntry(&r)
			p.note(d.section, "the Kafka ACL %s = %s stays", e.key, e.value)
		} else {
			native = append(native, r)
		}
	}
	for _, r := range missingRights(d.rules, native) {
		e, when := ruleEntry(&r), addAllows
		if r.Deny {
			when = addDenies
		}
		// A new deny rule takes rights away, unless it is for a user who is new too.
		c := change{setting: e.key, after: e.value, needsYes: r.Deny && !isNewUser}
		add := func(ctx context.Context) error { return p.client.AddRules(ctx, r) }
		rights[when] = append(rights[when], step{d.section, update, []change{c}, add})
	}
	for _, r := range missingRights(native, d.rules) {
		e, when := ruleEntry(&r), removeAllows
		// A stolen certificate is revoked by hand, and the next deployment must not let it in again.
		if access.IsRevocation(&r) {
			p.note(d.section, "the revocation %s = %s is not in the file, and stays; millrace acl rm removes it", e.key, e.value)
			continue
		}
		if r.Deny {
			when = removeDenies
			p.note(d.section, "removing %s = %s restores the access that it denies", e.key, e.value)
		}
		c := change{setting: e.key, before: e.value, needsYes: true}
		remove := func(ctx context.Context) error { return p.client.RemoveRights(ctx, r) }
		rights[when] = append(rights[when], step{d.section, update, []change{c}, remove})
	}
}

// missingRights returns the rules, reduced to the rights that others lack.
func missingRights(rules, others []access.Rule) (missing []access.Rule) {
	have := map[access.Rule]access.Rights{}
	for _, r := range others {
		have[access.RuleKey(r)] |= r.Rights
	}
	for _, r := range rules {
		if r.Rights &^= have[access.RuleKey(r)]; r.Rights != 0 {
			missing = append(missing, r)
		}
	}
	return missing
}
