package acltest

import (
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Set is the ACLs of one kind of application.
type Set struct {
	Name   string
	grants []grant
}

// grant allows operations on the cluster, or on the names that begin with "pay".
type grant struct {
	on         kmsg.ACLResourceType
	operations []kmsg.ACLOperation
}

func may(on kmsg.ACLResourceType, operations ...kmsg.ACLOperation) grant {
	return grant{on, operations}
}

const (
	read, write     = kmsg.ACLOperationRead, kmsg.ACLOperationWrite
	describe        = kmsg.ACLOperationDescribe
	describeConfigs = kmsg.ACLOperationDescribeConfigs
	alterConfigs    = kmsg.ACLOperationAlterConfigs
)

// Usual has the sets that teams give their applications, and the usual omissions.
var Usual = []Set{
	{"lag-monitor", []grant{may(topic, describe), may(group, describe)}},
	{"cluster-monitor", []grant{may(cluster, describe)}},
	{"dashboard", []grant{may(cluster, describe, describeConfigs), may(topic, read, describeConfigs), may(group, describe)}},
	{"consumer", []grant{may(topic, read), may(group, read)}}, // also a share consumer
	{"consumer-without-read", []grant{may(topic, describe), may(group, read)}},
	{"consumer-without-topic", []grant{may(group, read)}},
	{"consumer-without-group", []grant{may(topic, read)}},
	{"producer", []grant{may(topic, write, describe, kmsg.ACLOperationCreate)}},
	{"transactional-producer", []grant{may(topic, write), may(transaction, write)}},
	{"stream-processor", []grant{may(topic, read, write), may(group, read), may(transaction, write)}},
	{"config-manager", []grant{may(topic, alterConfigs), may(group, alterConfigs)}},
	{"group-operator", []grant{may(topic, read), may(group, kmsg.ACLOperationDelete)}},
}

// ACLs returns the set for a user.
func (s Set) ACLs(user string) (acls []kmsg.CreateACLsRequestCreation) {
	for _, g := range s.grants {
		b := acl{ResourceType: g.on, ResourcePatternType: prefixed, ResourceName: "pay", Principal: "User:" + user, Host: "*", PermissionType: allow}
		if g.on == cluster {
			b.ResourcePatternType, b.ResourceName = literal, "kafka-cluster"
		}
		for _, b.Operation = range g.operations {
			acls = append(acls, b)
		}
	}
	return acls
}
