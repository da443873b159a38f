package monitor

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/protocol"
)

// Rights decide which names a diagnosis shows to a user.
type Rights struct {
	Readable func(topic string) bool // the user may read the topic, and so see its keys and errors
	NamedID  func(id string) bool    // the user may describe the transactional ID
}

func noRights() Rights {
	none := func(string) bool { return false }
	return Rights{Readable: none, NamedID: none}
}

// Queue explains the backlog of one queue.
func (m *Monitor) Queue(ctx context.Context, t *broker.Topic, name string, generation uint32, rights Rights) activity.Queue {
	q := m.explain(ctx, []ref{refTo(t, name, generation)}, rights)[0]
	q.Time = time.Unix(0, m.options.Broker.Now()).UTC()
	return q
}

// QueueHistory returns the last hour of one queue.
func (m *Monitor) QueueHistory(ctx context.Context, t *broker.Topic, generation uint32) activity.QueueHistory {
	_, replies := m.askAll(ctx, &query{History: &health.QueueKey{Topic: t.ID(), Generation: generation}})
	var list []history
	for _, r := range replies {
		list = append(list, r.History)
	}
	return activity.QueueHistory{Points: join(list, m.completeSlot())}
}

// completeSlot returns the newest time slot that a history may show. In a cluster it lags by the longest time that a
// sample may take, so that the last point does not lack a slower node's part.
func (m *Monitor) completeSlot() slot {
	now := time.Unix(0, m.options.Broker.Now())
	if m.options.Cluster != nil {
		now = now.Add(-maxPatience)
	}
	return slotOf(now)
}

// Exported returns the figures of the queues whose metrics this node exports. Those are the queues of the topics whose
// first available partition this node leads, so that each queue is exported by only one node of a cluster.
func (m *Monitor) Exported(ctx context.Context, topics []*broker.Topic) []activity.NamedQueue {
	var refs []ref
	for _, t := range topics {
		first := uint64(0)
		for i := 0; first == 0 && i < len(t.Partitions()); i++ {
			first = m.leaderOf(t, t.Partitions()[i])
		}
		if first == m.self() {
			generations := m.options.Broker.Generations(t.ID())
			for _, name := range slices.Sorted(maps.Keys(generations)) {
				refs = append(refs, refTo(t, name, generations[name]))
			}
		}
	}
	return m.explainNamed(ctx, refs, noRights())
}

// explainNamed is explain that returns only the figures of each queue, with its name and urgency.
func (m *Monitor) explainNamed(ctx context.Context, refs []ref, rights Rights) []activity.NamedQueue {
	list := make([]activity.NamedQueue, len(refs))
	for i, q := range m.explain(ctx, refs, rights) {
		list[i] = activity.NamedQueue{Topic: refs[i].Topic, Name: refs[i].Name, Urgency: q.Urgency(), Figures: q.Figures}
	}
	return list
}

// leaderOf returns the node that leads a partition, or 0 if the partition is unavailable.
func (m *Monitor) leaderOf(t *broker.Topic, p *broker.Partition) uint64 {
	switch {
	case m.options.Cluster != nil:
		return leader(m.options.Cluster, t.ID(), p.Number())
	case p.PartLog().Unavailable() != nil:
		return 0
	}
	return standalone
}

// Stale reports whether this node belongs to a cluster and reaches no metadata leader, so that what it knows may be out
// of date.
func (m *Monitor) Stale() bool {
	return m.options.Cluster != nil && m.options.Cluster.MetaLeader() == 0
}

// Outage returns the unavailable partitions of a topic. A node without a metadata leader reports none: it may be the one
// that is cut off, and its clients should fail over instead of settling for a part.
func (m *Monitor) Outage(t *broker.Topic) activity.Outage {
	outage, cluster := activity.Outage{Topic: t.Name(), Code: protocol.NoQuorum.Name(), Detail: "no leader; see millrace cluster status"}, m.options.Cluster
	if m.Stale() {
		return outage
	}
	for _, p := range t.Partitions() {
		if m.leaderOf(t, p) != 0 {
			continue
		}
		// On a standalone broker, the error of the first unavailable partition gives the cause.
		if err := p.PartLog().Unavailable(); err != nil && cluster == nil && outage.Partitions == nil {
			outage.Code, outage.Detail = code.Of(err).Code.Name(), code.Of(err).Detail
		}
		outage.Partitions = append(outage.Partitions, p.Number())
	}
	return outage
}

// explain diagnoses any number of queues. It sends one query to each of their leaders, sums the readings of each queue,
// and hides what the user may not see.
func (m *Monitor) explain(ctx context.Context, refs []ref, rights Rights) []activity.Queue {
	parts := map[uint64][]queuePart{}
	sums, coverage := make([]activity.Reading, len(refs)), make([]activity.Coverage, len(refs))
	for i, r := range refs {
		t, err := m.options.Broker.Topic(r.Topic)
		if err != nil { // deleted meanwhile
			continue
		}
		for node, led := range m.byLeader(t, &coverage[i]) {
			parts[node] = append(parts[node], queuePart{r, led, i})
		}
	}
	nodes := slices.Sorted(maps.Keys(parts))
	for n, r := range m.ask(ctx, nodes, func(node uint64) *query { return &query{Readings: parts[node]} }) {
		for k, part := range parts[nodes[n]] {
			if r.err == nil && k < len(r.Readings) {
				sums[part.index].Add(&r.Readings[k])
			}
		}
	}
	list := make([]activity.Queue, len(refs))
	for i := range list {
		sums[i].Transaction.HideID(rights.NamedID)
		of := activity.Subject{Topic: refs[i].Topic, Queue: refs[i].Name, Readable: rights.Readable(refs[i].Topic)}
		of.Refusal, of.LetterRefusal = m.refusals.Last(refs[i].ID)
		of.Refusal.HideDetail(rights.Readable)
		of.LetterRefusal.HideDetail(rights.Readable)
		list[i] = activity.Explain(&sums[i], coverage[i], of)
	}
	return list
}

// refTo names the queue of a topic that has a generation.
func refTo(t *broker.Topic, name string, generation uint32) ref {
	return ref{ID: health.QueueKey{Topic: t.ID(), Generation: generation}, Topic: t.Name(), Name: name}
}
