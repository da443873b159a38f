package monitor

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker/seam"
	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// Overview returns what needs attention on all nodes, as far as a user may describe it. The nodes' last samples choose
// the queues, whose figures are then read afresh.
func (m *Monitor) Overview(ctx context.Context, user string) (activity.Overview, error) {
	o := activity.Overview{Problems: []activity.Problem{}, Queues: []activity.NamedQueue{}, DeadLetters: []activity.NamedQueue{}, Groups: []activity.LaggedGroup{}}
	visible, err := m.options.Visible(ctx, user)
	if err != nil {
		return o, err
	}
	members, replies := m.askAll(ctx, &query{Summary: &user})
	var backlogs, deadLetters, lags []ranked
	for i, r := range replies {
		if r.Summary == nil {
			o.Unmeasured++
			continue
		}
		for _, p := range r.Summary.Problems {
			o.Problems = append(o.Problems, activity.Problem{Node: members[i].Node.Client, Check: p.Check, Topic: p.Topic, Text: p.Text})
		}
		backlogs, deadLetters = append(backlogs, r.Summary.Backlogs...), append(deadLetters, r.Summary.DeadLetters...)
		for _, lag := range r.Summary.Lags {
			lags = append(lags, ranked{ref{Name: lag.Name}, lag.Size})
		}
	}
	for _, g := range largest(lags, listed) {
		o.Groups = append(o.Groups, activity.LaggedGroup{Name: g.Name, Lag: g.Size})
	}
	var refs []ref
	for _, q := range slices.Concat(largest(backlogs, offered), largest(deadLetters, listed)) {
		if seam.Of(m.options.Broker).HasSubscription(q.ID.Topic, q.ID.Generation) {
			refs = append(refs, q.ref)
		}
	}
	queues := m.explainNamed(ctx, refs)
	slices.SortStableFunc(queues, func(a, b activity.NamedQueue) int { return cmp.Compare(b.Ready+b.Retrying, a.Ready+a.Retrying) })
	for _, q := range queues {
		if q.State == activity.DeadLetters {
			o.DeadLetters = append(o.DeadLetters, q)
		} else if q.State.NeedsAttention() && len(o.Queues) < listed {
			o.Queues = append(o.Queues, q)
		}
	}
	if visible(access.ResourceCluster, "") {
		o.Cluster = m.describe(members, replies)
	}
	return o, nil
}

// largest adds up the entries of the same queue or group, and returns the first n.
func largest(list []ranked, n int) []ranked {
	sums := map[ref]ranked{}
	for _, r := range list {
		sums[r.ref] = ranked{r.ref, sums[r.ref].Size + r.Size}
	}
	return slices.SortedFunc(maps.Values(sums), bySize)[:min(len(sums), n)]
}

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
		case errors.Is(r.err, protocol.Unsupported):
			node.Error = "its release reports no usage; upgrade it"
		case r.err != nil:
			node.Error = cmp.Or(node.Error, r.err.Error())
		}
		c.Now.Partial = c.Now.Partial || node.Usage == nil
		c.Nodes = append(c.Nodes, node)
	}
	return c
}

// History returns the last hour of all nodes together.
func (m *Monitor) History(ctx context.Context) activity.History {
	members, replies := m.askAll(ctx, &query{Loads: true})
	sums, nodes, now := map[slot]activity.Load{}, map[slot]int{}, m.settledSlot()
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
