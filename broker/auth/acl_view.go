package auth

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// An ACL is a rule that was made through Kafka's API, and names Kafka's operations instead of millrace's rights. The
// other rules are called native here.

// aclView separates Kafka's ACLs from a user's other rules, for the requests to which the two give different answers.
type aclView struct {
	allowed      View // the operations that ACLs allow and no rule denies
	nativeDenies View // the deny rules that are not ACLs
	denies       View // those that are
	nativeAllows bool // a role, or an allow rule that is not an ACL
}

// addACLs builds v.acls, which evaluates the user's Kafka ACLs apart from its roles and other rules. A few requests
// need to know which kind of rule allows or denies them.
func (v *View) addACLs(rules []access.Rule) {
	v.acls = &aclView{allowed: View{origins: v.origins}, denies: View{origins: v.origins}, nativeDenies: View{origins: v.origins}, nativeAllows: v.User.Roles != 0}
	for i := range rules {
		v.acls.add(&rules[i])
	}
}

// add files one rule under the views that it affects. An allow rule that is not an ACL is only noted, because it cannot
// grant one of Kafka's operations.
func (a *aclView) add(r *access.Rule) {
	native := !access.IsACL(r.Rights)
	if native && !r.Deny {
		a.nativeAllows = true
		return
	}
	a.allowed.scopes[r.Resource].addAs(r, access.CoveredOperations(r))
	if native {
		a.nativeDenies.scopes[r.Resource].add(r)
	} else if r.Deny {
		a.denies.scopes[r.Resource].add(r)
	}
}

// deniesNatively reports whether a rule that is not an ACL denies a right.
func (a *aclView) deniesNatively(on access.Resource, name string, right protocol.Right) bool {
	if on == access.ResourceTopic {
		return a.nativeDenies.Denies(name, right)
	}
	return a.nativeDenies.scopes[on].match(name, false).deny.Has(right)
}

// AllowsInstead reports whether an ACL allows an operation that Kafka asks for where millrace asks for a right. Roles and
// other rules cannot allow that, but a denial of the right still applies.
func (v *View) AllowsInstead(on access.Resource, name string, right protocol.Right, operation access.Rights) bool {
	if v == nil || v.acls == nil {
		return false
	}
	return v.acls.allowed.Rights(on, name)&operation != 0 && !v.acls.deniesNatively(on, name, right)
}

// OnlyACLs reports whether all of the user's rights come from Kafka's ACLs.
func (v *View) OnlyACLs() bool { return v != nil && v.acls != nil && !v.acls.nativeAllows }

// MayBeAssigned reports whether a member of a group may subscribe to a topic. In Kafka, Describe is enough, and a
// consumer without Read is refused when it fetches.
func (v *View) MayBeAssigned(topic string) bool {
	return v.Allows(access.ResourceTopic, topic, protocol.RightRead) ||
		v.AllowsInstead(access.ResourceTopic, topic, protocol.RightRead, access.ACLDescribe)
}

// MayListGroup reports whether Kafka's ListGroups shows a group. The ACL Describe on the cluster shows all.
func (v *View) MayListGroup(name string) bool {
	if v.Allows(access.ResourceGroup, name, protocol.RightDescribe) {
		return true
	}
	return v.AllowsInstead(access.ResourceCluster, "", protocol.RightDescribe, access.ACLDescribe) &&
		!v.acls.deniesNatively(access.ResourceGroup, name, protocol.RightDescribe)
}

// HiddenByACL reports whether one of Kafka's ACLs denies the user Describe on a topic.
func (v *View) HiddenByACL(topic string) bool {
	return v != nil && !v.admin && v.acls != nil && v.acls.denies.Denies(topic, protocol.RightDescribe)
}
