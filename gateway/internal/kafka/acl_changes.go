package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// aclChanges stores the ACLs of one request, or deletes them. A request may pair a broad allow with a narrow deny,
// and applying only the allow would grant too much. So changes that take rights away are sent first, and if one of them
// fails, no later change gives rights to the same user.
type aclChanges struct {
	broker *broker
	remove bool

	keys       []access.Rule                 // from access.RuleKey, in the order of the request
	operations map[access.Rule]access.Rights // by key
	failed     map[access.Rule]error         // by key

	obstacles   map[string]error // failures to take rights away, by principal
	anyObstacle error
}

func newACLChanges(b *broker, remove bool) *aclChanges {
	return &aclChanges{broker: b, remove: remove, operations: map[access.Rule]access.Rights{},
		failed: map[access.Rule]error{}, obstacles: map[string]error{}}
}

// include adds operations to the pending change of a rule. Kafka has one ACL per operation and the broker one rule for
// all of them, so ACLs that differ only in their operation are merged into one change.
func (c *aclChanges) include(r access.Rule, operations access.Rights) {
	key := access.RuleKey(r)
	if c.operations[key] == 0 {
		c.keys = append(c.keys, key)
	}
	c.operations[key] |= access.KafkaACL | operations
}

// block records that a change that takes rights from a principal has failed. Later changes that would give that
// principal rights are then refused (see obstacle), because applying only those could grant too much.
func (c *aclChanges) block(principal string, cause error) {
	c.anyObstacle = fmt.Errorf("not applied, because a change in the same request that takes rights from %.300q has failed: %w", principal, cause)
	c.obstacles[principal] = c.anyObstacle
}

// widens reports whether the change gives rights, that is, whether it adds an allow or removes a deny.
func (c *aclChanges) widens(r *access.Rule) bool { return r.Deny == c.remove }

// obstacle returns the earlier failure that forbids changing a rule, or nil. A change that gives rights is forbidden if
// a change that takes rights from any of the same users has failed.
func (c *aclChanges) obstacle(r *access.Rule) error {
	switch {
	case !c.widens(r):
		return nil
	case r.Subject == access.SubjectEveryone:
		return c.anyObstacle
	}
	return cmp.Or(c.obstacles[principalOf(r)], c.obstacles[principalPrefix+wildcard])
}

// phases is the number of results of phaseOf.
const phases = 4

// phaseOf returns when a rule's change is sent. Changes that take rights away precede those that give rights. Deletions
// of rules on the cluster come after all others, since they may remove the caller's own right to change rules.
func (c *aclChanges) phaseOf(r *access.Rule) (phase int) {
	if c.widens(r) {
		phase++
	}
	if r.Resource == access.ResourceCluster && c.remove {
		phase += 2
	}
	return phase
}

// send sends the collected changes to the broker in batches, and records the error of each in c.failed. It goes through
// the phases of phaseOf in order, so that a failure to take rights away can still stop the changes that give rights.
func (c *aclChanges) send(ctx context.Context) {
	for phase := range phases {
		var rules []access.Rule
		for _, key := range c.keys {
			rule := key
			rule.Rights = c.operations[key]
			if rule.Rights == 0 || c.phaseOf(&rule) != phase {
				continue
			}
			// An obstacle is such an earlier failure for the same user.
			if c.failed[key] = c.obstacle(&rule); c.failed[key] == nil {
				rules = append(rules, rule)
			}
		}
		for len(rules) > 0 {
			batch := access.Batch(rules)
			c.sendBatch(ctx, batch)
			rules = rules[len(batch):]
		}
	}
}

// sendBatch commits several rules at once. The broker refuses a batch as a whole, so its halves are then tried separately.
func (c *aclChanges) sendBatch(ctx context.Context, batch []access.HostRule) {
	err := c.ask(ctx, batch)
	if err == nil {
		return
	}
	// These errors can be the fault of a single rule. Any other, such as a timeout, would fail the halves too.
	mayConcernOne := errors.Is(err, protocol.BadRequest) || errors.Is(err, protocol.Denied)
	if half := len(batch) / 2; half > 0 && mayConcernOne {
		c.sendBatch(ctx, batch[:half])
		c.sendBatch(ctx, batch[half:])
		return
	}
	for _, r := range access.Rules(batch) {
		c.failed[access.RuleKey(r)] = err
		// The change would have taken rights away. Its failure must stop later changes that give the same user rights.
		if !c.widens(&r) {
			c.block(principalOf(&r), err)
		}
	}
}

// ask sends one batch of changes to the broker.
func (c *aclChanges) ask(ctx context.Context, batch []access.HostRule) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	change := access.RuleChange{Action: access.Add, Items: batch}
	if c.remove {
		change.Action = access.RemoveACLs
	}
	return c.broker.ask(ctx, protocol.OpRuleChange, 0, "", &change, nil)
}
