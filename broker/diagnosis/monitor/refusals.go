package monitor

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/diagnosis/meter"
	"github.com/millrace-mq/millrace/protocol"
)

// maxUnsent bounds the topics whose refusals wait to be sent to a leader.
const maxUnsent = 1000

// refusal is the messages of a topic that a node has turned away before they reached a partition.
type refusal struct {
	Topic    string
	Messages uint64
	Code     protocol.Code // of the last one
	Detail   string
}

// NoteRefusal counts messages that were turned away before they reached a partition, for the diagnosis of the topic's
// queues. If this node leads none of the partitions, a leader is told after the next sample.
func (m *Monitor) NoteRefusal(topic string, messages uint64, why *protocol.Error) {
	node, p := m.refusalKeeper(topic)
	switch {
	case node == m.self():
		p.Intake().NoteRefusal(messages, why)
	case node != 0 && meter.IsRefusal(why.Code):
		name := p.Topic().Name() // topic may share memory with a request
		m.mu.Lock()
		defer m.mu.Unlock()
		old, known := m.unsent[name]
		if known || len(m.unsent) < maxUnsent {
			m.unsent[name] = refusal{name, old.Messages + messages, why.Code, fmt.Sprintf("%.100s", why.Text())}
		}
	}
}

// refusalKeeper chooses the partition that counts a topic's refused publishes, and returns it with its leader. It
// prefers a partition that this node leads, since nothing need be sent then. node is 0 if the topic is unknown or has
// no leader.
func (m *Monitor) refusalKeeper(topic string) (node uint64, keeper *broker.Partition) {
	if m.options.Broker.LocalTopic(topic).Partitions == 0 { // Topic would wait for the metadata leader
		return 0, nil
	}
	t, err := m.options.Broker.Topic(topic)
	if err != nil {
		return 0, nil
	}
	for _, p := range t.Partitions() {
		leader := m.leaderOf(t, p)
		if leader == m.self() {
			return leader, p
		}
		if node == 0 {
			node, keeper = leader, p
		}
	}
	return node, keeper
}

// sendRefusals passes the counts of refused publishes to the nodes that keep them for their topics. It makes one
// attempt, because a second could count them twice.
func (m *Monitor) sendRefusals(ctx context.Context) {
	m.mu.Lock()
	unsent := slices.Collect(maps.Values(m.unsent))
	clear(m.unsent)
	m.mu.Unlock()
	byNode := map[uint64][]refusal{}
	for _, r := range unsent {
		if node, _ := m.refusalKeeper(r.Topic); node != 0 {
			byNode[node] = append(byNode[node], r)
		}
	}
	if len(byNode) > 0 {
		m.ask(ctx, slices.Collect(maps.Keys(byNode)), func(node uint64) *query { return &query{Refused: byNode[node]} })
	}
}
