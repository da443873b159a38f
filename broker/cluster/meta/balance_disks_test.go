package meta

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// diskModel is a balanceModel whose partitions and disks have sizes.
type diskModel struct {
	*balanceModel
	bytes map[PartitionID]int64
	sizes []int64 // of each node's disk
}

// threeNodesAndANewOne has one topic for each size, with one partition on the first three nodes.
func threeNodesAndANewOne(disks []int64, partitions ...int64) *diskModel {
	m := &diskModel{&balanceModel{Balance: Balance{Held: func(PartitionID) bool { return false }, Limit: 4}, leaders: map[PartitionID]NodeID{}}, map[PartitionID]int64{}, disks}
	for i := range disks {
		m.Nodes = append(m.Nodes, Node{ID: NodeID(i + 1)})
	}
	for i, bytes := range partitions {
		id := PartitionID{Topic: uint64(i + 1)}
		m.Topics = append(m.Topics, &Topic{ID: id.Topic, Partitions: []Partition{{Replicas: []Replica{{ID: 1, Node: 1}, {ID: 2, Node: 2}, {ID: 3, Node: 3}}}}})
		m.leaders[id], m.bytes[id] = 1, bytes
	}
	return m
}

// measure sets Disks from the present placement, and returns the bytes on each.
func (m *diskModel) measure() (used []int64) {
	m.Disks = map[NodeID]Disk{}
	for i, node := range m.Nodes {
		disk := Disk{Size: m.sizes[i], Replicas: map[PartitionID]int64{}}
		for id, bytes := range m.bytes {
			if slices.Contains(m.replicasOf(id), node.ID) {
				disk.Replicas[id] = bytes
				disk.Used += bytes
			}
		}
		m.Disks[node.ID], used = disk, append(used, disk.Used)
	}
	return used
}

// balance plans as the balancer does, until nothing moves.
func (m *diskModel) balance(t *testing.T) []Shift {
	plan := func() []Shift {
		m.measure()
		if shifts, _ := m.PlanRelief(); len(shifts) > 0 {
			return shifts
		}
		return m.PlanReplicas()
	}
	return m.converge(t, plan, func(s Shift) {
		p, zones := m.partition(s.PartitionID), m.zonesOf(s.PartitionID)
		require.NoError(t, p.move(p.MoveOf(s), m.Nodes))
		p.finish(FinishMove{})
		require.GreaterOrEqual(t, m.zonesOf(s.PartitionID), zones)
	})
}

func TestNewNodeRelievesFullDisks(t *testing.T) {
	small := slices.Repeat([]int64{0}, 9)
	for name, c := range map[string]struct {
		disks, partitions []int64
		zones             string
		want              []int64
	}{
		"a few large partitions":         {[]int64{100, 100, 100, 100}, append(small, 16, 16, 16, 16), "aaaa", []int64{48, 48, 48, 48}},
		"larger than a quarter":          {[]int64{100, 100, 100, 100}, []int64{33, 33}, "aaaa", []int64{33, 66, 66, 33}},
		"one partition gains nothing":    {[]int64{100, 100, 100, 100}, []int64{66}, "aaaa", []int64{66, 66, 66, 0}},
		"a small new disk is not filled": {[]int64{100, 100, 100, 30}, []int64{16, 16, 16, 16}, "aaaa", []int64{64, 64, 48, 16}},
		"a small old disk goes first":    {[]int64{200, 200, 70, 200}, []int64{16, 16, 16, 16}, "aaaa", []int64{64, 48, 32, 48}},
		"only within its zone":           {[]int64{100, 100, 100, 100}, []int64{16, 16, 16, 16}, "abcb", []int64{64, 32, 64, 32}},
	} {
		t.Run(name, func(t *testing.T) {
			m := threeNodesAndANewOne(c.disks, c.partitions...)
			for i := range m.Nodes {
				m.Nodes[i].Zone = c.zones[i : i+1]
			}
			m.balance(t)
			require.Equal(t, c.want, m.measure())
		})
	}
}

func TestReliefCountsMovesInProgressAndNeedsEveryDisk(t *testing.T) {
	m := threeNodesAndANewOne([]int64{100, 100, 100, 100}, 33, 33)
	m.measure()
	shifts, full := m.PlanRelief()
	require.Equal(t, []NodeID{1, 2, 3}, full)
	require.Len(t, shifts, 1)

	p := m.partition(shifts[0].PartitionID)
	require.NoError(t, p.move(p.MoveOf(shifts[0]), m.Nodes))
	shifts, full = m.PlanRelief() // nothing has been copied yet
	require.Equal(t, []NodeID{2, 3}, full)
	require.Empty(t, shifts)

	delete(m.Disks, 4)
	_, full = m.PlanRelief()
	require.Empty(t, full)
}

func TestRecentFilesKeepReplicasAwayButMoveNone(t *testing.T) {
	m := threeNodesAndANewOne([]int64{100, 100, 100, 100}, 16, 16, 16, 16)
	m.measure()
	m.Disks[4] = Disk{Size: 100, Recent: 80}
	shifts, full := m.PlanRelief()
	require.Equal(t, []NodeID{1, 2, 3}, full)
	require.Empty(t, shifts)
	require.Empty(t, m.PlanReplicas())
}

func TestSpreadingOverZonesLeavesRoomOnADisk(t *testing.T) {
	m := threeNodesAndANewOne([]int64{1000, 1000, 1000, 100}, slices.Repeat([]int64{10}, 12)...)
	m.Nodes[3].Zone = "new"
	m.balance(t)
	require.EqualValues(t, 80, m.measure()[3])
}

func TestBalancingByBytesEndsAndIgnoresSmallChanges(t *testing.T) {
	for seed := range uint64(500) {
		rng := rand.New(rand.NewPCG(seed, 0))
		old := 3 + rng.IntN(3)
		m := &diskModel{balanceModel: newBalanceModel(rng, old, old+1+rng.IntN(2), 1+rng.IntN(3)), bytes: map[PartitionID]int64{}, sizes: make([]int64, 7)}
		for _, topic := range m.Topics {
			scale := int64(1000) << rng.IntN(10)
			for i := range topic.Partitions {
				m.bytes[PartitionID{topic.ID, uint32(i)}] = scale + rng.Int64N(scale)
			}
		}
		most := slices.Max(m.measure())
		for i := range m.sizes {
			m.sizes[i] = most + rng.Int64N(most)
		}
		m.balance(t)

		// Every log grows by 1 % and shrinks again. That may take a disk over the limit once, but not back and forth.
		for cycle := range 3 {
			moves := 0
			for _, percent := range []int64{101, 100} {
				grown := *m
				grown.bytes = map[PartitionID]int64{}
				for id, bytes := range m.bytes {
					grown.bytes[id] = bytes * percent / 100
				}
				moves += len(grown.balance(t))
			}
			require.True(t, cycle < 2 || moves == 0, fmt.Sprint("seed ", seed))
		}
	}
}
