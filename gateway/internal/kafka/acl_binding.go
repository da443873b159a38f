package kafka

import (
	"cmp"
	"iter"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol/access"
)

// aclBinding is one of Kafka's ACLs.
type aclBinding = kmsg.CreateACLsRequestCreation

const (
	wildcard        = access.ACLWildcard
	principalPrefix = access.ACLPrincipalPrefix
	clusterResource = access.ACLClusterName
)

var aclResources = map[access.Resource]kmsg.ACLResourceType{
	access.ResourceTopic:       kmsg.ACLResourceTypeTopic,
	access.ResourceGroup:       kmsg.ACLResourceTypeGroup,
	access.ResourceCluster:     kmsg.ACLResourceTypeCluster,
	access.ResourceTransaction: kmsg.ACLResourceTypeTransactionalId,
}

var aclOperations = map[kmsg.ACLOperation]access.Rights{
	kmsg.ACLOperationAll:             access.KafkaAll,
	kmsg.ACLOperationRead:            access.ACLRead,
	kmsg.ACLOperationWrite:           access.ACLWrite,
	kmsg.ACLOperationCreate:          access.ACLCreate,
	kmsg.ACLOperationDelete:          access.ACLDelete,
	kmsg.ACLOperationAlter:           access.ACLAlter,
	kmsg.ACLOperationDescribe:        access.ACLDescribe,
	kmsg.ACLOperationClusterAction:   access.KafkaClusterAction,
	kmsg.ACLOperationDescribeConfigs: access.KafkaDescribeConfigs,
	kmsg.ACLOperationAlterConfigs:    access.KafkaAlterConfigs,
	kmsg.ACLOperationIdempotentWrite: access.KafkaIdempotentWrite,
}

func invalidACL(format string, args ...any) error {
	return refuse(kerr.InvalidRequest, format, args...)
}

// ruleOfACL converts one Kafka ACL to the broker's access rule, so that it can be stored. It refuses an ACL that names
// a host unless the gateway tells the broker the addresses of its clients.
func (c *conn) ruleOfACL(b *aclBinding) (access.Rule, error) {
	r, err := access.ACL{ResourceType: b.ResourceType.String(), Name: b.ResourceName, PatternType: b.ResourcePatternType.String(),
		Principal: b.Principal, Host: b.Host, Operation: b.Operation.String(), Permission: b.PermissionType.String()}.Rule()
	if err != nil {
		return r, invalidACL("%v", err)
	}
	// Here such an allow would apply to no client, and such a deny to all.
	if r.Host != "" && !c.server.config.Broker.TellsAddresses(c.broker.clustered()) {
		return r, invalidACL("an ACL with a host needs the addresses of clients: start the gateway with --proxy-protocol, and list it in the broker's listen.proxies")
	}
	return r, nil
}

// principalOf returns the principal of a rule for a user or for everyone.
func principalOf(r *access.Rule) string { return principalPrefix + cmp.Or(r.Name, wildcard) }

// aclOfRule converts an access rule of the broker to a Kafka ACL. The operation is left for the caller to set, because
// one rule stands for one ACL per operation. ok is false for a rule that Kafka cannot express: one for a role, one with
// a glob, one for the literal name "*", or one on a kind of resource that Kafka lacks.
func aclOfRule(r *access.Rule) (b aclBinding, ok bool) {
	b = aclBinding{ResourceName: r.Pattern, ResourcePatternType: kmsg.ACLResourcePatternTypeLiteral,
		Principal: principalOf(r), Host: cmp.Or(r.Host, wildcard), PermissionType: kmsg.ACLPermissionTypeAllow}
	if r.Deny {
		b.PermissionType = kmsg.ACLPermissionTypeDeny
	}
	switch {
	case r.Subject == access.SubjectRole, r.Match == access.MatchGlob, r.Match == access.MatchExact && r.Pattern == wildcard:
		return b, false
	case r.Resource == access.ResourceCluster:
		b.ResourceName = clusterResource
	case r.Pattern == "":
		b.ResourceName = wildcard
	case r.Match == access.MatchPrefix:
		b.ResourcePatternType = kmsg.ACLResourcePatternTypePrefixed
	}
	b.ResourceType, ok = aclResources[r.Resource]
	return b, ok
}

// aclFilter selects ACLs. A nil field selects any.
type aclFilter kmsg.DeleteACLsRequestFilter

// check refuses a filter with an enumerated field whose value the gateway does not know, since it cannot tell which
// ACLs the client means.
func (f *aclFilter) check() error {
	if f.ResourceType == kmsg.ACLResourceTypeUnknown || f.ResourcePatternType == kmsg.ACLResourcePatternTypeUnknown ||
		f.Operation == kmsg.ACLOperationUnknown || f.PermissionType == kmsg.ACLPermissionTypeUnknown {
		return invalidACL("the filter has an unknown element")
	}
	return nil
}

// selected yields the ACLs of a rule that the filter selects.
func (f *aclFilter) selected(r *access.Rule) iter.Seq[aclBinding] {
	return func(yield func(aclBinding) bool) {
		b, ok := aclOfRule(r)
		if !ok || !f.matchesEntry(&b) || !f.matchesResource(&b) {
			return
		}
		operations := access.ACLOperations(r.Resource, r.Rights)
		for b.Operation = kmsg.ACLOperationAll; b.Operation <= kmsg.ACLOperationIdempotentWrite; b.Operation++ {
			asked := f.Operation == kmsg.ACLOperationAny || f.Operation == b.Operation
			if asked && operations&aclOperations[b.Operation] != 0 && !yield(b) {
				return
			}
		}
	}
}

// matchesEntry compares the principal, the host and the permission of an ACL with the filter.
func (f *aclFilter) matchesEntry(b *aclBinding) bool {
	return (f.Principal == nil || *f.Principal == b.Principal) &&
		(f.Host == nil || *f.Host == b.Host) &&
		(f.PermissionType == kmsg.ACLPermissionTypeAny || f.PermissionType == b.PermissionType)
}

// matchesResource compares the resource of an ACL with the filter. With the pattern type MATCH, the filter also selects
// the ACLs that apply to its name through a prefix or the wildcard.
func (f *aclFilter) matchesResource(b *aclBinding) bool {
	covering := f.ResourcePatternType == kmsg.ACLResourcePatternTypeMatch
	anyPattern := covering || f.ResourcePatternType == kmsg.ACLResourcePatternTypeAny
	switch {
	case f.ResourceType != kmsg.ACLResourceTypeAny && f.ResourceType != b.ResourceType:
		return false
	case !anyPattern && f.ResourcePatternType != b.ResourcePatternType:
		return false
	case f.ResourceName == nil || *f.ResourceName == b.ResourceName:
		return true
	case b.ResourcePatternType == kmsg.ACLResourcePatternTypePrefixed:
		return covering && strings.HasPrefix(*f.ResourceName, b.ResourceName)
	}
	return covering && b.ResourceName == wildcard
}

// rulesByName indexes rules by the resource name of their ACLs. Tools send one filter for each ACL that they delete.
func rulesByName(rules []access.Rule) map[string][]access.Rule {
	byName := map[string][]access.Rule{}
	for _, r := range rules {
		if b, ok := aclOfRule(&r); ok {
			byName[b.ResourceName] = append(byName[b.ResourceName], r)
		}
	}
	return byName
}

// candidates narrows the rules that must be compared with the filter. A filter for one exact resource name needs only
// that name's entry in byName (see rulesByName). A filter without a name, or with the pattern type MATCH, can select
// ACLs of any name and needs all rules.
func (f *aclFilter) candidates(all []access.Rule, byName map[string][]access.Rule) []access.Rule {
	if f.ResourceName == nil || f.ResourcePatternType == kmsg.ACLResourcePatternTypeMatch {
		return all
	}
	return byName[*f.ResourceName]
}
