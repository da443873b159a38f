package monitor

import (
	"context"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/partition"
)

// groupFacts is what one node knows of a group, as a leader of partitions or as the coordinator.
type groupFacts struct {
	Members int
	Topics  []string
	Failing []activity.FailingRecord `json:",omitempty"`
}

// groupFacts returns the topics in which this node knows a group, and also its members if this node is the coordinator.
func (m *Monitor) groupFacts(name string) (f groupFacts) {
	if c := m.options.Cluster; c == nil || c.MetaLeader() == c.Self() {
		f.Members, f.Topics = m.options.Groups.Membership(name)
		f.Failing = m.options.Groups.Failing(name)
		slices.SortFunc(f.Failing, activity.LongestFailingFirst)
		f.Failing = f.Failing[:min(len(f.Failing), maxReportedHolds)]
	}
	f.Topics = append(f.Topics, m.options.Broker.TopicsOfGroup(name)...)
	return f
}

// GroupsOf returns the sorted names of the groups that any available partition of a topic knows. Only a partition's
// leader knows its groups, so it fails unless all leaders answer.
func (m *Monitor) GroupsOf(ctx context.Context, t *broker.Topic) (groups []string, err error) {
	leaders := slices.Sorted(maps.Keys(m.byLeader(t, new(activity.Coverage))))
	for _, r := range m.ask(ctx, leaders, func(uint64) *query { return &query{GroupsOf: t.Name()} }) {
		if r.err != nil {
			return nil, r.err
		}
		for _, name := range r.GroupsOf {
			groups = append(groups, string(name))
		}
	}
	slices.Sort(groups)
	return slices.Compact(groups), nil
}

// localGroupsOf returns the groups that a topic knows on this node.
func (m *Monitor) localGroupsOf(topic string) (names [][]byte) {
	t, err := m.options.Broker.Topic(topic)
	if err != nil {
		return nil
	}
	for _, name := range t.Groups() {
		names = append(names, []byte(name))
	}
	return names
}

// groupPart asks a node about a group in those partitions of a topic that it leads.
type groupPart struct {
	Group      []byte
	Topic      string
	Partitions []uint32

	index int // among the groups that the asking node explains
}

// readGroup measures a group in the requested partitions. It leaves out those that this node cannot read.
func (m *Monitor) readGroup(q *groupPart) (sum activity.GroupReading) {
	t, err := m.options.Broker.Topic(q.Topic)
	if err != nil {
		return sum
	}
	group, parts, before := string(q.Group), t.Partitions(), m.lastProgress()
	for _, n := range q.Partitions {
		if int(n) < len(parts) && parts[n].PartLog().Unavailable() == nil {
			sum.Add(before.of(group, parts[n]).advanced(parts[n], group, m.options.Broker.Steady()).reading(parts[n], partition.InFull))
		}
	}
	return sum
}

// findGroups asks all nodes what they know of the named groups, and returns for each group its number of members and
// its topics. complete is false if a node that is up gave no answer, so that topics may be missing.
func (m *Monitor) findGroups(ctx context.Context, names []string) (facts []groupFacts, complete bool) {
	var q query
	for _, name := range names {
		q.Groups = append(q.Groups, []byte(name))
	}
	facts, complete = make([]groupFacts, len(names)), true
	members, replies := m.askAll(ctx, &q)
	for n, r := range replies {
		if len(r.Groups) != len(names) {
			complete = complete && !members[n].Node.Up
			continue
		}
		for i, f := range r.Groups {
			facts[i].Members += f.Members
			facts[i].Topics = append(facts[i].Topics, f.Topics...)
			facts[i].Failing = append(facts[i].Failing, f.Failing...)
		}
	}
	return facts, complete
}

// Groups explains the lag of consumer groups, counting only the topics that shown accepts. It first asks all nodes
// which topics each group reads, and then has the leaders measure the groups in their partitions. If a node did not
// answer, a group that looks fine is reported as Unknown, because it may read more topics.
func (m *Monitor) Groups(ctx context.Context, names []string, shown func(topic string) bool, rights Rights) []activity.GroupActivity {
	facts, complete := m.findGroups(ctx, names)
	sums, coverage, parts := make([]activity.GroupReading, len(names)), make([]activity.Coverage, len(names)), map[uint64][]groupPart{}
	for i, f := range facts {
		sums[i].Active = f.Members > 0
		slices.Sort(f.Topics)
		for _, topic := range slices.Compact(f.Topics) {
			t, err := m.options.Broker.Topic(topic)
			if err != nil || !shown(topic) {
				continue
			}
			for node, led := range m.byLeader(t, &coverage[i]) {
				parts[node] = append(parts[node], groupPart{[]byte(names[i]), topic, led, i})
			}
		}
	}
	nodes := slices.Sorted(maps.Keys(parts))
	for n, r := range m.ask(ctx, nodes, func(node uint64) *query { return &query{Lags: parts[node]} }) {
		for k, part := range parts[nodes[n]] {
			if k < len(r.Lags) {
				sums[part.index].Add(&r.Lags[k])
			}
		}
	}
	list := make([]activity.GroupActivity, len(names))
	for i := range list {
		sums[i].Transaction.HideID(rights.NamedID)
		list[i] = activity.ExplainGroup(&sums[i], coverage[i])
		list[i].NoteFailing(names[i], visibleFailing(facts[i].Failing, shown, rights))
		if !complete && !list[i].State.NeedsAttention() {
			list[i].State, list[i].Diagnosis = activity.Unknown, "The group may read more topics: a node did not answer in time."
		}
	}
	return list
}

// byLeader groups the available partitions of a topic by their leaders. It counts all partitions in c, and those
// without a leader as unavailable.
func (m *Monitor) byLeader(t *broker.Topic, c *activity.Coverage) map[uint64][]uint32 {
	led := map[uint64][]uint32{}
	for _, p := range t.Partitions() {
		node := m.leaderOf(t, p)
		led[node] = append(led[node], p.Number())
		c.Partitions++
	}
	c.Unavailable += len(led[0])
	delete(led, 0)
	return led
}
