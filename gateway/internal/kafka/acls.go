package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// maxDeletedACLs bounds a response to DeleteAcls, in which each filter can match every ACL.
const maxDeletedACLs = 100_000

var errNoAuthorizer = refuse(kerr.SecurityDisabled, "the broker has no authentication, and so no users or ACLs: set auth = on")

// accessError returns the code and the message of an error of a request that needs a right on the cluster.
func accessError(err error) (int16, *string) {
	if errors.Is(err, protocol.Denied) {
		err = refuse(kerr.ClusterAuthorizationFailed, "%v", err)
	}
	return adminError(err)
}

// mayManage asks the broker whether the user may make a request that changes users or access rules, without sending
// the request itself. A broker without authentication has neither users nor rules, which Kafka reports as
// SECURITY_DISABLED.
func (b *broker) mayManage(ctx context.Context, request *rpc.Preflight) error {
	if !b.transport.NeedsAuth() {
		return errNoAuthorizer
	}
	return b.ask(ctx, protocol.OpPreflight, 0, "", request, nil)
}

// rules reads all access rules from the broker, page by page. The list can be long, so the current request reserves
// memory for the rules as they arrive.
func (c *conn) rules(ctx context.Context) ([]access.Rule, error) {
	if !c.broker.transport.NeedsAuth() {
		return nil, errNoAuthorizer
	}
	reserved := 0
	reserve := func(rules int) error {
		more := max(rules-reserved, 0)
		reserved += more
		return c.request.reserve(ctx, more*(itemSize+access.MaxPattern))
	}
	all, err := access.ListRules(func(from *access.RuleList, page *access.RulePage) error {
		if err := reserve(int(from.Skip)); err != nil {
			return err
		}
		return c.broker.ask(ctx, protocol.OpRuleList, 0, "", from, page)
	})
	if err != nil {
		return nil, err
	}
	return all, reserve(len(all))
}

// acls returns all access rules with their rights expressed as Kafka's operations. The broker may store two rules for
// the same user and resource, one with millrace's own rights and one made of Kafka ACLs. The two are merged, so that no
// ACL is listed twice.
func (c *conn) acls(ctx context.Context) ([]access.Rule, error) {
	rules, err := c.rules(ctx)
	merged := rules[:0]
	for _, r := range rules {
		r.Rights = access.KafkaACL | access.ACLOperations(r.Resource, r.Rights)
		if last := len(merged) - 1; last >= 0 && merged[last].Same(&r) { // the broker keeps the two together
			merged[last].Rights |= r.Rights
		} else {
			merged = append(merged, r)
		}
	}
	return merged, err
}

// describeACLs serves DescribeAcls. The response groups the selected ACLs by resource pattern.
func (c *conn) describeACLs(ctx context.Context, q *kmsg.DescribeACLsRequest, r *kmsg.DescribeACLsResponse) error {
	filter := aclFilter{ResourceType: q.ResourceType, ResourceName: q.ResourceName, ResourcePatternType: q.ResourcePatternType,
		Principal: q.Principal, Host: q.Host, Operation: q.Operation, PermissionType: q.PermissionType}
	rules, err := c.acls(ctx)
	if err = cmp.Or(err, filter.check()); err != nil {
		r.ErrorCode, r.ErrorMessage = accessError(err)
		return nil
	}
	positions := map[access.Rule]int{} // in the response, by the fields of a rule that name resources
	for _, rule := range rules {
		pattern := access.Rule{Resource: rule.Resource, Match: rule.Match, Pattern: rule.Pattern}
		for b := range filter.selected(&rule) {
			if err := c.request.reserveItems(ctx, 1, len(b.Principal)+len(b.ResourceName)); err != nil {
				return err
			}
			if _, listed := positions[pattern]; !listed {
				positions[pattern] = len(r.Resources)
				r.Resources = append(r.Resources, kmsg.DescribeACLsResponseResource{ResourceType: b.ResourceType,
					ResourceName: b.ResourceName, ResourcePatternType: b.ResourcePatternType})
			}
			out := &r.Resources[positions[pattern]]
			out.ACLs = append(out.ACLs, kmsg.DescribeACLsResponseResourceACL{Principal: b.Principal, Host: b.Host,
				Operation: b.Operation, PermissionType: b.PermissionType})
		}
	}
	return nil
}

// createACLs serves CreateAcls. An invalid deny counts as a failure to take rights away, so the allows for the same
// user are not applied either (see aclChanges).
func (c *conn) createACLs(ctx context.Context, q *kmsg.CreateACLsRequest, r *kmsg.CreateACLsResponse) error {
	changes := newACLChanges(c.broker, false)
	for i := range q.Creations {
		b := &q.Creations[i]
		if rule, err := c.ruleOfACL(b); err == nil {
			changes.include(rule, rule.Rights)
		} else if b.PermissionType == kmsg.ACLPermissionTypeDeny {
			changes.block(b.Principal, err)
		}
	}
	// A user who may not manage ACLs gets the same refusal for every entry, and nothing is sent.
	refused := c.broker.mayManage(ctx, rpc.PreflightOf(protocol.OpRuleChange, 0, &access.RuleChange{Action: access.Add}))
	if refused == nil {
		c.omitStored(ctx, changes)
		changes.send(ctx)
	}
	for i := range q.Creations {
		rule, invalid := c.ruleOfACL(&q.Creations[i])
		var out kmsg.CreateACLsResponseResult
		if err := cmp.Or(refused, invalid, changes.failed[access.RuleKey(rule)]); err != nil {
			out.ErrorCode, out.ErrorMessage = accessError(err)
			c.warn("refused an ACL", "for_user", fmt.Sprintf("%.*s", access.MaxPrincipal, rule.Name), err) // a missing deny is easy to overlook
		}
		r.Results = append(r.Results, out)
	}
	return nil
}

// omitStored drops the additions that would change nothing. MirrorMaker sends all ACLs again and again, and a request
// that has timed out must get further when it is repeated.
func (c *conn) omitStored(ctx context.Context, changes *aclChanges) {
	rules, _ := c.rules(ctx) // without them, all additions are sent
	for _, rule := range rules {
		if key := access.RuleKey(rule); access.IsACL(rule.Rights) && changes.operations[key]&^rule.Rights == 0 {
			delete(changes.operations, key)
		}
	}
}

// deleteACLs serves DeleteAcls. It lists the ACLs that each filter selects in the response, deletes them together, and
// then fills in the result of each deletion.
func (c *conn) deleteACLs(ctx context.Context, q *kmsg.DeleteACLsRequest, r *kmsg.DeleteACLsResponse) error {
	var rules []access.Rule
	refused := c.broker.mayManage(ctx, rpc.PreflightOf(protocol.OpRuleChange, 0, &access.RuleChange{Action: access.Add}))
	if refused == nil {
		rules, refused = c.acls(ctx)
	}
	changes := newACLChanges(c.broker, true)
	byName := rulesByName(rules)
	// keys has the rule of each ACL in the response, in the order of the response.
	var keys []access.Rule
	r.Results = make([]kmsg.DeleteACLsResponseResult, len(q.Filters))
	for i := range q.Filters {
		filter, out := aclFilter(q.Filters[i]), &r.Results[i]
		// Filters can overlap, so a small request could otherwise ask for a huge response.
		if len(keys) >= maxDeletedACLs {
			refused = invalidACL("the earlier filters of the request match %d ACLs: send this one separately", len(keys))
		}
		if err := cmp.Or(refused, filter.check(), ctx.Err()); err != nil {
			out.ErrorCode, out.ErrorMessage = accessError(err)
			continue
		}
		for _, rule := range filter.candidates(rules, byName) {
			for b := range filter.selected(&rule) {
				if err := c.request.reserveItems(ctx, 1, len(b.Principal)+len(b.ResourceName)); err != nil {
					return err
				}
				keys = append(keys, access.RuleKey(rule))
				changes.include(rule, aclOperations[b.Operation])
				out.MatchingACLs = append(out.MatchingACLs, kmsg.DeleteACLsResponseResultMatchingACL{
					ResourceType: b.ResourceType, ResourceName: b.ResourceName, ResourcePatternType: b.ResourcePatternType,
					Principal: b.Principal, Host: b.Host, Operation: b.Operation, PermissionType: b.PermissionType})
			}
		}
	}
	// Delete the ACLs, and then go through the response and keys in step to fill in the results.
	changes.send(ctx)
	for _, result := range r.Results {
		for i := range result.MatchingACLs {
			out := &result.MatchingACLs[i]
			out.ErrorCode, out.ErrorMessage = accessError(changes.failed[keys[0]])
			keys = keys[1:]
		}
	}
	return nil
}
