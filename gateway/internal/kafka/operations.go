package kafka

import (
	"context"
	"math"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// operationsOmitted is Kafka's value for authorized operations that are not reported.
const operationsOmitted = math.MinInt32

// operationRights has Kafka's operations on each kind of resource, and the right that each needs.
var operationRights = map[access.Resource]map[kmsg.ACLOperation]protocol.Right{
	access.ResourceTopic: {
		kmsg.ACLOperationRead:            protocol.RightRead,
		kmsg.ACLOperationWrite:           protocol.RightWrite,
		kmsg.ACLOperationCreate:          protocol.RightCreate,
		kmsg.ACLOperationDelete:          protocol.RightDelete,
		kmsg.ACLOperationAlter:           protocol.RightAlter,
		kmsg.ACLOperationDescribe:        protocol.RightDescribe,
		kmsg.ACLOperationDescribeConfigs: protocol.RightDescribe,
		kmsg.ACLOperationAlterConfigs:    protocol.RightAlter,
	},
	access.ResourceGroup: {
		kmsg.ACLOperationRead:            protocol.RightRead,
		kmsg.ACLOperationDelete:          protocol.RightDelete,
		kmsg.ACLOperationDescribe:        protocol.RightDescribe,
		kmsg.ACLOperationDescribeConfigs: protocol.RightDescribe,
		kmsg.ACLOperationAlterConfigs:    protocol.RightCreate,
	},
	access.ResourceCluster: {
		kmsg.ACLOperationCreate:          protocol.RightAdmin,
		kmsg.ACLOperationAlter:           protocol.RightAdmin,
		kmsg.ACLOperationDescribe:        protocol.RightDescribe,
		kmsg.ACLOperationClusterAction:   protocol.RightAdmin,
		kmsg.ACLOperationDescribeConfigs: protocol.RightSession,
		kmsg.ACLOperationAlterConfigs:    protocol.RightAdmin,
		kmsg.ACLOperationIdempotentWrite: protocol.RightSession,
	},
}

// rights returns the user's rights on a resource.
func (b *broker) rights(ctx context.Context, on access.Resource, name string) (access.Rights, error) {
	if !b.transport.NeedsAuth() {
		return access.AllRights, nil
	}
	var r rpc.PreflightReply
	err := b.ask(ctx, protocol.OpPreflight, 0, name, &rpc.Preflight{}, &r)
	switch on {
	case access.ResourceTopic:
		return r.TopicRights, err
	case access.ResourceGroup:
		return r.GroupRights, err
	}
	return r.ClusterRights, err
}

// operations returns the bit set of Kafka operations that the user may perform on a resource, which clients can ask for
// in Metadata and similar requests. Rights that come from Kafka ACLs are reported as they are, and others are
// translated with operationRights.
func (b *broker) operations(ctx context.Context, on access.Resource, name string) (bits int32, err error) {
	rights, err := b.rights(ctx, on, name)
	if err != nil {
		return operationsOmitted, err
	}
	for operation, right := range operationRights[on] {
		allowed := rights.Has(right)
		if access.IsACL(rights) {
			allowed = rights&aclOperations[operation] != 0
		}
		// RightSession needs only a login, which the user has.
		if allowed || right == protocol.RightSession {
			bits |= 1 << operation
		}
	}
	return bits, nil
}

// mayDescribeConfigs refuses a user whose ACLs lack DescribeConfigs on a topic or group. The broker cannot, because the
// gateway also needs the settings for other requests of that user.
func (b *broker) mayDescribeConfigs(ctx context.Context, on access.Resource, name string) error {
	rights, err := b.rights(ctx, on, name)
	switch {
	case err != nil || !access.IsACL(rights) || rights&access.KafkaDescribeConfigs != 0:
		return err
	case on == access.ResourceGroup:
		return refuse(kerr.GroupAuthorizationFailed, "the user lacks DescribeConfigs on group %s", name)
	}
	return refuse(kerr.TopicAuthorizationFailed, "the user lacks DescribeConfigs on topic %s", name)
}
