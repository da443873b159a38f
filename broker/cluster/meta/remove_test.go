package meta

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// clusterOf returns nodes 1, 2 and so on in the zones, with topic "a" of so many partitions.
func clusterOf(t *testing.T, partitions int, zones ...string) *State {
	var nodes []Node
	for i, zone := range zones {
		nodes = append(nodes, Node{ID: NodeID(i + 1), Zone: zone})
	}
	s := New(Genesis{Nodes: nodes})
	require.NoError(t, apply(t, s, create(s, "a", 1, partitions)))
	return s
}

func finishAll(t *testing.T, s *State) {
	reports := []FinishMove{{Version: s.Group().Version}}
	for _, topic := range s.Topics() {
		for i, p := range topic.Partitions {
			reports = append(reports, FinishMove{PartitionID: PartitionID{topic.ID, uint32(i)}, Version: p.Version})
		}
	}
	require.NoError(t, apply(t, s, Command{FinishMoves: reports}))
}

func startRemoval(t *testing.T, s *State, node NodeID, shrink bool, up func(NodeID) bool) {
	c, err := s.PlanRemoval(node, shrink, up, allUp, s.Room(nil))
	require.NoError(t, err)
	require.NoError(t, apply(t, s, Command{RemoveNode: c}))
}

func voterNodes(s *State) []NodeID {
	voters, _ := s.Voters()
	return NodesOf(voters)
}

func TestMovesAreCompareAndSetAndNeverReuseAnID(t *testing.T) {
	s, id := clusterOf(t, 1, "", "", "", ""), PartitionID{Topic: 1}
	now := func() *Partition { return &s.Topic("a").Partitions[0] }
	move := func(nodes, renew []NodeID) error {
		return apply(t, s, Command{Reassign: []Move{{PartitionID: id, Version: now().Version, Nodes: nodes, Renew: renew}}})
	}
	first := now().Replicas
	require.NoError(t, move([]NodeID{3, 2, 1}, nil))
	require.False(t, now().Moving(), "another order is no move")
	require.ErrorIs(t, apply(t, s, Command{Reassign: []Move{{PartitionID: id, Nodes: []NodeID{1}}}}), protocol.Fenced)
	for _, bad := range [][]NodeID{{1, 1}, {1, 9}} {
		require.ErrorIs(t, move(bad, nil), protocol.BadRequest)
	}
	require.ErrorContains(t, move(nil, []NodeID{1, 2, 3}), "would lose its data")

	require.NoError(t, move([]NodeID{4, 2, 3}, nil))
	stale := FinishMove{PartitionID: id, Version: now().Version}
	require.NoError(t, move([]NodeID{1, 2, 3}, nil))
	require.NoError(t, apply(t, s, Command{FinishMoves: []FinishMove{stale}}))
	require.Equal(t, first, now().Replicas, "a cancelled move gives the replica back")
	require.Equal(t, []Replica{{4, 4}}, now().Leaving)
	finishAll(t, s)

	require.NoError(t, move([]NodeID{4, 2, 3}, []NodeID{2}))
	require.Equal(t, []Replica{{5, 4}, {6, 2}, {3, 3}}, now().Replicas)
	local, _ := now().Local(2)
	require.EqualValues(t, 2, local.ID)
	require.NoError(t, apply(t, s, Command{FinishMoves: []FinishMove{{PartitionID: id, Version: now().Version, Renewals: true}}}))
	local, _ = now().Local(2)
	require.EqualValues(t, 6, local.ID)
	require.Equal(t, []Replica{{1, 1}}, now().Leaving)
}

func TestRemovalKeepsZonesAndAnOddNumberOfVoters(t *testing.T) {
	zones := []string{"a", "a", "b", "b", "c", "c"}
	s := clusterOf(t, 12, zones...)
	for i, voters := range []int{5, 3, 3} {
		node := NodeID(2*i + 1)
		startRemoval(t, s, node, false, allUp)
		require.Len(t, voterNodes(s), voters)
		require.NotContains(t, voterNodes(s), node)
		require.NoError(t, apply(t, s, create(s, string(rune('b'+i)), uint64(2+i), 6)))
		require.ErrorIs(t, apply(t, s, Command{ForgetNode: &ForgetNode{node}}), protocol.Fenced)
		finishAll(t, s)
		require.NoError(t, apply(t, s, Command{ForgetNode: &ForgetNode{node}}))
		require.ErrorContains(t, apply(t, s, Command{AddNode: &AddNode{Node: Node{ID: node}}}), "was removed")
		for _, topic := range s.Topics() {
			for _, p := range topic.Partitions {
				require.ElementsMatch(t, []string{"a", "b", "c"}, []string{zones[p.Replicas[0].Node-1], zones[p.Replicas[1].Node-1], zones[p.Replicas[2].Node-1]})
			}
		}
	}
	require.Equal(t, []NodeID{1, 3, 5}, s.Removed())
}

func TestRemovalRefusesToLoseCopies(t *testing.T) {
	s := clusterOf(t, 4, "", "", "", "")
	_, err := s.PlanRemoval(1, true, func(id NodeID) bool { return id > 2 }, allUp, s.Room(nil))
	require.ErrorContains(t, err, "no majority")
	_, err = s.PlanRemoval(1, false, func(id NodeID) bool { return id != 4 }, allUp, s.Room(nil))
	require.ErrorContains(t, err, "which is down")

	s = clusterOf(t, 4, "", "", "")
	_, err = s.PlanRemoval(1, false, allUp, allUp, s.Room(nil))
	require.ErrorContains(t, err, "could hold only 1")
	_, err = threeNodes().PlanRemoval(1, false, allUp, allUp, s.Room(nil))
	require.ErrorContains(t, err, "one voter")
	startRemoval(t, s, 1, true, allUp)
	startRemoval(t, s, 2, true, allUp)
	require.Equal(t, []NodeID{3}, voterNodes(s))
	_, err = s.PlanRemoval(3, true, allUp, allUp, s.Room(nil))
	require.ErrorContains(t, err, "the last one")
}

func TestCancelledRemovalRestoresTheReplicas(t *testing.T) {
	s := clusterOf(t, 4, "", "", "")
	before := s.Topic("a")
	startRemoval(t, s, 1, true, allUp)
	c, err := s.PlanStay(1, allUp)
	require.NoError(t, err)
	require.NoError(t, apply(t, s, Command{RemoveNode: c}))
	require.Len(t, voterNodes(s), 3)
	for i, p := range s.Topic("a").Partitions {
		require.Equal(t, before.Partitions[i].Replicas, p.Replicas)
	}
}

func TestRepeatedRemovalReplacesATargetThatWentDown(t *testing.T) {
	s := clusterOf(t, 1, "", "", "", "", "")
	startRemoval(t, s, 1, false, allUp)
	require.Contains(t, s.Topic("a").Partitions[0].Nodes(), NodeID(4))
	startRemoval(t, s, 1, false, func(id NodeID) bool { return id != 4 })
	require.ElementsMatch(t, []NodeID{2, 3, 5}, s.Topic("a").Partitions[0].Nodes())
	require.ElementsMatch(t, []NodeID{2, 3, 5}, voterNodes(s))
}

func TestAJoiningNodeTakesOverFromADeadOne(t *testing.T) {
	s := clusterOf(t, 3, "", "", "")
	c := Command{AddNode: &AddNode{Node: Node{ID: 9}, Replaces: 2}}
	s.Place(&c, allUp)
	require.NoError(t, apply(t, s, c))
	require.Equal(t, []NodeID{1, 9, 3}, voterNodes(s))
	for _, p := range s.Topic("a").Partitions {
		require.ElementsMatch(t, []NodeID{1, 9, 3}, p.Nodes())
	}
	require.False(t, s.Drained(2))
	finishAll(t, s)
	require.True(t, s.Drained(2))
}

func TestRemovalPlacesReplicasWhereTheyFit(t *testing.T) {
	s := clusterOf(t, 10, "", "", "", "", "") // six replicas on each node
	sizes := map[PartitionID]int64{}
	for i := range uint32(10) {
		sizes[PartitionID{1, i}] = 95 // 100 with the margin
	}
	spaces := map[NodeID]Space{}
	for node := range NodeID(4) {
		spaces[node+2] = Space{Free: 149, Reserve: 50, Replicas: sizes}
	}
	plan := func() (*RemoveNode, error) { return s.PlanRemoval(1, false, allUp, allUp, s.Room(spaces)) }
	_, err := plan()
	require.ErrorContains(t, err, "too little disk space")

	// A node with room gets all six, although the counts alone would give some to the others.
	require.NoError(t, apply(t, s, Command{AddNode: &AddNode{Node: Node{ID: 6, Peer: "six"}}}))
	require.NoError(t, apply(t, s, create(s, "empty", 2, 20)))
	spaces[6] = Space{Silent: true}
	_, err = plan()
	require.Error(t, err)
	spaces[6] = Space{Free: 650, Reserve: 50}
	c, err := plan()
	require.NoError(t, err)
	require.NoError(t, apply(t, s, Command{RemoveNode: c}))
	room := s.Room(spaces)
	require.EqualValues(t, 600, room.arriving[6])

	// The moves in progress have claimed the space, but do not keep the request from being repeated.
	room.Take(6, PartitionID{Topic: 1})
	require.ErrorContains(t, room.Check(), "too little disk space")
	spaces[6] = Space{Free: 100, Reserve: 50}
	_, err = plan()
	require.NoError(t, err)
}

func TestAReplicaThatIsRebuiltKeepsItsRoom(t *testing.T) {
	s := clusterOf(t, 1, "", "", "")
	rebuilt, other := PartitionID{Topic: 1}, PartitionID{Topic: 2}
	spaces := map[NodeID]Space{1: {Replicas: map[PartitionID]int64{rebuilt: 95, other: 95}}, 2: {Free: 150}}
	require.False(t, s.Room(spaces).Fits(2, other))
	spaces[2] = Space{Free: 150, Replicas: map[PartitionID]int64{rebuilt: 95}}
	require.True(t, s.Room(spaces).Fits(2, other))
}
