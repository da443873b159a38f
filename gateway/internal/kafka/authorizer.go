package kafka

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// The broker decides what a user may do. This file has the checks that only Kafka's requests need.

var authorizationFailed = map[access.Resource]*kerr.Error{
	access.ResourceTopic:   kerr.TopicAuthorizationFailed,
	access.ResourceGroup:   kerr.GroupAuthorizationFailed,
	access.ResourceCluster: kerr.ClusterAuthorizationFailed,
}

// onlyACLs reports whether all of the user's rights come from Kafka ACLs, and none from roles or other rules. Only such
// users get the additional checks that Kafka makes (see requireACL).
func (b *broker) onlyACLs(ctx context.Context) (bool, error) {
	rights, err := b.rights(ctx, access.ResourceCluster, "")
	return rights&access.OnlyACLs != 0, err
}

// requireACL checks an operation that Kafka asks for and the broker does not. It applies only to users who have nothing
// but ACLs, because roles and other rules allow such a request without it.
func (b *broker) requireACL(ctx context.Context, operation access.Rights, on access.Resource, names ...string) error {
	if len(names) == 0 {
		return nil
	}
	if only, err := b.onlyACLs(ctx); !only {
		return err
	}
	lacking, err := b.lacking(ctx, operation, on, names)
	if err != nil || len(lacking) == 0 {
		return err
	}
	return refuse(authorizationFailed[on], "the user lacks %v on %v %s", operation|access.KafkaACL, on, lacking[0])
}

// lacking returns the names, in their order, on which the user has none of the rights in anyOf. It returns no names if
// the broker has no authentication.
func (b *broker) lacking(ctx context.Context, anyOf access.Rights, on access.Resource, names []string) (found []string, err error) {
	if !b.transport.NeedsAuth() {
		return nil, nil
	}
	rights, errs := make([]access.Rights, len(names)), make([]error, len(names))
	native.InParallel(len(names), 1, func(i int) { rights[i], errs[i] = b.rights(ctx, on, names[i]) })
	if err := cmp.Or(errs...); err != nil {
		return nil, err
	}
	for i, name := range names {
		if rights[i]&anyOf == 0 {
			found = append(found, name)
		}
	}
	return found, nil
}

// hiddenTopics returns the topics on which the user may neither read, write nor describe. Metadata refuses such topics,
// so a group member's subscription leaves them out.
func (b *broker) hiddenTopics(ctx context.Context, topics []string) ([]string, error) {
	return b.lacking(ctx, access.ACLRead|access.ACLWrite|access.ACLDescribe, access.ResourceTopic, topics)
}

// maySubscribe checks that the user may describe the topics that a ConsumerGroupHeartbeat subscribes to. If not, it
// also checks the right to the group, because Kafka reports a refused group before a refused topic.
func (b *broker) maySubscribe(ctx context.Context, group string, topics []string) error {
	topics = validTopics(slices.Clone(topics))
	if len(topics) > protocol.MaxGroupTopicsInParts {
		return errTooManyTopics
	}
	err := b.requireACL(ctx, access.ACLDescribe, access.ResourceTopic, topics...)
	if err == nil {
		return nil
	}
	return cmp.Or(b.mayJoin(ctx, group), err)
}

// refusePartial decides whether to answer a request to describe a group. partial says that the broker has left out
// topics that the user may not see. A user who has only Kafka ACLs is then refused, as Kafka would do, and any other
// user gets the partial description.
func (b *broker) refusePartial(ctx context.Context, partial bool) error {
	if !partial {
		return nil
	}
	if only, err := b.onlyACLs(ctx); !only {
		return err
	}
	return errHiddenTopics
}

// findGroupTimeout bounds how long FindCoordinator waits for the broker, which may be the reason why the client asks.
const findGroupTimeout = time.Second

// refuseGroup returns GROUP_AUTHORIZATION_FAILED if FindCoordinator must be refused because the user may not describe
// the group. If the check itself fails, it returns nil: the address of a coordinator reveals nothing about the group.
func (c *conn) refuseGroup(ctx context.Context, group string) error {
	if !c.namedSoftware || checkGroup(group) != nil { // KafkaJS discards an error here, but reports that of JoinGroup
		return nil
	}
	if err := c.broker.requireACL(ctx, access.ACLDescribe, access.ResourceGroup, group); errors.Is(err, kerr.GroupAuthorizationFailed) {
		return err
	}
	return nil
}
