package monitor

import (
	"cmp"
	"context"
	"slices"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/protocol"
)

// NoteRefusedSettlement records that a worker's attempt to settle a job was refused, for the diagnosis of the queue.
// described lists the topics that the error's text may mention; see health.Refusals.Note. An unknown queue is ignored.
// The caller has checked that the user may read the queue.
func (m *Monitor) NoteRefusedSettlement(topic, queue string, why *protocol.Error, described ...string) {
	id := m.options.Broker.LocalTopic(topic).ID
	if generation := m.options.Broker.Generation(id, queue); generation != 0 {
		m.refusals.Note(health.QueueKey{Topic: id, Generation: generation}, activity.OfSettlement, why, described...)
	}
}

// Stalls returns the queues of the whole cluster that refusals had stalled at the last sample, by topic and name. It
// waits for no disk and no other node.
func (m *Monitor) Stalls() []activity.NamedQueue {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.stalls
}

// RunStalls tells the other nodes of this node's refusals, updates Stalls and looks for transactions in doubt after each
// sample, until ctx ends. It is not part of Run, because a diagnosis reads the disk.
func (m *Monitor) RunStalls(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.sampled:
		}
		queues, recent := m.refusals.Sweep()
		if len(recent) > 0 && m.options.Cluster != nil {
			m.askAll(ctx, &query{LastRefusals: recent})
		}
		stalls := m.findStalls(ctx, queues)
		m.mu.Lock()
		m.stalls = stalls
		m.mu.Unlock()
		m.findOrphans(ctx)
	}
}

// findStalls diagnoses the queues, and returns those that refusals have stalled.
func (m *Monitor) findStalls(ctx context.Context, queues []health.QueueKey) []activity.NamedQueue {
	if len(queues) == 0 {
		return nil
	}
	generations := map[uint64][]uint32{} // by topic
	for _, q := range queues {
		generations[q.Topic] = append(generations[q.Topic], q.Generation)
	}
	var refs []ref
	for _, t := range m.options.Broker.Topics() {
		refused := generations[t.ID()]
		if refused == nil {
			continue
		}
		for name, generation := range m.options.Broker.Generations(t.ID()) {
			if slices.Contains(refused, generation) {
				refs = append(refs, refTo(t, name, generation))
			}
		}
	}
	slices.SortFunc(refs, func(a, b ref) int { return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Name, b.Name)) })
	moves := func(q activity.NamedQueue) bool { return q.Refusal == nil || !q.Refusal.Stalls }
	return slices.DeleteFunc(m.explainNamed(ctx, refs, noRights()), moves)
}
