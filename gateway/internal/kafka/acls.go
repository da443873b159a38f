package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/internal/message/accesswire"
	"github.com/millrace-mq/millrace/internal/message/kafkaacl"
	"github.com/millrace-mq/millrace/internal/message/preflight"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// maxDeletedACLs bounds a response to DeleteAcls, in which each filter can match every ACL.
const maxDeletedACLs = 100_000

var errNoAuthorizer = refuse(kerr.SecurityDisabled, "the broker has no authentication, and so no users or ACLs: set auth = on")

// accessError returns the code and the message of an error of a request that needs a right on the cluster.
func accessError(err error) (int16, *string) {
	switch {
	case errors.Is(err, protocol.Denied):
		err = refuse(kerr.ClusterAuthorizationFailed, "%v", err)
	case errors.Is(err, protocol.Unsupported):
		err = refuse(kerr.UnsupportedVersion, "this needs a complete upgrade from millrace 0.6.0: %v", err)
	}
	return adminError(err)
}

// mayManage checks the right to a request that changes users or rules.
func (b *broker) mayManage(ctx context.Context, op protocol.Opcode) error {
	if !b.transport.NeedsAuth() {
		return errNoAuthorizer
	}
	err := b.ask(ctx, protocol.OpPreflight, 0, "", preflight.Of(op, 0, nil), nil)
	if errors.Is(err, protocol.BadRequest) { // the node does not know the opcode
		return protocol.Unsupported
	}
	return err
}

// rules returns all rules, and reserves their memory.
func (c *conn) rules(ctx context.Context) (all []access.Rule, err error) {
	if !c.broker.transport.NeedsAuth() {
		return nil, errNoAuthorizer
	}
	// Pages are found by position, so a deletion between two would hide a rule. Each page therefore repeats the last
	// rule of the one before, and if that has moved, the list is read again from an earlier position.
	for reserved := 0; ; {
		var page access.RuleListReply
		from := max(len(all)-1, 0)
		if err := c.broker.ask(ctx, protocol.OpACLList, 0, "", &access.RuleList{Skip: uint32(from)}, &page); err != nil {
			return nil, err
		}
		if len(all) > 0 && (len(page.Items) == 0 || !page.Items[0].Same(&all[from])) {
			all = all[:len(all)/2]
			continue
		}
		all = append(all[:from], page.Items...)
		if more := len(all) - reserved; more > 0 {
			if err := c.request.reserve(ctx, more*(itemSize+access.MaxPattern)); err != nil {
				return nil, err
			}
			reserved += more
		}
		if !page.More {
			return all, nil
		}
	}
}

// ruleKey is a rule without its rights.
func ruleKey(r access.Rule) access.Rule {
	r.Rights = 0
	return r
}

// ruleEdits has Kafka's operations to add or remove, by ruleKey.
type ruleEdits map[access.Rule]access.Rights

// send makes one change for each rule, and returns their errors by ruleKey. Changes that take rights away come first. If
// one of them fails, or has already failed with the error obstacle, no change that gives rights follows.
func (e ruleEdits) send(ctx context.Context, b *broker, remove bool, obstacle error) map[access.Rule]error {
	widens := func(r access.Rule) bool { return r.Deny == remove }
	turn := func(r access.Rule) (n int) {
		if widens(r) {
			n++
		}
		if r.Resource == access.ResourceCluster && remove { // it may be the caller's own right to continue
			n += 2
		}
		return n
	}
	keys := slices.SortedFunc(maps.Keys(e), func(a, b access.Rule) int {
		return cmp.Or(cmp.Compare(turn(a), turn(b)), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Resource, b.Resource), cmp.Compare(a.Pattern, b.Pattern))
	})
	failed := map[access.Rule]error{}
	for _, key := range keys {
		if widens(key) && obstacle != nil {
			failed[key] = fmt.Errorf("not applied, because a change in the same request that takes rights away has failed: %w", obstacle)
			continue
		}
		edit := accesswire.RuleEdit{Remove: remove, Rule: key}
		edit.Rule.Rights = access.KafkaACL | e[key]
		if failed[key] = ctx.Err(); failed[key] == nil {
			failed[key] = b.ask(ctx, protocol.OpACLEdit, 0, "", &edit, nil)
		}
		if !widens(key) {
			obstacle = cmp.Or(obstacle, failed[key])
		}
	}
	return failed
}

func (c *conn) describeACLs(ctx context.Context, q *kmsg.DescribeACLsRequest, r *kmsg.DescribeACLsResponse) error {
	filter := aclFilter{ResourceType: q.ResourceType, ResourceName: q.ResourceName, ResourcePatternType: q.ResourcePatternType,
		Principal: q.Principal, Host: q.Host, Operation: q.Operation, PermissionType: q.PermissionType}
	rules, err := c.rules(ctx)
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

func (c *conn) createACLs(ctx context.Context, q *kmsg.CreateACLsRequest, r *kmsg.CreateACLsResponse) error {
	edits := ruleEdits{}
	var invalidDeny error
	for i := range q.Creations {
		if rule, err := ruleOfACL(&q.Creations[i]); err == nil {
			edits[ruleKey(rule)] |= rule.Rights
		} else if q.Creations[i].PermissionType == kmsg.ACLPermissionTypeDeny {
			invalidDeny = err
		}
	}
	var failed map[access.Rule]error
	refused := c.broker.mayManage(ctx, protocol.OpACLEdit)
	if refused == nil {
		c.omitStored(ctx, edits)
		failed = edits.send(ctx, c.broker, false, invalidDeny)
	}
	for i := range q.Creations {
		rule, invalid := ruleOfACL(&q.Creations[i])
		var out kmsg.CreateACLsResponseResult
		if err := cmp.Or(refused, invalid, failed[ruleKey(rule)]); err != nil {
			out.ErrorCode, out.ErrorMessage = accessError(err)
			c.warn("refused an ACL", "for_user", rule.Name, err) // a missing deny is easy to overlook
		}
		r.Results = append(r.Results, out)
	}
	return nil
}

// omitStored drops the additions that would change nothing. MirrorMaker sends all ACLs again and again, and a request
// that has timed out must get further when it is repeated.
func (c *conn) omitStored(ctx context.Context, edits ruleEdits) {
	rules, _ := c.rules(ctx) // without them, all additions are sent
	for _, rule := range rules {
		if key := ruleKey(rule); kafkaacl.Marked(rule.Rights) && edits[key]&^rule.Rights == 0 {
			delete(edits, key)
		}
	}
}

func (c *conn) deleteACLs(ctx context.Context, q *kmsg.DeleteACLsRequest, r *kmsg.DeleteACLsResponse) error {
	var rules []access.Rule
	refused := c.broker.mayManage(ctx, protocol.OpACLEdit)
	if refused == nil {
		rules, refused = c.rules(ctx)
	}
	edits := ruleEdits{}
	var keys []access.Rule // of the ACLs in the response, in its order
	r.Results = make([]kmsg.DeleteACLsResponseResult, len(q.Filters))
	for i := range q.Filters {
		filter, out := aclFilter(q.Filters[i]), &r.Results[i]
		if len(keys) >= maxDeletedACLs {
			refused = invalidACL("the earlier filters of the request match %d ACLs: send this one separately", len(keys))
		}
		if err := cmp.Or(refused, filter.check(), ctx.Err()); err != nil {
			out.ErrorCode, out.ErrorMessage = accessError(err)
			continue
		}
		for _, rule := range rules {
			for b := range filter.selected(&rule) {
				if err := c.request.reserveItems(ctx, 1, len(b.Principal)+len(b.ResourceName)); err != nil {
					return err
				}
				keys = append(keys, ruleKey(rule))
				edits[ruleKey(rule)] |= aclOperations[b.Operation]
				out.MatchingACLs = append(out.MatchingACLs, kmsg.DeleteACLsResponseResultMatchingACL{
					ResourceType: b.ResourceType, ResourceName: b.ResourceName, ResourcePatternType: b.ResourcePatternType,
					Principal: b.Principal, Host: b.Host, Operation: b.Operation, PermissionType: b.PermissionType})
			}
		}
	}
	failed := edits.send(ctx, c.broker, true, nil)
	for _, result := range r.Results {
		for i := range result.MatchingACLs {
			out := &result.MatchingACLs[i]
			out.ErrorCode, out.ErrorMessage = accessError(failed[keys[0]])
			keys = keys[1:]
		}
	}
	return nil
}
