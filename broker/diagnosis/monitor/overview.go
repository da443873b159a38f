package monitor

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/protocol/access"
)

// Overview returns what needs attention on all nodes, as far as a user may describe it. The nodes' last samples choose
// the queues and groups, whose figures are then read afresh.
func (m *Monitor) Overview(ctx context.Context, viewer Viewer, rights Rights) (activity.Overview, error) {
	o := activity.Overview{Problems: []activity.Problem{}, Queues: []activity.NamedQueue{}, DeadLetters: []activity.NamedQueue{}, Groups: []activity.LaggedGroup{}}
	visible, err := m.options.Visible(ctx, viewer)
	if err != nil {
		return o, err
	}
	members, replies := m.askAll(ctx, &query{Summary: &viewer.User, Viewer: viewer})
	var backlogs, deadLetters, lags []ranked
	var unread []unreadTopic
	var allQueues, allDeadLetters, allGroups census
	for i, r := range replies {
		if r.Summary == nil {
			o.Unmeasured++
			continue
		}
		for _, p := range r.Summary.Problems {
			problem := activity.Problem{Node: members[i].Node.Client, Check: p.Check, Topic: p.Topic, Text: p.Text}
			// Each leader of a topic reports that it is unread. Without the node's name, those reports merge into one.
			if p.Check == checkUnread {
				problem.Node = ""
			}
			if !slices.Contains(o.Problems, problem) {
				o.Problems = append(o.Problems, problem)
			}
		}
		backlogs, deadLetters = append(backlogs, r.Summary.Backlogs...), append(deadLetters, r.Summary.DeadLetters...)
		lags = append(lags, r.Summary.Lags...)
		unread = append(unread, r.Summary.Unread...)
		allQueues.add(r.Summary.AllQueues)
		allDeadLetters.add(r.Summary.AllDeadLetters)
		allGroups.add(r.Summary.AllGroups)
	}
	backlogs, deadLetters, lags = mostUrgent(backlogs, offered), mostUrgent(deadLetters, listed), mostUrgent(lags, offered)
	o.More = activity.Unlisted{Queues: allQueues.beyond(backlogs), DeadLetters: allDeadLetters.beyond(deadLetters), Groups: allGroups.beyond(lags)}
	m.listQueues(ctx, &o, slices.Concat(backlogs, deadLetters), rights)
	m.listGroups(ctx, &o, lags, visible, rights)
	o.Doubts = m.doubts(visible, rights)
	o.Unread = m.listUnread(ctx, unread)
	if visible(access.ResourceCluster, "") {
		o.Cluster = m.describe(members, replies)
	}
	return o, nil
}

// listQueues diagnoses the candidates that the nodes have offered, and adds those that need attention to the overview,
// the most urgent first. It skips queues that were removed since the sample.
func (m *Monitor) listQueues(ctx context.Context, o *activity.Overview, candidates []ranked, rights Rights) {
	var refs []ref
	for _, q := range candidates {
		if m.options.Broker.HasSubscription(q.ID.Topic, q.ID.Generation) {
			refs = append(refs, q.ref)
		}
	}
	queues := m.explainNamed(ctx, refs, rights)
	slices.SortStableFunc(queues, func(a, b activity.NamedQueue) int {
		return cmp.Or(cmp.Compare(b.Urgency, a.Urgency), cmp.Compare(b.Ready+b.Retrying, a.Ready+a.Retrying))
	})
	for _, q := range queues {
		switch {
		case !q.State.NeedsAttention():
		case q.State == activity.DeadLetters:
			o.DeadLetters = append(o.DeadLetters, q)
		case len(o.Queues) < listed:
			o.Queues = append(o.Queues, q)
		default:
			o.More.Queues++
		}
	}
}

// listGroups diagnoses the candidate groups, and adds those that need attention to the overview, the most urgent first.
func (m *Monitor) listGroups(ctx context.Context, o *activity.Overview, candidates []ranked, visible Visible, rights Rights) {
	if len(candidates) == 0 {
		return
	}
	var names []string
	for i := range candidates {
		names = append(names, candidates[i].groupName())
	}
	for i, g := range m.Groups(ctx, names, func(topic string) bool { return visible(access.ResourceTopic, topic) }, rights) {
		// If a part of the group could not be measured now, use the lag from the samples.
		if g.Measured < g.Partitions || g.State == activity.Unknown {
			g.Lag = max(g.Lag, candidates[i].Size)
		}
		if g.State.NeedsAttention() {
			o.Groups = append(o.Groups, activity.LaggedGroup{Name: candidates[i].Name, Urgency: g.State.Urgency(), Lag: g.Lag, State: g.State, Diagnosis: g.Diagnosis})
		}
	}
	slices.SortStableFunc(o.Groups, func(a, b activity.LaggedGroup) int {
		return cmp.Or(cmp.Compare(b.Urgency, a.Urgency), cmp.Compare(b.Lag, a.Lag))
	})
	o.More.Groups += max(0, len(o.Groups)-listed)
	o.Groups = o.Groups[:min(len(o.Groups), listed)]
}

// describe builds the overview's table of nodes from their replies, and sums their load. The sum is marked as partial
// if a node has not reported.
func (m *Monitor) describe(members []Member, replies []reply) *activity.Cluster {
	own := m.current().node
	c := &activity.Cluster{Clustered: m.options.Cluster != nil, Topics: own.Topics, Partitions: own.Partitions, WithoutLeader: own.WithoutLeader}
	for i, r := range replies {
		node := members[i].Node
		switch {
		case r.Summary != nil:
			node.Usage = &r.Summary.Node.Usage
			c.Now.Add(&node.Usage.Load)
			c.UnderReplicated += node.Usage.UnderReplicated
		case r.err != nil:
			node.Error = cmp.Or(node.Error, r.err.Error())
		}
		c.Now.Partial = c.Now.Partial || node.Usage == nil
		c.Nodes = append(c.Nodes, node)
	}
	return c
}

// History returns the load of the whole cluster for the last hour, by adding up the points that each node has recorded.
// It leaves out the newest point until all nodes have had time to record it. A point that lacks some node is marked as
// partial.
func (m *Monitor) History(ctx context.Context) activity.History {
	members, replies := m.askAll(ctx, &query{Loads: true})
	sums, nodes, now := map[slot]activity.Load{}, map[slot]int{}, m.completeSlot()
	for _, r := range replies {
		for _, l := range r.Loads {
			if at := slotOf(l.Time); at <= now && now-at < slot(activity.Points) {
				sum := sums[at]
				sum.Add(&l)
				sums[at], nodes[at] = sum, nodes[at]+1
			}
		}
	}
	h := activity.History{Points: []activity.Load{}}
	for _, at := range slices.Sorted(maps.Keys(sums)) {
		sum := sums[at]
		sum.Partial = nodes[at] < len(members)
		h.Points = append(h.Points, sum)
	}
	return h
}
