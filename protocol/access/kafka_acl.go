package access

import (
	"errors"
	"fmt"
	"strings"
)

// Names with a special meaning in an ACL.
const (
	ACLWildcard        = "*"
	ACLPrincipalPrefix = "User:"
	ACLClusterName     = "kafka-cluster"
)

// ACL is one of Kafka's ACLs. Its enumerations have the names that Kafka's tools print, such as DESCRIBE_CONFIGS.
type ACL struct {
	ResourceType, Name, PatternType        string
	Principal, Host, Operation, Permission string
}

var resources = map[string]Resource{
	"TOPIC":            ResourceTopic,
	"GROUP":            ResourceGroup,
	"CLUSTER":          ResourceCluster,
	"TRANSACTIONAL_ID": ResourceTransaction,
}

// Rule returns the rule that has exactly this ACL, or the reason why there is none.
func (a ACL) Rule() (r Rule, err error) {
	name, isUser := strings.CutPrefix(a.Principal, ACLPrincipalPrefix)
	switch {
	case !isUser:
		return r, fmt.Errorf("the principal %.100q is not User:* or User:NAME", a.Principal)
	case name == ACLWildcard:
		r.Subject = SubjectEveryone
	default:
		r.Name = name
	}
	var known bool
	if r.Resource, known = resources[a.ResourceType]; !known {
		return r, fmt.Errorf("millrace has no resources of type %s", a.ResourceType)
	}
	if r.Match, r.Pattern, err = a.pattern(r.Resource); err != nil {
		return r, err
	}
	operation := strings.ReplaceAll(strings.ToLower(a.Operation), "_", "-")
	if r.Rights, err = ParseRights("kafka:" + operation); err != nil {
		return r, fmt.Errorf("millrace has no operation %s", a.Operation)
	}
	if a.Host != ACLWildcard {
		r.Host = a.Host
	}
	r.Deny = a.Permission == "DENY"
	everyoneHasIt := r.Resource == ResourceCluster && r.Rights&(KafkaDescribeConfigs|KafkaIdempotentWrite) != 0
	switch {
	case !r.Deny && a.Permission != "ALLOW":
		return r, errors.New("the permission must be ALLOW or DENY")
	case a.Host == "":
		return r, errors.New("the host is empty; any host is *")
	case r.Deny && everyoneHasIt:
		return r, fmt.Errorf("millrace allows %s on the cluster to every user, so it cannot be denied", a.Operation)
	}
	return r, r.Check()
}

// pattern translates the name and pattern type of a Kafka ACL into the match of a rule. Kafka's literal name * means
// every resource, which is the empty prefix.
func (a ACL) pattern(on Resource) (Match, string, error) {
	literal, cluster := a.PatternType == "LITERAL", on == ResourceCluster
	switch {
	case cluster && literal && a.Name == ACLClusterName:
		return MatchExact, "", nil
	case cluster:
		return 0, "", errors.New("the cluster has the literal name " + ACLClusterName)
	case a.Name == "":
		return 0, "", errors.New("the name of the resource is empty")
	case literal && a.Name == ACLWildcard:
		return MatchPrefix, "", nil
	case literal:
		return MatchExact, a.Name, nil
	case a.PatternType == "PREFIXED":
		return MatchPrefix, a.Name, nil
	}
	return 0, "", errors.New("the pattern type must be LITERAL or PREFIXED")
}
