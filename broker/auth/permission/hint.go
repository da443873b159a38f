package permission

import (
	"net/netip"
	"strings"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// This file tells a user who lacks a right which command of an admin would help.

// Need is a right that a user lacks.
type Need struct {
	User  string
	Host  netip.Addr // invalid = unknown
	Right protocol.Right
	On    access.Resource
	Name  string // empty = any resource of the kind

	// OneOfSeveral means that other rights would do as well, so the admin has to choose.
	OneOfSeveral bool
}

const unknownHost = "rules with a host decide, and the client's address is unknown: connect without an HTTP proxy, " +
	"or start the gateway with --proxy-protocol and list it in listen.proxies"

// Hint returns the advice for a user who lacks the right: the command with which an admin can grant it, or find the
// rule that denies it. v is the user's rights; if it is nil, no rule is assumed to be in the way. If the outcome
// depends on the client's address, the command names that address, or the hint explains that the address is unknown.
func (n Need) Hint(v *auth.View) string {
	rule := access.Rule{Name: n.User, Resource: n.On, Pattern: SanitizeHint(n.Name), Rights: access.RightsOf(n.Right)}
	anyName := n.Name == "" && n.On != access.ResourceCluster
	if anyName {
		rule.Match = access.MatchPrefix
	}
	fromAnyHost := v.FromAnyHost()
	hasHostRules := fromAnyHost != v // without such rules, FromAnyHost returns v itself
	dependsOnHost := hasHostRules && n.metBy(fromAnyHost, anyName)
	denial := v.Denial(n.On, n.Name, n.Right)
	if denial != nil { // a denial outranks what the other rules allow
		dependsOnHost = denial.Host != ""
	}
	if dependsOnHost && !n.Host.IsValid() {
		return unknownHost
	}
	// The command names the address. Without that, it would lift the restriction for every address.
	if dependsOnHost {
		rule.Host = n.Host.Unmap().WithZone("").String()
	}
	switch {
	case denial != nil && !anyName:
		return "a rule denies it; an admin can find it with: " + access.RuleCommand("check", &rule)
	case n.OneOfSeveral:
		return "an admin can grant it: " + access.RuleCommandFor("add", "RIGHT", &rule)
	}
	return "an admin can grant it: " + access.RuleCommand("add", &rule)
}

// AuditReason returns the text of a refusal for the audit log. It includes the hint about an unknown address, because
// Kafka's clients get only an error code, and the record's peer can look like an allowed host.
func AuditReason(refusal *protocol.Error) string {
	if strings.HasPrefix(refusal.Hint, unknownHost) {
		return refusal.Detail + "; " + unknownHost
	}
	return refusal.Detail
}

// metBy reports whether a user's rights satisfy the need. With anyName, the right on any resource of that kind is
// enough.
func (n Need) metBy(v *auth.View, anyName bool) bool {
	switch {
	case anyName:
		return v.Some(n.On, n.Right)
	case n.OneOfSeveral:
		return v.Rights(n.On, n.Name) != 0
	}
	return v.Allows(n.On, n.Name, n.Right)
}

// SanitizeHint truncates a client's text and replaces its control characters, so that it fits on one log line.
func SanitizeHint(s string) string {
	return strings.Map(func(r rune) rune {
		if r < 0x20 || r == 0x7F {
			return '?'
		}
		return r
	}, s[:min(len(s), access.MaxPattern)])
}
