package coordinator

import (
	"cmp"
	"slices"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/group"
	"github.com/millrace-mq/millrace/broker/partition/commits"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/storage/offset"
)

// groupPageBytes is the approximate size limit of a page of groups, which must fit in a control frame.
const groupPageBytes = 60_000

// errIncomplete names no partition, because the user may have no right to know of it.
var errIncomplete = &protocol.Error{Code: protocol.NoQuorum, Detail: "the answer would be incomplete, because a partition has no leader that answers",
	Hint: "see millrace cluster status"}

// List returns a page of the groups that have members or committed offsets, sorted by name. In a cluster it omits groups
// that are known only in partitions whose leaders do not answer.
func (s *Groups) List(m *protocol.TopicList) protocol.GroupListReply {
	page, _ := s.ListComplete(m) // the page is valid with the error too
	return page
}

// ListComplete is like List, but also returns protocol.NoQuorum if the page may lack groups.
func (s *Groups) ListComplete(m *protocol.TopicList) (page protocol.GroupListReply, err error) {
	limit, size := pageLimit(m.Limit), 0
	var names []string
	if s.leaders == nil {
		names = s.broker.Runtime().Offsets.GroupsAfter(m.After, limit+1)
	} else if names, err = s.leaders.names(call{Verb: verbGroups, Group: m.After}); err != nil {
		err = errIncomplete
	}
	// Add the groups that have members but no offsets. If the stored names already fill the page, later names are left
	// for the next page, or stored names in between would be skipped.
	full := len(names) > limit
	for _, g := range s.list() {
		if g.name > m.After && (!full || g.name < names[limit]) {
			names = append(names, g.name)
		}
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		// 23 is the size of an encoded entry without its name.
		if size += len(name) + 23; len(page.Items) == limit || size > groupPageBytes {
			page.More = true
			break
		}
		entry := protocol.GroupSummary{Name: name}
		if g := s.find(name); g != nil && g.lock() {
			entry = g.summary(nil)
			g.unlock()
		}
		page.Items = append(page.Items, entry)
	}
	return page, err
}

// pageLimit returns the number of items in a page. A request for 0 gets the maximum.
func pageLimit(asked uint32) int {
	if asked == 0 {
		return protocol.MaxGroupItems
	}
	return int(min(asked, protocol.MaxGroupItems))
}

// summary returns the group's entry in a list of groups. It does not count the hidden topics (nil = none). A group with
// classic members is described by their assignments; mu is held.
func (g *coordinator) summary(hidden func(topic string) bool) protocol.GroupSummary {
	s := protocol.GroupSummary{Name: g.name, Phase: protocol.GroupPhase(g.machine.Phase()), Members: uint32(g.machine.Members()), Epoch: g.machine.Epoch()}
	if status := g.classic.Status(); status.Members > 0 {
		s.Phase, s.Members, s.Epoch = protocol.GroupReconciling, s.Members+uint32(status.Members), uint64(status.Generation)
		if status.State == kafkawire.Stable {
			s.Phase = protocol.GroupStable
		}
		topics := make(map[string]bool)
		for _, m := range g.classic.View() {
			for name, partitions := range m.Partitions {
				if hidden == nil || !hidden(name) {
					topics[name] = true
					s.Partitions += uint32(len(partitions))
				}
			}
		}
		s.Topics = uint32(len(topics))
		return s
	}
	for name, synced := range g.topics {
		if g.machine.Knows(name) && (hidden == nil || !hidden(name)) {
			s.Topics++
			s.Partitions += uint32(synced.count)
		}
	}
	return s
}

// view lists the group's members, by id, and its partitions, for a description of the group. Classic members, whose own
// leader assigns their partitions, are converted to the same form as the native ones; mu is held.
func (g *coordinator) view() ([]group.MemberView, []group.PartitionView) {
	members, partitions := g.machine.View()
	stable := g.classic.Status().State == kafkawire.Stable
	for _, m := range g.classic.View() {
		v := group.MemberView{ID: m.ID, Instance: m.Instance, Client: m.Client, Phase: group.PhaseWaiting, Since: m.Since, Heard: m.Heard,
			Deadline: m.Heard + int64(m.Session), Session: int64(m.Session), Topics: m.Topics}
		switch {
		case stable:
			v.Phase = group.PhaseStable
		case m.Awaited:
			v.Phase = group.PhaseRevoking
		}
		for topic, numbers := range m.Partitions {
			v.Owned += len(numbers)
			for _, n := range numbers {
				partitions = append(partitions, group.PartitionView{Grant: group.Grant{Partition: group.Partition{Topic: topic, Number: uint32(n)}}, Owner: m.ID, Target: m.ID})
			}
		}
		members = append(members, v)
	}
	slices.SortFunc(members, func(a, b group.MemberView) int { return cmp.Compare(a.ID, b.ID) })
	return members, partitions
}

// Conceal corrects the numbers of topics and partitions in a group's summary and in its listed members, so that they do
// not reveal topics that the user may not see.
func (s *Groups) Conceal(entry *protocol.GroupSummary, listed []protocol.GroupMember, hidden func(topic string) bool) {
	var visible protocol.GroupSummary
	var members []group.MemberView
	var partitions []group.PartitionView
	if g := s.find(entry.Name); g != nil && g.lock() {
		visible = g.summary(hidden)
		if len(listed) > 0 {
			members, partitions = g.view()
		}
		g.unlock()
	}
	entry.Topics, entry.Partitions = visible.Topics, visible.Partitions
	// Count the visible topics and the visible owned partitions of each member.
	topics, owned := make(map[uint64]uint32), make(map[uint64]uint32)
	for _, k := range members {
		for _, name := range k.Topics {
			if !hidden(name) {
				topics[k.ID]++
			}
		}
	}
	for _, p := range partitions {
		if !hidden(p.Topic) {
			owned[p.Owner]++
		}
	}
	for i := range listed {
		k := &listed[i]
		k.Topics, k.Owned = topics[k.Member], owned[k.Member]
	}
}

// Describe returns a page of a group: its members, then its positions in the topics that may be shown; nil = all.
//
// Errors: protocol.BadName. An unknown group is empty, not an error.
func (s *Groups) Describe(name string, m *protocol.GroupDescribe, shown func(topic string) bool) (protocol.GroupInfo, error) {
	return s.describe(name, m, shown, false)
}

// DescribeComplete is like Describe, but returns protocol.NoQuorum if the page may lack a topic in which the group has
// positions.
func (s *Groups) DescribeComplete(name string, m *protocol.GroupDescribe, shown func(topic string) bool) (protocol.GroupInfo, error) {
	return s.describe(name, m, shown, true)
}

// describe returns one page of a group, starting after the cursor in m: first its members, then its partitions with
// their owners and lags. With complete, a partition whose leader does not answer is an error if it could hide that the
// group reads the topic.
func (s *Groups) describe(name string, m *protocol.GroupDescribe, shown func(topic string) bool, complete bool) (protocol.GroupInfo, error) {
	info := protocol.GroupInfo{Summary: protocol.GroupSummary{Name: name}}
	if err := protocol.ValidGroup(name); err != nil {
		return info, err
	}
	owned := make(map[group.Partition]group.PartitionView)
	now := s.broker.Steady()
	toWallTime := s.broker.Now() - now // converts the machine's steady times to times since 1970
	page := groupPage{left: pageLimit(m.Limit), bytes: groupPageBytes - len(name)}
	// First part: the summary and the members. A group that has only offsets has no coordinator here.
	if g := s.lockExisting(name); g != nil {
		members, partitions := g.view()
		c := g.machine.Counts()
		info.Summary = g.summary(nil)
		info.Targets, info.Moves, info.Granted, info.Forced, info.Failed, info.Expired = c.Targets, c.Moves, c.Granted, c.Forced, c.Failed, c.Expired
		g.unlock()
		for _, p := range partitions {
			owned[p.Partition] = p
		}
		for i := range members {
			k := &members[i]
			if k.ID <= m.Member {
				continue
			}
			// 45 here and 59 below are the sizes of the encoded entries without their texts.
			if !page.room(45 + len(k.Instance) + len(k.Client)) {
				info.More = true
				return info, nil
			}
			info.Members = append(info.Members, protocol.GroupMember{Member: k.ID, Instance: k.Instance, Client: k.Client, Phase: protocol.GroupPhase(k.Phase),
				Since: uint64(k.Since + toWallTime), Deadline: uint64(k.Deadline + toWallTime),
				SessionMillis: millis(k.Session), QuietMillis: millis(max(now-k.Heard, 0)), Owned: uint32(k.Owned), Topics: uint32(len(k.Topics))})
		}
	}
	// Second part: the partitions, topic by topic.
	topics, err := s.topicsToDescribe(name, owned)
	if err != nil && complete {
		return info, errIncomplete
	}
	for _, t := range topics {
		if t.Name() < m.Topic || shown != nil && !shown(t.Name()) {
			continue
		}
		states, lagIn := s.lags(t, name)
		// A partition is listed if the coordinator knows it, or if the group has a state in any partition of the topic
		// (reads). lagIn returns nil for a partition that could not be read.
		reads := slices.ContainsFunc(states, func(s state) bool { return s.knows() })
		for n := range uint32(len(states)) {
			view, known := owned[group.Partition{Topic: t.Name(), Number: n}]
			// The group seems not to read the topic, but this partition did not answer and might show otherwise.
			if complete && s.leaders != nil && !reads && lagIn(n) == nil {
				return info, errIncomplete
			}
			// Skip the partitions before the cursor, and those with which the group has nothing to do.
			if t.Name() == m.Topic && n < m.Partition || !known && !reads {
				continue
			}
			if !page.room(59 + len(t.Name())) {
				info.More = true
				return info, nil
			}
			o := protocol.GroupOwnership{Topic: t.Name(), Partition: n, Epoch: states[n].Epoch, Owner: view.Owner, Target: view.Target, Moving: view.Moving,
				Committed: offset.None, Lag: protocol.LagUnreadable, LagMillis: protocol.LagUnknownMillis}
			if l := lagIn(n); l != nil {
				o.Committed, o.End, o.Lag, o.LagMillis = states[n].Committed, l.End, l.Records, l.Millis
			}
			info.Partitions = append(info.Partitions, o)
		}
	}
	return info, nil
}

// topicsToDescribe returns the topics that know a group or that its coordinator uses, in the order of their names.
// After an error some may be missing.
func (s *Groups) topicsToDescribe(name string, owned map[group.Partition]group.PartitionView) (topics []*broker.Topic, err error) {
	var names []string
	if s.leaders == nil {
		names = s.broker.TopicsOfGroup(name)
	} else {
		names, err = s.leaders.names(call{Verb: verbTopics, Group: name})
	}
	for p := range owned {
		names = append(names, p.Topic)
	}
	slices.Sort(names)
	return appliedTopics(s.broker, slices.Compact(names)), err
}

// lags returns a group's state in each partition of a topic, and a function that returns its lag in one of them, or nil
// if that cannot be read. On a standalone broker the function measures the lag only when it is called, so partitions
// that are not shown cost nothing.
func (s *Groups) lags(t *broker.Topic, name string) ([]state, func(partition uint32) *commits.Lag) {
	if s.leaders != nil {
		states := s.leaders.lags(t, name)
		return states, func(n uint32) *commits.Lag { return states[n].Lag }
	}
	states := s.snapshot(name, t)(t)
	started := slices.ContainsFunc(states, func(s state) bool { return s.Committed != offset.None })
	return states, func(n uint32) *commits.Lag { return lagOf(t.Partitions()[n], states[n].Committed, started) }
}

// groupPage is the room that is left in a page, in items and in bytes.
type groupPage struct{ left, bytes int }

// room takes the space for one item of that size, and reports whether it fits.
func (g *groupPage) room(size int) bool {
	g.left--
	g.bytes -= size
	return g.left >= 0 && g.bytes >= 0
}
