package meta

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestTheTallyFollowsEveryChangeOfPlacements(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	s := New(Genesis{Nodes: []Node{{ID: 1}, {ID: 2}, {ID: 3}, {ID: 4}, {ID: 5}}})
	moved := 0
	for step := range uint64(300) {
		partitions := protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 1 + rng.Uint64N(4)}}
		c := Command{CreateTopic: &CreateTopic{Name: fmt.Sprint("t", step), ID: step + 1, Settings: partitions}}
		if topics := s.Topics(); len(topics) > 3 {
			topic := topics[rng.IntN(len(topics))]
			id, version := PartitionID{topic.ID, 0}, topic.Partitions[0].Version
			c = []Command{
				{DeleteTopic: &DeleteTopic{ID: topic.ID}},
				{AlterTopic: &AlterTopic{ID: topic.ID, Settings: partitions}},
				{Reassign: []Move{{PartitionID: id, Version: version, Nodes: []NodeID{NodeID(3 + rng.IntN(3)), 1, 2}}}},
				{FinishMoves: []FinishMove{{PartitionID: id, Version: version}}},
			}[rng.IntN(4)]
		}
		s.Place(&c, func(NodeID) bool { return true })
		_, _ = s.Apply(&c) // lowering the partitions is refused

		want, total := map[NodeID]holdings{}, 0
		var moving []PartitionID
		count := func(node NodeID, replicas, leaders, leaving int) {
			want[node] = holdings{want[node].replicas + replicas, want[node].leaders + leaders, want[node].leaving + leaving}
		}
		for _, topic := range s.Topics() {
			for i, p := range topic.Partitions {
				total++
				count(p.Replicas[0].Node, 0, 1, 0)
				for _, r := range p.Replicas {
					count(r.Node, 1, 0, 0)
				}
				for _, r := range p.Leaving {
					count(r.Node, 0, 0, 1)
				}
				if p.Moving() {
					moving = append(moving, PartitionID{topic.ID, uint32(i)})
				}
			}
		}
		require.Equal(t, want, s.tally.byNode)
		require.Equal(t, total, s.tally.partitions)
		require.ElementsMatch(t, moving, s.Moving())
		moved += len(moving)
	}
	require.Positive(t, moved)
}
