package clusterinfo

import (
	"context"
	"encoding/binary"

	"github.com/millrace-mq/millrace/protocol"
)

// ReplicaCounter is an Admin that answers TOPIC_REPLICAS.
type ReplicaCounter interface {
	// CountReplicas returns a function that describes the partitions of a topic, or returns nil if it does not exist.
	CountReplicas(ctx context.Context) func(topic string) []ReplicaCount
}

// ReplicaPage is the reply to TOPIC_REPLICAS.
//
//	more u8 | count u32 | count × ( name str | id u64 | count u32 | count × ( replicas u8 | up u8 | inSync u8 ) )
type ReplicaPage struct {
	More   bool
	Topics []TopicReplicas
}

// TopicReplicas is one topic of a ReplicaPage.
type TopicReplicas struct {
	Name       string
	ID         uint64
	Partitions []ReplicaCount
}

// ReplicaCount is the state of a partition's replicas. Each count is at most the one before it.
type ReplicaCount struct {
	Replicas uint8 // that it should have
	Up       uint8 // on nodes that are reachable
	InSync   uint8 // 0 if it has no leader and too few replicas to elect one
}

// CountReplicas counts the replicas of each partition of the routes. One is in sync unless it is down or lags.
func CountReplicas(routes *Routes, lags func(partition uint32, node uint64) bool) []ReplicaCount {
	up := func(id uint64) bool { return id == routes.Self || routes.Node(id).Up }
	counts := make([]ReplicaCount, len(routes.Partitions))
	for i, route := range routes.Partitions {
		count := ReplicaCount{Replicas: uint8(len(route.Replicas))}
		for _, id := range route.Replicas {
			if !up(id) {
				continue
			}
			count.Up++
			if !lags(uint32(i), id) {
				count.InSync++
			}
		}
		if up(route.Leader) || 2*count.Up > count.Replicas { // an election is only a pause
			count.Up, count.InSync = max(count.Up, 1), max(count.InSync, 1)
		} else {
			count.InSync = 0
		}
		counts[i] = count
	}
	return counts
}

// Size returns the bytes that the topic takes in a page.
func (t *TopicReplicas) Size() int { return 14 + len(t.Name) + 3*len(t.Partitions) }

// AppendTo appends the message to dst.
func (m *ReplicaPage) AppendTo(dst []byte) []byte {
	be, more := binary.BigEndian, byte(0)
	if m.More {
		more = 1
	}
	dst = be.AppendUint32(append(dst, more), uint32(len(m.Topics)))
	for _, t := range m.Topics {
		dst = be.AppendUint32(be.AppendUint64(protocol.AppendStr(dst, t.Name), t.ID), uint32(len(t.Partitions)))
		for _, p := range t.Partitions {
			dst = append(dst, p.Replicas, p.Up, p.InSync)
		}
	}
	return dst
}

// Decode reads the message from src.
func (m *ReplicaPage) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = ReplicaPage{More: c.U8() != 0}
	for range protocol.Room(&m.Topics, c.Count(protocol.MaxListItems, 14)) {
		t := TopicReplicas{Name: c.Str(), ID: c.U64()}
		for range protocol.Room(&t.Partitions, c.Count(protocol.MaxPartitions, 3)) {
			t.Partitions = append(t.Partitions, ReplicaCount{c.U8(), c.U8(), c.U8()})
		}
		m.Topics = append(m.Topics, t)
	}
	return c.Done("TOPIC_REPLICAS reply")
}
