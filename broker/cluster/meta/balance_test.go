package meta

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// balanceModel is a cluster whose topics were placed on its first nodes.
type balanceModel struct {
	Balance
	leaders map[PartitionID]NodeID
}

func newBalanceModel(rng *rand.Rand, old, nodes, zones int) *balanceModel {
	m := &balanceModel{Balance: Balance{Held: func(PartitionID) bool { return false }, Limit: 1 + rng.IntN(8)}, leaders: map[PartitionID]NodeID{}}
	for i := range nodes {
		m.Nodes = append(m.Nodes, Node{ID: NodeID(i + 1), Zone: fmt.Sprint(rng.IntN(zones))})
	}
	for id := range uint64(1 + rng.IntN(8)) {
		t, copies := &Topic{ID: id + 1, Partitions: make([]Partition, 1+rng.IntN(1+rng.IntN(16)))}, []int{1, 3, 3}[rng.IntN(3)]
		for i := range t.Partitions {
			for j, node := range rng.Perm(old)[:copies] {
				t.Partitions[i].Replicas = append(t.Partitions[i].Replicas, Replica{ID: uint64(j + 1), Node: NodeID(node + 1)})
			}
			m.leaders[PartitionID{t.ID, uint32(i)}] = slices.Min(t.Partitions[i].Nodes())
		}
		m.Topics = append(m.Topics, t)
	}
	return m
}

func (m *balanceModel) partition(id PartitionID) *Partition {
	return &m.Topics[id.Topic-1].Partitions[id.Partition]
}

func (m *balanceModel) zonesOf(id PartitionID) int {
	zones := map[string]bool{}
	for _, node := range m.partition(id).Nodes() {
		zones[m.Nodes[node-1].Zone] = true
	}
	return len(zones)
}

func (m *balanceModel) replicasOf(id PartitionID) []NodeID { return m.partition(id).Nodes() }
func (m *balanceModel) leaderOf(id PartitionID) []NodeID   { return []NodeID{m.leaders[id]} }

// loads counts the units of each node: overall at index 0, and by topic id.
func (m *balanceModel) loads(units func(PartitionID) []NodeID) [][]int {
	loads := make([][]int, len(m.Topics)+1)
	for i := range loads {
		loads[i] = make([]int, len(m.Nodes))
	}
	for id := range m.leaders {
		for _, node := range units(id) {
			loads[0][node-1]++
			loads[id.Topic][node-1]++
		}
	}
	return loads
}

// fewestMoves is a lower bound of the moves that make all loads even.
func fewestMoves(loads [][]int) int {
	excess := func(load []int) (over int) {
		total, under := 0, 0
		for _, n := range load {
			total += n
		}
		for _, n := range load {
			over, under = over+max(0, n-(total+len(load)-1)/len(load)), under+max(0, total/len(load)-n)
		}
		return max(over, under)
	}
	byTopic := 0
	for _, load := range loads[1:] {
		byTopic += excess(load)
	}
	return max(byTopic, excess(loads[0]))
}

// converge applies plans until one is empty, and returns all shifts.
func (m *balanceModel) converge(t *testing.T, plan func() []Shift, apply func(Shift)) (all []Shift) {
	for shifts := plan(); len(shifts) > 0; shifts = plan() {
		require.Equal(t, shifts, plan(), "planning is deterministic")
		require.Less(t, len(shifts), m.Limit+len(m.Nodes))
		moved := map[PartitionID]bool{}
		for _, s := range shifts {
			require.False(t, moved[s.PartitionID] || m.Held(s.PartitionID) || slices.Contains(m.Closed, s.To))
			moved[s.PartitionID] = true
			apply(s)
		}
		all = append(all, shifts...)
		require.Less(t, len(all), 6*len(m.leaders), "it does not converge")
	}
	return all
}

func (m *balanceModel) balanceReplicas(t *testing.T) []Shift {
	return m.converge(t, m.PlanReplicas, func(s Shift) {
		p, zones := m.partition(s.PartitionID), m.zonesOf(s.PartitionID)
		require.NoError(t, p.move(p.MoveOf(s), m.Nodes))
		p.finish(FinishMove{})
		require.GreaterOrEqual(t, m.zonesOf(s.PartitionID), zones)
	})
}

func (m *balanceModel) balanceLeaders(t *testing.T) []Shift {
	return m.converge(t, func() []Shift { return m.PlanLeaders(func(id PartitionID) NodeID { return m.leaders[id] }) }, func(s Shift) {
		require.Equal(t, s.From, m.leaders[s.PartitionID])
		require.Contains(t, m.replicasOf(s.PartitionID), s.To)
		m.leaders[s.PartitionID] = s.To
	})
}

func TestReplicasSpreadEvenlyWithFewMoves(t *testing.T) {
	moves, bound := 0, 0
	for seed := range uint64(100) {
		rng := rand.New(rand.NewPCG(seed, 1))
		old := 3 + rng.IntN(3)
		m := newBalanceModel(rng, old, old+rng.IntN(4), 1)
		fewest := fewestMoves(m.loads(m.replicasOf))
		made := len(m.balanceReplicas(t))
		require.Zero(t, fewestMoves(m.loads(m.replicasOf)), "seed %d: %v", seed, m.loads(m.replicasOf))
		require.LessOrEqual(t, made, fewest+fewest/3+3, "seed %d", seed)
		moves, bound = moves+made, bound+fewest
	}
	t.Logf("%d moves, lower bound %d", moves, bound)
	require.Less(t, moves, bound+bound/10)
}

func TestReplicasSpreadOverZonesFirst(t *testing.T) {
	for seed := range uint64(100) {
		rng := rand.New(rand.NewPCG(seed, 2))
		m := newBalanceModel(rng, 3, 4+rng.IntN(5), 2+rng.IntN(3))
		m.balanceReplicas(t)
		zones, loads := map[string][]int{}, m.loads(m.replicasOf)
		for i, node := range m.Nodes {
			zones[node.Zone] = append(zones[node.Zone], loads[0][i])
		}
		for id := range m.leaders {
			require.Equal(t, min(len(zones), len(m.replicasOf(id))), m.zonesOf(id), "seed %d", seed)
		}
		for _, load := range zones {
			require.LessOrEqual(t, slices.Max(load)-slices.Min(load), 1, "seed %d: nodes of one zone", seed)
		}
	}
}

func TestLeadersSpreadEvenly(t *testing.T) {
	for seed := range uint64(100) {
		rng := rand.New(rand.NewPCG(seed, 3))
		m := newBalanceModel(rng, 3, 3+rng.IntN(4), 1)
		for _, topic := range m.Topics { // with single replicas an even spread may not exist
			for i := range topic.Partitions {
				topic.Partitions[i].Replicas = []Replica{{1, 1}, {2, 2}, {3, 3}}
			}
		}
		m.balanceReplicas(t)
		for id := range m.leaders {
			m.leaders[id] = slices.Min(m.replicasOf(id))
		}
		fewest := fewestMoves(m.loads(m.leaderOf))
		made, loads := len(m.balanceLeaders(t)), m.loads(m.leaderOf)
		require.Zero(t, fewestMoves(loads), "seed %d: %v", seed, loads)
		require.LessOrEqual(t, made, 2*fewest+3, "seed %d", seed)
	}
}

func TestBalancingLeavesHeldAndMovingPartitionsAndClosedNodes(t *testing.T) {
	moves := 0
	for seed := range uint64(50) {
		rng := rand.New(rand.NewPCG(seed, 4))
		m := newBalanceModel(rng, 3, 6, 3)
		m.Held, m.Closed = func(id PartitionID) bool { return id.Partition%3 == 1 }, []NodeID{2, 6}
		for _, topic := range m.Topics {
			topic.Partitions[0].begin()
		}
		for _, s := range m.balanceLeaders(t) {
			require.NotZero(t, s.Partition)
		}
		for _, s := range m.balanceReplicas(t) {
			require.NotZero(t, s.Partition)
			moves++
		}
	}
	require.NotZero(t, moves)
}

func TestLeadersOfARestartedNodeReturnToIt(t *testing.T) {
	s := New(Genesis{Nodes: []Node{{ID: 1}, {ID: 2}, {ID: 3}}})
	topic := &Topic{ID: 1, Partitions: s.placer(s.nodes, func(NodeID) bool { return true }).create(protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 12}}, 0)}
	m := newBalanceModel(rand.New(rand.NewPCG(1, 1)), 3, 3, 1)
	m.Topics, m.leaders = []*Topic{topic}, map[PartitionID]NodeID{}
	for i, p := range topic.Partitions {
		m.leaders[PartitionID{1, uint32(i)}] = p.Replicas[0].Node
	}
	require.Empty(t, m.balanceLeaders(t))
	before, next := maps.Clone(m.leaders), 0
	for id, leader := range before {
		if leader == 3 {
			m.leaders[id], next = NodeID(1+next%2), next+1
		}
	}
	require.Len(t, m.balanceLeaders(t), 4)
	require.Equal(t, before, m.leaders)
}

func TestMetadataVotersSpreadOverANewZone(t *testing.T) {
	s := New(Genesis{Nodes: []Node{{ID: 1, Zone: "a"}, {ID: 2, Zone: "a"}, {ID: 3, Zone: "b"}, {ID: 4, Zone: "c"}}})
	m, found := s.PlanVoters()
	require.True(t, found)
	require.ElementsMatch(t, []NodeID{1, 3, 4}, m.Nodes[:3])
	for _, c := range []Command{{Reassign: []Move{m}}, {FinishMoves: []FinishMove{{Version: m.Version + 1}}}} {
		_, err := s.Apply(&c)
		require.NoError(t, err)
	}
	require.False(t, s.group.Moving())
	_, found = s.PlanVoters()
	require.False(t, found)
}
