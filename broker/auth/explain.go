package auth

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// Explain reports whether a user may do something, and why.
func (t *Table) Explain(name string, m *access.RuleCheck) (access.RuleCheckReply, error) {
	host, err := netip.ParseAddr(m.Host)
	if err != nil && m.Host != "" {
		return access.RuleCheckReply{}, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("host %.100q is not one IP address", m.Host)}
	}
	v := t.principalView(name).From(host)
	if v == nil {
		return access.RuleCheckReply{}, unknownUser(name)
	}
	// Write on a certificate lets a gateway log in the user of that name, for which MayCertify has more conditions.
	certifies := m.Resource == access.ResourceCertificate && m.Right == protocol.RightWrite
	switch allowed := v.Allows(m.Resource, m.Name, m.Right); {
	case v.admin:
		return access.RuleCheckReply{Allowed: allowed, Reason: "the admin role has all rights"}, nil
	case !allowed:
		return access.RuleCheckReply{Reason: v.whyNot(m)}, nil
	case certifies && !v.MayCertify(t.principalView(m.Name)):
		return access.RuleCheckReply{Reason: "there is no such user, or it has the admin role and only a pattern covers it"}, nil
	}
	return access.RuleCheckReply{Allowed: true, Reason: v.why(m)}, nil
}

// principalView returns the rights of a name that an operator asks about, or nil if it is unknown. Besides stored
// users, a certificate can log in under its distinguished name or URI alone. Such a name counts as known if a rule
// allows it something.
func (t *Table) principalView(name string) *View {
	if v := t.View(name); v != nil {
		return v
	}
	v := t.viewOf(&User{Name: name})
	isDNOrURI := strings.ContainsAny(name, "=:")
	allowsIt := func(r access.Rule) bool { return r.Subject == access.SubjectUser && !r.Deny }
	if isDNOrURI && slices.ContainsFunc(v.allRules(), allowsIt) {
		return v
	}
	return nil
}

// why returns the explanation for a right that the user has: the first rule that allows it or, without one, Kafka's
// Create on the cluster or the user's roles.
func (v *View) why(m *access.RuleCheck) string {
	if r := v.firstRule(m, false); r != nil {
		return r.String()
	}
	if m.Resource == access.ResourceTopic && m.Right == protocol.RightCreate && v.createsAnyTopic() {
		return "a rule allows kafka:create on the cluster"
	}
	return "the roles " + v.User.Roles.String() + " allow it"
}

// whyNot returns the explanation for a right that the user lacks. It names a rule that denies it, directly or for a
// topic whose dead letters this one holds. Otherwise it says whether the right exists from other hosts, a pattern
// matches only by accident, or nothing allows it.
func (v *View) whyNot(m *access.RuleCheck) string {
	if r := v.firstRule(m, true); r != nil {
		return r.String()
	}
	if r := v.Denial(m.Resource, m.Name, m.Right); r != nil {
		return r.String() + ", whose dead letters the topic holds"
	}
	if elsewhere := v.FromAnyHost(); elsewhere.Allows(m.Resource, m.Name, m.Right) {
		return "it is allowed only from some hosts: " + elsewhere.why(m)
	}
	source, isCopy := v.namedAfter(m.Name)
	if r := v.firstRule(m, false); r != nil && isCopy && m.Resource == access.ResourceTopic {
		return fmt.Sprintf("%s does not cover the copies of %s; allow reading that topic, or name this one in a rule", r, source)
	}
	return "no role or rule allows it"
}

// Denial returns the first rule that denies the user a right, or nil. The caller does not change it.
func (v *View) Denial(on access.Resource, name string, right protocol.Right) *access.Rule {
	if v == nil || v.admin || on >= resources || !v.scopes[on].denied.Has(right) {
		return nil
	}
	r := v.firstRule(&access.RuleCheck{Right: right, Resource: on, Name: name}, true)
	if r == nil && on == access.ResourceTopic && v.inherited(name).Has(right) {
		return v.inheritedRule(name, right)
	}
	return r
}

// firstRule returns the oldest deny or allow rule that covers a right, or nil.
func (v *View) firstRule(m *access.RuleCheck, deny bool) *access.Rule {
	for i := range v.rules {
		r := &v.rules[i]
		if r.Deny != deny || r.Resource != m.Resource || !access.RightsOfACL(r).Has(m.Right) {
			continue
		}
		p := pattern{text: r.Pattern, match: r.Match}
		if r.Match == access.MatchExact && r.Pattern == m.Name || r.Match != access.MatchExact && p.covers(m.Name) {
			return r
		}
	}
	return nil
}
