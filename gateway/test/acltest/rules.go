package acltest

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

type (
	acl    = kmsg.CreateACLsRequestCreation
	filter = kmsg.DeleteACLsRequestFilter
)

const (
	topic       = kmsg.ACLResourceTypeTopic
	group       = kmsg.ACLResourceTypeGroup
	transaction = kmsg.ACLResourceTypeTransactionalId
	cluster     = kmsg.ACLResourceTypeCluster

	literal, prefixed = kmsg.ACLResourcePatternTypeLiteral, kmsg.ACLResourcePatternTypePrefixed
	allow, deny       = kmsg.ACLPermissionTypeAllow, kmsg.ACLPermissionTypeDeny
)

// names are those of the topics, groups and transactional IDs.
var names = []string{"pay", "pay.eu", "log", "_meta"}

var operations = map[kmsg.ACLResourceType][]kmsg.ACLOperation{
	topic: {kmsg.ACLOperationAll, kmsg.ACLOperationRead, kmsg.ACLOperationWrite, kmsg.ACLOperationCreate, kmsg.ACLOperationDelete,
		kmsg.ACLOperationAlter, kmsg.ACLOperationDescribe, kmsg.ACLOperationDescribeConfigs, kmsg.ACLOperationAlterConfigs},
	group: {kmsg.ACLOperationAll, kmsg.ACLOperationRead, kmsg.ACLOperationDelete, kmsg.ACLOperationDescribe,
		kmsg.ACLOperationDescribeConfigs, kmsg.ACLOperationAlterConfigs},
	transaction: {kmsg.ACLOperationAll, kmsg.ACLOperationWrite, kmsg.ACLOperationDescribe},
	cluster:     {kmsg.ACLOperationAll, kmsg.ACLOperationCreate, kmsg.ACLOperationAlter, kmsg.ACLOperationDescribe, kmsg.ACLOperationAlterConfigs},
}

func oneOf[T any](rng *rand.Rand, list ...T) T { return list[rng.IntN(len(list))] }

func randomACLs(rng *rand.Rand) (acls []acl) {
	for range aclsPerSeed {
		acls = append(acls, randomACL(rng))
	}
	return acls
}

func randomACL(rng *rand.Rand) acl {
	b := acl{Host: "*", ResourcePatternType: literal,
		ResourceType:   oneOf(rng, topic, topic, topic, topic, topic, topic, group, group, group, transaction, transaction, cluster),
		Principal:      "User:" + oneOf(rng, "app", "app", "app", "app", "*", "other"),
		PermissionType: oneOf(rng, allow, allow, allow, allow, deny)}
	b.Operation = oneOf(rng, operations[b.ResourceType]...)
	switch kind := rng.IntN(5); {
	case b.ResourceType == cluster:
		b.ResourceName = "kafka-cluster"
	case kind == 0:
		b.ResourceName = "*"
	case kind <= 2:
		b.ResourcePatternType, b.ResourceName = prefixed, oneOf(rng, "p", "pay", "pay.", "_", "l", "*")
	default:
		b.ResourceName = oneOf(rng, names...)
	}
	switch rng.IntN(12) {
	case 0, 1, 2:
		b.Host = oneOf(rng, "127.0.0.1", "127.0.0.0/24", "192.0.2.7", "192.0.2.0/24")
	case 3:
		b.Principal = "User:" + oneOf(rng, "CN=app,O=Shop Inc", "spiffe://example.com/app", "app+eu")
	case 4: // perhaps one that the resource does not have
		b.Operation = oneOf(rng, read, write, kmsg.ACLOperationCreate, kmsg.ACLOperationAlter)
	case 5:
		if b.ResourceType == group || b.ResourceType == transaction {
			b.ResourceName = oneOf(rng, "pay/eu:1", "pay*", "a b,c=d")
		}
	}
	return b
}

func anyACL() filter {
	return filter{ResourceType: kmsg.ACLResourceTypeAny, ResourcePatternType: kmsg.ACLResourcePatternTypeAny,
		Operation: kmsg.ACLOperationAny, PermissionType: kmsg.ACLPermissionTypeAny}
}

func randomFilter(rng *rand.Rand) filter {
	f, b := anyACL(), randomACL(rng)
	f.ResourceType = oneOf(rng, f.ResourceType, b.ResourceType)
	f.ResourcePatternType = oneOf(rng, f.ResourcePatternType, kmsg.ACLResourcePatternTypeMatch, b.ResourcePatternType)
	f.ResourceName = oneOf(rng, nil, &b.ResourceName, &b.ResourceName)
	f.Principal = oneOf(rng, nil, nil, &b.Principal)
	f.Host = oneOf(rng, nil, nil, &b.Host)
	f.Operation = oneOf(rng, f.Operation, f.Operation, b.Operation)
	f.PermissionType = oneOf(rng, f.PermissionType, f.PermissionType, b.PermissionType)
	return f
}

func aclText(p kmsg.ACLPermissionType, who, host string, op kmsg.ACLOperation, on kmsg.ACLResourceType, pattern kmsg.ACLResourcePatternType, name string) string {
	escape := strings.NewReplacer("/", "%2f", ":", "%3a", " ", "%20").Replace
	return strings.ToLower(fmt.Sprintf("%v/%s/%v/%v/%v/%s/%s", p, escape(strings.TrimPrefix(who, "User:")), op, on, pattern, escape(name), escape(host)))
}

func filterText(f filter) string {
	unset := new("any")
	return aclText(f.PermissionType, *cmp.Or(f.Principal, unset), *cmp.Or(f.Host, unset), f.Operation, f.ResourceType, f.ResourcePatternType, *cmp.Or(f.ResourceName, unset))
}
