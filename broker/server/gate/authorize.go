package gate

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/operation"
)

// checks authorizes the arguments of the operations whose row says operation.Custom.
var checks = map[protocol.Opcode]func(*Gate, *Request) error{
	protocol.OpGroupJoin:          checkGroupJoin,
	protocol.OpQueueSubscribe:     checkQueueSubscribe,
	protocol.OpPoolSubscribe:      checkPoolSubscribe,
	protocol.OpSubscriptionCreate: checkSubscriptionCreate,
	protocol.OpClusterStatus:      checkDescribeKey,
	protocol.OpTxnAdd:             checkTxnAdd,
	protocol.OpTxnOffsets:         checkTxnOffsets,
	protocol.OpTxnForce:           checkTxnForce,
}

// groupRights is the right that a request needs on the group or subscription that its arguments name.
var groupRights = map[operation.Named]protocol.Right{operation.ReadGroup: protocol.RightRead, operation.DescribeGroup: protocol.RightDescribe,
	operation.CreateGroup: protocol.RightCreate, operation.DeleteGroup: protocol.RightDelete}

// Request is what a gate sees of a request.
//
// Ownership: Key and Args are the caller's and are not kept.
type Request struct {
	Opcode protocol.Opcode
	Flags  uint16
	Handle uint32
	Key    []byte
	Args   []byte

	// Group is set by Authorize to the group or subscription that the request reads for; empty = none.
	Group string
}

// Authorize refuses and audits a request that the user may not make. It is called for every request of an
// authenticated connection, after Review and before any other processing.
//
// Errors: Denied; those of Site.TopicOf; BadRequest for arguments that cannot be read.
func (g *Gate) Authorize(r *Request) error {
	spec, row := r.Opcode.Spec(), operation.Of(r.Opcode)
	if spec == nil || row.Handler == operation.Reserved {
		return g.Denied(r.Opcode.String(), protocol.RightAdmin, access.ResourceCluster, "")
	}
	// Some requests only find a topic, which any client that uses the topic must be able to do.
	scope, on, name := row.Scope, access.ResourceTopic, ""
	identifiesTopic := r.Opcode == protocol.OpTopicDescribe && r.Flags&protocol.DescribeIdentity != 0
	locatesTopic := (r.Opcode == protocol.OpRoutes || r.Opcode == protocol.OpTopicReplicas) && len(r.Key) > 0
	// If a Kafka ACL denies Describe, the right to read or write is not enough to find the topic.
	if locatesTopic && g.hiddenFromMetadata(r) {
		return g.require(r, protocol.RightDescribe, on, string(r.Key))
	}
	if identifiesTopic || locatesTopic {
		scope = operation.OpenTopic
	}
	if r.Opcode == protocol.OpGroupInspect && len(r.Key) == 0 { // a list, which the coordinator filters
		scope = operation.AnyGroup
	}
	// Whoever may create a topic may know the defaults that it would get.
	if r.Opcode == protocol.OpTopicLabels && len(r.Key) == 0 && g.view.Some(access.ResourceTopic, protocol.RightCreate) {
		return nil
	}
	// The scope says which kind of resource the right applies to, and where the request names it.
	switch scope {
	case operation.Group, operation.AnyGroup:
		on = access.ResourceGroup
	case operation.Transaction, operation.AnyTransaction:
		on = access.ResourceTransaction
	}
	// Find the resource's name. The scopes that accept any of several names or rights are decided here.
	switch scope {
	case operation.Unscoped:
		return nil
	case operation.Topic, operation.Group, operation.Transaction:
		name = string(r.Key)
	case operation.HandleTopic:
		topic, err := g.site.TopicOf(r.Handle)
		if err != nil {
			return err
		}
		name = topic
	case operation.Cluster:
		on = access.ResourceCluster
	case operation.AnyTopic, operation.AnyGroup, operation.AnyTransaction:
		if g.view.Some(on, spec.Right) || g.allowedInstead(r, spec.Right, on, "") {
			return nil
		}
		return g.Denied(spec.Name, spec.Right, on, "")
	// Any right to use the topic is enough. For a transaction, the server checks the input and the targets once it has
	// all parts.
	case operation.OpenTopic:
		const any = 1<<protocol.RightRead | 1<<protocol.RightWrite | 1<<protocol.RightDescribe
		if g.view.Rights(access.ResourceTopic, string(r.Key))&any != 0 || g.allowedInstead(r, protocol.RightDescribe, on, string(r.Key)) {
			return nil
		}
		return g.deniedAnyUse(spec.Name, string(r.Key))
	}
	if g.awaitsOwnCalls(r) {
		return nil
	}
	if err := g.require(r, spec.Right, on, name); err != nil {
		return err
	}
	// Some requests need a further right when they have a flag.
	if row.FlagRight != operation.None && r.Flags != 0 {
		if err := g.require(r, protocol.Right(row.FlagRight-operation.None), on, name); err != nil {
			return err
		}
	}
	// The arguments may name further resources, such as a group.
	if row.Named == operation.Custom {
		return checks[r.Opcode](g, r)
	}
	right, ok := groupRights[row.Named]
	if !ok {
		return nil
	}
	group := nameIn(row, r.Args)
	// The group is remembered, so that a subscription can be ended if this right is revoked.
	if right == protocol.RightRead {
		r.Group = group
	}
	return g.require(r, right, access.ResourceGroup, group)
}

// nameIn returns the name of the group or queue with which a request's arguments begin. In requests for particular
// partitions, a partition number comes first and is skipped. Malformed arguments are not reported here, because the
// request's handler refuses them.
func nameIn(row *operation.Row, args []byte) string {
	f := protocol.FieldsOf(args)
	if row.Route == operation.OnePartition || row.Route == operation.EachPartition {
		f.U32()
	}
	return f.Str()
}

// require returns a Denied error, and audits it, unless the user has the right on the resource. A rule that was made as
// a Kafka ACL can also allow the request, where Kafka asks for less or for something else than the right; see
// allowedAsOperation and allowedInstead.
func (g *Gate) require(r *Request, right protocol.Right, on access.Resource, name string) error {
	if g.view.Allows(on, name, right) || g.allowedAsOperation(r, on, name) || g.allowedInstead(r, right, on, name) {
		return nil
	}
	return g.Denied(r.Opcode.String(), right, on, name)
}

// checkDescribeKey requires the right to describe the topic in the key, if there is one.
func checkDescribeKey(g *Gate, r *Request) error {
	if len(r.Key) == 0 {
		return nil
	}
	return g.require(r, protocol.RightDescribe, access.ResourceTopic, string(r.Key))
}

// checkGroupJoin requires the right to read each of the member's topics. It also requires the right to create missing
// ones, because joining creates them unless the member is rejoining.
func checkGroupJoin(g *Gate, r *Request) error {
	var m protocol.GroupJoin
	if err := m.Decode(r.Args); err != nil {
		return err
	}
	for _, topic := range m.Topics {
		if err := g.require(r, protocol.RightRead, access.ResourceTopic, topic); err != nil {
			return err
		}
		if m.Flags&protocol.GroupReturns != 0 || g.site.Exists(topic) {
			continue
		}
		if err := g.require(r, protocol.RightCreate, access.ResourceTopic, topic); err != nil {
			return err
		}
		if g.view.User.Quotas.Topics > 0 {
			return &protocol.Error{Code: protocol.UnknownTopic, Detail: "topic " + topic, Hint: "create it first: joining a group does not create topics for a user with a topic quota"}
		}
	}
	return nil
}

// checkQueueSubscribe requires the right to read the subscription, and the rights to create it if it is missing.
func checkQueueSubscribe(g *Gate, r *Request) error {
	var m protocol.QueueSubscribe
	if err := m.Decode(r.Args); err != nil {
		return err
	}
	return g.requireForConsumer(r, &m)
}

// checkPoolSubscribe is checkQueueSubscribe for POOL_SUBSCRIBE.
func checkPoolSubscribe(g *Gate, r *Request) error {
	var m protocol.PoolSubscribe
	if err := m.Decode(r.Args); err != nil {
		return err
	}
	return g.requireForConsumer(r, &m.QueueSubscribe)
}

// requireForConsumer requires the right to read a queue. If subscribing would create the queue, it also requires the
// rights for that.
func (g *Gate) requireForConsumer(r *Request, m *protocol.QueueSubscribe) error {
	topic, err := g.site.TopicOf(r.Handle)
	if err != nil {
		return err
	}
	r.Group = m.Spec.Name
	if err := g.require(r, protocol.RightRead, access.ResourceGroup, m.Spec.Name); err != nil {
		return err
	}
	if m.Flags&protocol.QueueNoCreate != 0 || g.site.Subscribed(topic, m.Spec.Name) {
		return nil
	}
	return g.requireForSubscription(r, topic, &m.Spec)
}

// checkSubscriptionCreate requires the rights to create the queue that the arguments describe.
func checkSubscriptionCreate(g *Gate, r *Request) error {
	var m protocol.SubscriptionSpec
	if err := m.Decode(r.Args); err != nil {
		return err
	}
	return g.requireForSubscription(r, string(r.Key), &m)
}

// requireForSubscription requires the rights to create a subscription. The broker writes dead letters on the user's
// behalf, so a user who names the dead-letter topic must be allowed to write to it, and must not be denied creating it
// if it is missing.
func (g *Gate) requireForSubscription(r *Request, topic string, spec *protocol.SubscriptionSpec) error {
	if err := g.require(r, protocol.RightCreate, access.ResourceGroup, spec.Name); err != nil {
		return err
	}
	if spec.DeadLetter == "" || spec.DeadLetter == protocol.NoDeadLetter {
		return nil
	}
	if !g.view.MayDeadLetter(topic, spec.DeadLetter) {
		return g.Denied(r.Opcode.String(), protocol.RightWrite, access.ResourceTopic, spec.DeadLetter)
	}
	if spec.DeadLetter != topic+protocol.DeadLetterSuffix && g.view.Denies(spec.DeadLetter, protocol.RightCreate) && !g.site.Exists(spec.DeadLetter) {
		return g.Denied(r.Opcode.String(), protocol.RightCreate, access.ResourceTopic, spec.DeadLetter)
	}
	return nil
}
