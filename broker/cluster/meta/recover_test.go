package meta

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// Without the time of the restore, the search for a dead letter would accept one of the deleted topic.
func TestRecoveryKeepsTheTimeOfARestore(t *testing.T) {
	restored := Partition{Replicas: []Replica{{ID: 1, Node: 1}}, Restored: 5, RestoredEnd: 10}
	s := New(Genesis{Nodes: []Node{{ID: 1}}, Topics: []*Topic{{Name: "orders", ID: 7, Partitions: []Partition{restored, restored, restored}}}})
	ends := []LogEnd{{Offset: 20, Term: 1}, {Offset: 4, Term: 1}, {}}
	g := s.Recover(Genesis{}, 1, 1, nil, func(id PartitionID) LogEnd { return ends[id.Partition] })

	whole, shortened, lost := g.Topics[0].Partitions[0], g.Topics[0].Partitions[1], g.Topics[0].Partitions[2]
	require.EqualValues(t, 5, whole.Restored)
	require.EqualValues(t, 10, whole.RestoredEnd)
	require.EqualValues(t, 5, shortened.Restored)
	require.EqualValues(t, 4, shortened.RestoredEnd)
	require.Zero(t, lost.Restored)
}
