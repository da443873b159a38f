package auth

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// Operations returns which of Kafka's operations the user may perform on a resource, with the mark access.KafkaACL. It
// returns 0 if Rights says it all, because the user is an admin or none of its rules has that mark.
func (v *View) Operations(resource access.Resource, name string) access.Rights {
	if v == nil || v.operations == nil {
		return 0
	}
	return v.operations.Rights(resource, name) | access.KafkaACL
}

// addOperations builds v.operations, for a user who has Kafka ACLs. Kafka's operations are finer than millrace's
// rights, so the roles and rules are evaluated a second time in those terms. In Kafka, Create on the cluster allows
// creating any topic, so that is added to the user's rights as well.
func (v *View) addOperations(rules []access.Rule) {
	v.operations = &View{origins: v.origins}
	for on := range resources {
		v.operations.scopes[on].role = access.ACLOperations(on, v.scopes[on].role)
	}
	for i := range rules {
		r := &rules[i]
		covered := access.CoveredOperations(r)
		v.operations.scopes[r.Resource].addAs(r, covered)
		allowsPartOfAlter := access.IsACL(r.Rights) && !r.Deny && covered&(access.ACLAlter|access.KafkaAlterConfigs) != 0
		if allowsPartOfAlter && r.Resource != access.ResourceGroup {
			v.scopes[r.Resource].some |= access.RightsOf(protocol.RightAlter) // for Some, a part of the right counts
		}
	}
	if v.createsAnyTopic() {
		everyTopic := &access.Rule{Match: access.MatchPrefix, Rights: access.KafkaACL | access.ACLCreate}
		v.scopes[access.ResourceTopic].add(everyTopic)
	}
}

// createsAnyTopic reports whether the user has Kafka's Create on the cluster.
func (v *View) createsAnyTopic() bool {
	return v.Operations(access.ResourceCluster, "")&access.ACLCreate != 0
}
