package kafka

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// The types of groups in ListGroups.
const (
	typeClassic  = "classic"
	typeConsumer = "consumer"
)

// listGroups lists the groups for which FindCoordinator names this gateway, because clients join the lists of all gateways.
func (c *conn) listGroups(ctx context.Context, q *kmsg.ListGroupsRequest, r *kmsg.ListGroupsResponse) error {
	up, self := c.nodes()
	here := func(group string) bool { return up.choose(group, 0) == self }
	groups, err := c.listConsumerGroups(ctx, q, here)
	if err == nil && passesFilter(q.TypesFilter, shareGroupType) {
		var shares []kmsg.ListGroupsResponseGroup
		shares, err = c.shareGroups(ctx)
		groups = append(groups, shares...)
	}
	switch {
	case err == nil:
		r.Groups = slices.DeleteFunc(groups, func(g kmsg.ListGroupsResponseGroup) bool {
			return !here(g.Group) || !passesFilter(q.StatesFilter, g.GroupState) || !passesFilter(q.TypesFilter, g.GroupType)
		})
	case transient(err):
		// Clients retry after this code.
		r.ErrorCode = kerr.CoordinatorNotAvailable.Code
	// A user who is denied gets an empty list without an error, as in Kafka.
	case !errors.Is(err, protocol.Denied):
		r.ErrorCode = groupCode(err)
	}
	return nil
}

func passesFilter(filter []string, value string) bool {
	return len(filter) == 0 || slices.ContainsFunc(filter, func(s string) bool { return strings.EqualFold(s, value) })
}

// groupsAfter returns the page of consumer groups whose names follow after. In Kafka, a user with the ACL Describe on
// the cluster sees all groups. GROUP_LIST shows only those that the user may describe, so for such a user the
// coordinator is asked first.
func (c *conn) groupsAfter(ctx context.Context, after string) (page protocol.GroupListReply, err error) {
	rights, err := c.broker.rights(ctx, access.ResourceCluster, "")
	if err != nil {
		return page, err
	}
	if rights&access.ListAccess != 0 { // the ACL Describe on the cluster
		reply, err := c.callGroup(ctx, "", kafkawire.GroupCall{Verb: kafkawire.List, After: []byte(after)})
		if err == nil {
			err = page.Decode(reply.Page)
		}
		return page, err
	}
	err = c.broker.ask(ctx, protocol.OpGroupList, protocol.GroupsComplete, "", &protocol.TopicList{After: after}, &page)
	return page, err
}

// listConsumerGroups lists the groups of the classic and the consumer protocol for which wanted is true. The broker's
// list lacks Kafka's protocol type and group type, so a group with members costs a further request if the response
// needs those.
func (c *conn) listConsumerGroups(ctx context.Context, q *kmsg.ListGroupsRequest, wanted func(group string) bool) (groups []kmsg.ListGroupsResponseGroup, err error) {
	if !passesFilter(q.TypesFilter, typeClassic) && !passesFilter(q.TypesFilter, typeConsumer) {
		return nil, nil
	}
	// Members that subscribe to no topic are known only to this gateway, and keep their group from being Empty.
	idle := c.server.members.withoutTopics()
	for after := ""; ; {
		page, err := c.groupsAfter(ctx, after)
		if err != nil {
			return nil, err
		}
		if err := c.request.reserveItems(ctx, len(page.Items), len(page.Items)*protocol.MaxGroup); err != nil {
			return nil, err
		}
		for _, g := range page.Items {
			after = g.Name
			if !wanted(g.Name) {
				continue
			}
			// A group with partitions has the protocol type "consumer", and only version 5 needs more than that.
			var details kafkawire.GroupReply
			if g.Members > 0 && (g.Partitions == 0 || q.Version >= 5) {
				details, err = c.callGroup(ctx, g.Name, kafkawire.GroupCall{Verb: kafkawire.Describe, Brief: true})
				if err != nil {
					return nil, kerr.CoordinatorNotAvailable
				}
			}
			out := kmsg.ListGroupsResponseGroup{Group: g.Name, ProtocolType: cmp.Or(details.Type, consumerProtocol),
				GroupType: typeClassic, GroupState: groupState(g, len(idle[g.Name]))}
			if details.HasConsumers {
				out.GroupType, out.GroupState = typeConsumer, consumerGroupState(g)
			}
			groups = append(groups, out)
		}
		if !page.More || len(page.Items) == 0 {
			return groups, nil
		}
	}
}
