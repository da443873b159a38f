package auth

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// MayCertify reports whether the user, a gateway, may log in a client as another user because of its certificate. A
// pattern does not cover the admin role. The client's rights are those of Certified.
func (v *View) MayCertify(client *View) bool {
	if client == nil || !v.Allows(access.ResourceCertificate, client.User.Name, protocol.RightWrite) {
		return false
	}
	return !client.admin || v.fullyCertifies(client)
}

// fullyCertifies reports whether the gateway may log in the client with all its rights: the gateway is an admin, or a
// rule names that client exactly.
func (v *View) fullyCertifies(client *View) bool {
	return v.admin || v.scopes[access.ResourceCertificate].exact[client.User.Name].allow.Has(protocol.RightWrite)
}

// Certified returns the rights of a client whom the user, a gateway, logs in, or nil if it may not. Under a pattern the
// client cannot change users and rules, or the gateway could give itself every right. It keeps its other rights, so
// that an added allow rule never ends its login.
func (v *View) Certified(client *View) *View {
	if !v.MayCertify(client) {
		return nil
	}
	if v.fullyCertifies(client) || !slices.ContainsFunc(client.allRules(), allowsChangingRules) {
		return client
	}
	rules := slices.Clone(client.allRules())
	for i := range rules {
		switch r := &rules[i]; {
		case !allowsChangingRules(*r):
		case access.IsACL(r.Rights):
			// A Kafka ACL keeps its other operations, and loses those that list or change rules.
			r.Rights = access.KafkaACL | access.CoveredOperations(r)&^(access.ACLAlter|access.ListAccess)
		default:
			r.Rights &^= access.RightsOf(protocol.RightAdmin)
		}
	}
	return viewWith(client.User, client.origins, rules)
}

// allowsChangingRules reports whether r allows changing users and rules.
func allowsChangingRules(r access.Rule) bool {
	return r.Resource == access.ResourceCluster && !r.Deny && access.CoveredOperations(&r)&access.ACLAlter != 0
}
