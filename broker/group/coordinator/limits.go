package coordinator

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/group"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/commits"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// errClassicFull describes kafkawire.Full.
var errClassicFull = &protocol.Error{Code: protocol.Quota, Detail: "members or subscriptions of groups with a custom assignor", Setting: "group_members"}

// noteLimit logs err and reports it in health, if it says that a group has reached a limit.
func (s *Groups) noteLimit(name string, err error) {
	s.broker.Runtime().Groups.NoteLimit(name, err)
}

// noRoom is the error for a partition that has no room for another group.
func noRoom(topic string, number uint32) *protocol.Error {
	e := commits.TooManyGroups()
	e.Detail = fmt.Sprintf("groups of partition %s/%d", topic, number)
	return e
}

// ownerRefusal returns the error for members whose OWNER record a partition has refused with QUOTA. A lack of memory is
// reported as it is. Any other such refusal means that the partition has too many groups, and gets an error that names
// the partition.
func ownerRefusal(err error, topic string, number uint32) *protocol.Error {
	if rpc.OverMemoryBudget.Matches(err) {
		return code.Of(err)
	}
	return noRoom(topic, number)
}

// checkRoom refuses a join if some partition of the topics has no room for another group, because of its limit on
// groups or its memory budget. The group could neither own that partition nor commit in it. read gives the group's
// state in each partition.
func (s *Groups) checkRoom(topics []*broker.Topic, read snapshot) error {
	for _, t := range topics {
		states := read(t)
		if n := slices.IndexFunc(states, func(s state) bool { return s.Full }); n >= 0 {
			return noRoom(t.Name(), uint32(n))
		}
		if slices.ContainsFunc(states, func(s state) bool { return s.NoMemory }) {
			s.broker.Runtime().Memory.NoteRefusal(budget.Groups)
			return budget.Refusal(budget.Groups, t.Name())
		}
	}
	return nil
}

// checkClassicRoom is checkRoom for the first members of a classic group. Later ones are not delayed by calls to the
// leaders; a full partition refuses their commits.
func (s *Groups) checkClassicRoom(name string, subscribed []string) error {
	if s.rosters.Roster(name).Version != 0 {
		return nil
	}
	topics := appliedTopics(s.broker, subscribed)
	return s.checkRoom(topics, s.snapshot(name, topics...))
}

// refuseReaders ends the memberships that read a topic, with the error why. It is called when a limit keeps the group
// from owning a partition of that topic, for which they would otherwise wait forever; mu is held.
func (g *coordinator) refuseReaders(now int64, topic string, why *protocol.Error) {
	g.groups.noteLimit(g.name, why)
	members, _ := g.machine.View()
	for _, m := range members {
		if !slices.Contains(m.Topics, topic) {
			continue
		}
		events := g.machine.Remove(now, m.ID)
		for i, e := range events {
			if e.Kind == group.EventEnd && e.Member == m.ID {
				events[i].Err = why
			}
		}
		g.add(events)
	}
}
