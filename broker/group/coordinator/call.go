package coordinator

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/broker/group"
	"github.com/millrace-mq/millrace/broker/group/sharegroup"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// This file serves the group requests of the Kafka gateway. The broker assigns the partitions of native members.
// Classic members are Kafka clients that assign their own, and are stored in a roster.

// Call executes the whole request of a GROUP_CALL or GROUP_INSPECT and returns the whole reply. The caller has checked
// the right on the group. allow returns an error for a topic that the user may not read or, for GROUP_INSPECT, describe;
// it is called on the caller's goroutine.
func (s *Groups) Call(ctx context.Context, op protocol.Opcode, user, name string, request []byte, allow func(topic string) error) ([]byte, error) {
	var q kafkawire.GroupCall
	if err := json.Unmarshal(request, &q); err != nil {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%s: %v", op, err)}
	}
	if err := protocol.ValidGroup(name); err != nil && !q.Verb.Lists() {
		return nil, err
	}
	// The opcode has decided which right was checked, so it must match the kind of verb. Offsets may use either opcode.
	if q.Verb != kafkawire.Offsets && q.Verb.Inspects() != (op == protocol.OpGroupInspect) {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%s does not take the verb %.20q", op, q.Verb)}
	}
	if n := len(q.Offsets); n > kafkawire.MaxOffsets {
		return nil, &protocol.Error{Code: protocol.TooLarge, Detail: "offsets of GROUP_CALL", Actual: uint64(n), Limit: kafkawire.MaxOffsets, Setting: "group_call_offsets"}
	}
	q.SetUser(user)
	if err := sharegroup.Authorize(ctx, op, name, &q); err != nil {
		return nil, err
	}
	r, err := s.execute(ctx, name, &q, sharegroup.TopicCheck(ctx, &q, allow))
	// A refusal at a limit is noted, so that health can report it to operators.
	if r.Outcome == kafkawire.Full && q.Sharing == nil {
		s.noteLimit(name, errClassicFull)
	}
	if err != nil {
		s.noteLimit(name, err)
		return nil, err
	}
	return json.Marshal(r)
}

// execute runs one verb of a group call from the Kafka gateway. A call on behalf of a member first confirms that this
// node is still the coordinator.
func (s *Groups) execute(ctx context.Context, name string, q *kafkawire.GroupCall, allow func(string) error) (r kafkawire.GroupReply, err error) {
	// The call concerns a share group, which is Kafka's form of a queue.
	if q.Sharing != nil {
		return s.executeShare(ctx, name, q)
	}
	if q.Caller != (kafkawire.Caller{}) {
		if err := s.confirmCoordinator(ctx); err != nil {
			return r, err
		}
	}
	// decide runs a step that has only an outcome under the group's lock, and waits while that outcome is Pending.
	decide := func(f func(g *coordinator, now int64) kafkawire.Outcome) (kafkawire.GroupReply, error) {
		return s.poll(ctx, name, func(g *coordinator, now int64) kafkawire.GroupReply { return kafkawire.GroupReply{Outcome: f(g, now)} })
	}
	hidden := func(topic string) bool { return allow(topic) != nil }
	switch q.Verb {
	case kafkawire.Join:
		if err := s.prepareJoin(name, q, allow); err != nil {
			return r, err
		}
		r, err = decide(func(g *coordinator, now int64) kafkawire.Outcome { return g.joinClassic(now, q) })
		if err != nil || r.Outcome != kafkawire.OK {
			return r, err
		}
		// The join was accepted. Its reply waits for the rebalance, as that of AwaitJoin does.
		fallthrough
	case kafkawire.AwaitJoin:
		return s.poll(ctx, name, func(g *coordinator, now int64) kafkawire.GroupReply { return g.classic.AwaitJoin(now, q.Caller) })
	case kafkawire.MayJoin:
		return decide(func(g *coordinator, _ int64) kafkawire.Outcome { return g.nativesYield(q.Caller) })
	case kafkawire.Sync:
		// The assignments from the group's leader count against the user's memory.
		if len(q.Assignments) > 0 && s.classicBytes.Room(q.User, maxClassicBytes) < 0 {
			return kafkawire.GroupReply{Outcome: kafkawire.Full}, nil
		}
		return s.poll(ctx, name, func(g *coordinator, now int64) kafkawire.GroupReply {
			return g.classic.Sync(now, q.Caller, q.Assignments)
		})
	case kafkawire.Heartbeat:
		return decide(func(g *coordinator, now int64) kafkawire.Outcome { return g.classic.Heartbeat(now, q.Caller) })
	case kafkawire.Remove:
		if err := s.restoreNatives(name); err != nil {
			return r, err
		}
		r, err = decide(func(g *coordinator, now int64) kafkawire.Outcome { return g.remove(now, q.Caller) })
		if err == nil && !q.More { // whatever the outcome, because earlier removals rely on this wait
			s.AwaitRecords(ctx, name)
		}
		return r, err
	case kafkawire.Find:
		if err := s.restoreNatives(name); err != nil {
			return r, err
		}
		return s.poll(ctx, name, func(g *coordinator, _ int64) kafkawire.GroupReply { return g.findMember(q.Caller, hidden) })
	case kafkawire.Commit:
		return s.commit(ctx, name, q, allow)
	case kafkawire.Hold:
		return s.holdOffsets(ctx, name, q, allow)
	case kafkawire.Offsets:
		r.Offsets = s.eachOffset(ctx, call{Verb: verbOffsets, Stable: q.Stable, Name: []byte(name)}, q.Offsets, allow)
		return r, nil
	case kafkawire.List:
		return s.listForGateway(ctx, q)
	case kafkawire.Describe:
		return s.poll(ctx, name, func(g *coordinator, _ int64) kafkawire.GroupReply { return g.inspect(hidden, q.Brief) })
	}
	return r, &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("GROUP_CALL with the verb %.20q", q.Verb)}
}

// listForGateway returns the next page of groups that the user may list, and skips pages that have none. The entries
// leave out the groups' topics, which the user may have no right to see.
func (s *Groups) listForGateway(ctx context.Context, q *kafkawire.GroupCall) (kafkawire.GroupReply, error) {
	if !s.coordinates() {
		return kafkawire.GroupReply{}, errNotCoordinator
	}
	next := protocol.TopicList{After: string(q.After)}
	shown := protocol.GroupListReply{More: true}
	for shown.More && len(shown.Items) == 0 {
		page, err := s.ListComplete(&next)
		if err != nil {
			return kafkawire.GroupReply{}, err
		}
		shown.More = page.More
		for _, g := range page.Items {
			next.After = g.Name
			if sharegroup.MayList(ctx, q, g.Name) {
				shown.Items = append(shown.Items, protocol.GroupSummary{Name: g.Name, Phase: g.Phase, Members: g.Members})
			}
		}
	}
	return kafkawire.GroupReply{Page: shown.AppendTo(nil)}, nil
}

// prepareJoin does the part of a classic join that needs no coordinator lock. It validates the request, checks rights
// and limits, and restores the group's native members, which the join may have to wait for.
func (s *Groups) prepareJoin(name string, q *kafkawire.GroupCall, allow func(string) error) error {
	if err := checkJoining(name, q); err != nil {
		return err
	}
	for _, topic := range q.Joining.Topics {
		if err := allow(topic); err != nil {
			return err
		}
	}
	if err := s.checkClassicRoom(name, q.Joining.Topics); err != nil {
		return err
	}
	return s.restoreNatives(name)
}

// restoreNatives makes sure that the coordinator knows the members that owned the group's partitions before a restart
// or a failover. A group with a stored roster has classic members instead, and needs nothing.
func (s *Groups) restoreNatives(name string) error {
	if s.rosters.Roster(name).Version != 0 {
		return nil
	}
	return s.Restore(name)
}

// inspect describes the group and its members for the gateway, without the topics that the user may not see. brief
// leaves out the members. mu is held.
func (g *coordinator) inspect(hidden func(topic string) bool, brief bool) kafkawire.GroupReply {
	status := g.classic.Status()
	r := kafkawire.GroupReply{State: status.State, Type: status.Type, Protocol: status.Protocol}
	members, _ := g.machine.View()
	// Only members of Kafka's consumer protocol have details.
	r.HasConsumers = slices.ContainsFunc(members, func(m group.MemberView) bool { return m.Details != "" })
	if brief {
		return r
	}
	for _, m := range g.classic.View() {
		concealed := slices.ContainsFunc(m.Topics, hidden)
		for topic := range m.Partitions {
			concealed = concealed || hidden(topic)
		}
		// The member uses a topic that the user may not see. The name cannot be cut out of the bytes that its client sent,
		// so all of them are withheld.
		if concealed {
			m.Metadata, m.Assignment = nil, nil
		}
		m.Topics = nil
		r.Members = append(r.Members, m.Member)
	}
	// A group with classic members is described by them alone.
	if status.Members > 0 {
		return r
	}
	// Otherwise describe the native members, whose partitions the broker assigns.
	r.Protocol = g.machine.Assignor()
	hosts := map[uint64]string{}
	for _, k := range g.members {
		hosts[k.member] = k.options.Host
	}
	// The lists of topics could make the reply too large, so they share a budget in bytes of JSON.
	room := kafkawire.MaxRequest
	for _, m := range members {
		r.Partial = r.Partial || slices.ContainsFunc(m.Topics, hidden)
		for _, topic := range m.Topics {
			room -= len(topic) + len(`"",`)
		}
		// The budget is spent, so the list is left out. The gateway then shows the topics in which the member owns
		// partitions.
		if room < 0 {
			m.Topics = nil
		}
		r.Members = append(r.Members, describeNative(m, hosts[m.ID], hidden))
	}
	return r
}
