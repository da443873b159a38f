package access

import (
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
)

// This file translates between the rights of rules and the operations of Kafka's ACLs. All ACLs with the same
// principal, pattern and permission are one rule, whose rights have the mark access.KafkaACL.

// Kafka's operations that have the bits of rights.
const (
	ACLRead     Rights = 1 << protocol.RightRead
	ACLWrite    Rights = 1 << protocol.RightWrite
	ACLCreate   Rights = 1 << protocol.RightCreate
	ACLAlter    Rights = 1 << protocol.RightAlter
	ACLDelete   Rights = 1 << protocol.RightDelete
	ACLDescribe Rights = 1 << protocol.RightDescribe
)

// ListAccess is the part of Describe on the cluster that the right describe lacks: listing rules and credentials. It
// appears only in the result of CoveredOperations.
const ListAccess Rights = 1 << 14

// OnlyACLs among the rights on the cluster in a reply to PREFLIGHT says that no role or other rule gives the user a right.
const OnlyACLs Rights = 1 << 13

const admin Rights = 1 << protocol.RightAdmin

// IsACL reports whether rights are Kafka's operations.
func IsACL(rights Rights) bool { return rights&KafkaACL != 0 }

// RequireACL refuses native rights.
func RequireACL(rights Rights) error {
	if IsACL(rights) {
		return nil
	}
	return &protocol.Error{Code: protocol.BadRequest, Detail: "rule: the rights " + rights.String() + " are not Kafka's operations"}
}

// ACLOperations returns the Kafka operations as which Kafka's tools see a rule's rights on a kind of resource, without
// the bit access.KafkaACL. Rights that are already operations are returned as they are. Native rights also give the
// operations on configs that they include, and those that Kafka does not have for the resource are dropped.
func ACLOperations(on Resource, rights Rights) Rights {
	if IsACL(rights) {
		return rights &^ KafkaACL
	}
	operations := rights
	if on == ResourceCluster {
		operations &= ACLDescribe // create and alter have no effect there
	}
	if rights&ACLDescribe != 0 {
		operations |= KafkaDescribeConfigs
	}
	switch {
	case on == ResourceTopic && rights&ACLAlter != 0, on == ResourceGroup && rights&ACLCreate != 0:
		operations |= KafkaAlterConfigs
	case on == ResourceCluster && rights&admin != 0:
		operations |= ACLAlter | KafkaAlterConfigs
	}
	return operations & on.KafkaOperations()
}

// CoveredOperations returns the Kafka operations that a rule really allows or denies. It expands ALL, and for an ACL
// that allows, adds what Kafka implies: Describe with Read, Write, Delete or Alter, and DescribeConfigs with
// AlterConfigs. Describe on the cluster also covers ListAccess, unless it comes from a native rule that allows.
func CoveredOperations(r *Rule) Rights {
	operations := ACLOperations(r.Resource, r.Rights)
	if operations&KafkaAll != 0 {
		operations = r.Resource.KafkaOperations()
	}
	// A deny of Create or Alter on the cluster counts even if the rule is not marked as an ACL, because a deny overrides
	// every allow.
	if r.Deny && r.Resource == ResourceCluster {
		operations |= r.Rights & (ACLCreate | ACLAlter)
	}
	implies := IsACL(r.Rights) && !r.Deny
	if implies && operations&(ACLRead|ACLWrite|ACLDelete|ACLAlter) != 0 {
		operations |= ACLDescribe
	}
	if implies && operations&KafkaAlterConfigs != 0 {
		operations |= KafkaDescribeConfigs
	}
	// Operations that do not apply to this resource have no effect beyond what they imply.
	operations &= r.Resource.KafkaOperations()
	if r.Resource == ResourceCluster && operations&ACLDescribe != 0 && (implies || r.Deny) {
		operations |= ListAccess
	}
	return operations
}

// RightsOfACL returns the rights that a rule allows or denies. A right that spans several operations is allowed only by all
// of them, and denied by any. No operation allows the right admin, which includes reading all data in a backup.
func RightsOfACL(r *Rule) Rights {
	if !IsACL(r.Rights) {
		return r.Rights
	}
	if r.Deny && r.Rights&KafkaAll != 0 {
		return AllRights
	}
	const bothAlters = ACLAlter | KafkaAlterConfigs
	operations := CoveredOperations(r)
	rights := operations & (ACLRead | ACLWrite | ACLCreate | ACLDelete | ACLDescribe)
	alters := operations & bothAlters
	switch {
	case alters == 0:
	case r.Resource == ResourceTopic && (r.Deny || alters == bothAlters):
		rights |= ACLAlter
	case r.Resource == ResourceGroup:
		rights |= ACLCreate
	case r.Resource == ResourceCluster && r.Deny:
		rights |= admin
	}
	return rights
}

// AllowsEveryTopic reports whether a rule has Kafka's wildcard for topics. With the mark, it then also covers the topics
// that begin with an underscore.
func AllowsEveryTopic(r *Rule) bool {
	return !r.Deny && r.Resource == ResourceTopic && r.Match == MatchPrefix && r.Pattern == ""
}

// withoutOperations returns the rights of the rule r after the Kafka operations in change were taken away. The result
// is in the form of ACLs, or 0 if no operation remains. A removal that matches nothing leaves the rights as they are.
//
// Errors: BadRequest if the rule has no mark, and would mean something else with it.
func withoutOperations(r Rule, change Rights) (Rights, error) {
	operations := ACLOperations(r.Resource, r.Rights)
	if operations&change == 0 {
		return r.Rights, nil
	}
	operations &^= change
	if operations == 0 {
		return 0, nil
	}
	// The mark is access.KafkaACL. A native rule, which lacks it, is converted only if that keeps its meaning.
	if !IsACL(r.Rights) && !convertible(r) {
		return 0, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("the rule %s has no exact form as Kafka's ACLs", r.String()),
			Hint: "delete all of its ACLs first, or remove single rights with millrace acl rm --rights"}
	}
	return operations | KafkaACL, nil
}

// convertible reports whether a rule with native rights can be rewritten as Kafka's ACLs without changing what it
// allows or denies. A rule that allows every topic cannot, because as an ACL it would also cover the topics that begin
// with an underscore.
func convertible(r Rule) bool {
	marked := r
	marked.Rights = ACLOperations(r.Resource, r.Rights) | KafkaACL
	return RightsOfACL(&marked) == r.Rights && CoveredOperations(&marked) == CoveredOperations(&r) && !AllowsEveryTopic(&r)
}
