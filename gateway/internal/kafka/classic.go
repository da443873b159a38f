package kafka

import (
	"cmp"
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// In a classic group a member computes the assignment.
// The broker coordinates it, and the gateway only translates, so each request of a member may go through any gateway.

// isClassicGroup reports whether a native member was refused because its group is a classic one.
func isClassicGroup(err error) bool {
	e, ok := errors.AsType[*protocol.Error](err)
	return ok && e.Setting == kafkawire.SettingClassic
}

// callerOf checks the group name and the member ID of a request, and returns the member in the form that the broker's
// coordinator expects. An empty member ID is accepted together with an instance ID, because operators remove static
// members by their instance alone.
func callerOf(group, name string, instance *string, generation int32) (kafkawire.Caller, error) {
	id, err := parseMemberID(name)
	caller := kafkawire.Caller{Member: uint64(id), Instance: *cmp.Or(instance, new("")), Generation: generation}
	if name == "" && caller.Instance != "" {
		err = nil
	}
	return caller, cmp.Or(checkGroup(group), err)
}

// tellGroup sends a group's coordinator a request that needs no arguments beyond the member, such as a heartbeat, and
// returns only its error. name is the member ID.
func (c *conn) tellGroup(ctx context.Context, verb kafkawire.Verb, group, name string, instance *string, generation int32) error {
	caller, err := callerOf(group, name, instance, generation)
	if err == nil {
		_, err = c.callGroup(ctx, group, kafkawire.GroupCall{Verb: verb, Caller: caller})
	}
	return err
}

// joinClassic joins a group in which a member assigns the partitions. It waits for as long as the rebalance takes,
// which the members' rebalance timeouts bound.
func (c *conn) joinClassic(ctx context.Context, q *kmsg.JoinGroupRequest, r *kmsg.JoinGroupResponse, id memberID, sub subscription) error {
	// A client without a member ID is a new process, and replaces the member with its instance name (Restarts). A
	// client whose ID was not just issued takes itself for a member, and is refused if it no longer is one (Known).
	j := &kafkawire.Joining{Type: q.ProtocolType, Topics: sub.topics, Client: sub.client, Host: sub.host, Session: sub.session, Rebalance: sub.rebalance,
		Restarts: q.MemberID == "", Known: isClassicID(q.MemberID) && !id.issuedWithin(sub.session)}
	for _, p := range q.Protocols {
		j.Protocols = append(j.Protocols, kafkawire.Protocol{Name: p.Name, Metadata: p.Metadata})
	}
	caller := kafkawire.Caller{Member: uint64(id), Instance: *cmp.Or(q.InstanceID, new(""))}
	join := kafkawire.GroupCall{Verb: kafkawire.Join, Caller: caller, Joining: j}
	joined, err := c.callGroup(ctx, q.Group, join)
	err = c.broker.blameTopic(ctx, err, protocol.OpGroupHeartbeat, q.Group)
	// Pending means that the rebalance is still running. That can outlast ctx, so the calls use c.waits instead.
	for joined.Outcome == kafkawire.Pending {
		joined, err = c.callGroup(c.waits, q.Group, kafkawire.GroupCall{Verb: kafkawire.AwaitJoin, Caller: caller})
		if joined.Outcome == kafkawire.Rebalancing { // a new coordinator lacks the member's protocols
			joined, err = c.callGroup(c.waits, q.Group, join)
		}
	}
	if err != nil {
		return err
	}
	r.ProtocolType, r.Protocol, r.Generation = &joined.Type, &joined.Protocol, joined.Generation
	r.LeaderID, r.MemberID = memberID(joined.Leader).classic(), id.classic()
	for _, m := range joined.Members {
		r.Members = append(r.Members, kmsg.JoinGroupResponseMember{MemberID: memberID(m.ID).classic(), InstanceID: nullIfEmpty(m.Instance), ProtocolMetadata: m.Metadata})
	}
	return nil
}

func nullIfEmpty(s string) *string {
	if s == "" {
		return nil
	}
	return &s
}

// syncClassic serves SyncGroup for a classic member. The group's leader passes the assignments of all members to the
// coordinator, and the other members wait until it has. Each gets its own assignment.
func (c *conn) syncClassic(ctx context.Context, q *kmsg.SyncGroupRequest, r *kmsg.SyncGroupResponse) error {
	caller, err := callerOf(q.Group, q.MemberID, q.InstanceID, q.Generation)
	if err != nil {
		return err
	}
	request := kafkawire.GroupCall{Verb: kafkawire.Sync, Caller: caller, Assignments: map[uint64]kafkawire.MemberAssignment{}}
	for _, a := range q.GroupAssignment {
		id, err := parseMemberID(a.MemberID)
		if err != nil { // Kafka also ignores an assignment for an unknown member
			continue
		}
		if request.Assignments[uint64(id)], err = c.assignmentOf(ctx, a.MemberAssignment); err != nil {
			return err
		}
	}
	synced := kafkawire.GroupReply{Outcome: kafkawire.Pending}
	for synced.Outcome == kafkawire.Pending {
		if synced, err = c.callGroup(c.waits, q.Group, request); err != nil {
			return err
		}
		request.Assignments = nil // only a follower waits
	}
	if *cmp.Or(q.ProtocolType, &synced.Type) != synced.Type || *cmp.Or(q.Protocol, &synced.Protocol) != synced.Protocol {
		return kerr.InconsistentGroupProtocol
	}
	r.ProtocolType, r.Protocol, r.MemberAssignment = &synced.Type, &synced.Protocol, synced.Assignment
	return nil
}

// assignmentOf wraps the assignment that a group's leader has computed for one member. The broker treats the bytes as
// opaque, so they are also decoded here into a list of partitions, which lets operators see who owns what. Bytes that
// are not a consumer's assignment are passed on without that list.
func (c *conn) assignmentOf(ctx context.Context, assignment []byte) (kafkawire.MemberAssignment, error) {
	assigned := kafkawire.MemberAssignment{Assignment: assignment, Partitions: map[string][]int32{}}
	if err := c.request.reserve(ctx, decodeGrowth*len(assignment)); err != nil {
		return assigned, err
	}
	defer c.request.unreserve(decodeGrowth * len(assignment))
	var decoded kmsg.ConsumerMemberAssignment
	if decoded.ReadFrom(assignment) != nil {
		return assigned, nil
	}
	for _, t := range decoded.Topics {
		if checkTopic(t.Topic) == nil && len(t.Partitions) > 0 && len(t.Partitions) <= protocol.MaxPartitions {
			assigned.Partitions[t.Topic] = t.Partitions
		}
	}
	return assigned, nil
}
