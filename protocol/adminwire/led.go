package adminwire

import "slices"

// Led lists the partitions of a topic whose leaders a node can reach, beginning with those that it leads itself. It is
// empty if there are none or they are unknown, as on a standalone broker.
type Led []uint32

// LedIn lists the partitions that have a leader according to a node's routes. Those that the node leads itself come
// first, because it serves them without forwarding.
func LedIn(m *Routes) Led {
	var own, others Led
	for n, p := range m.Partitions {
		switch p.Leader {
		case 0:
		case m.Self:
			own = append(own, uint32(n))
		default:
			others = append(others, uint32(n))
		}
	}
	return slices.Concat(own, others)
}

// First returns the best partition to open in order to learn about the topic: one that has a leader, if possible on the
// node itself. Without a list it returns 0.
func (l Led) First() uint32 {
	if len(l) == 0 {
		return 0
	}
	return l[0]
}

// Partial reports whether some, but not all, of a topic's partitions are listed.
func (l Led) Partial(partitions uint32) bool { return len(l) > 0 && len(l) < int(partitions) }

// InTurn chooses the partition for a request that may use any, in round-robin order; turn is the caller's counter. If
// some partitions have no leader, it goes through the others only.
func (l Led) InTurn(turn, partitions uint32) uint32 {
	if l.Partial(partitions) {
		turn = l[turn%uint32(len(l))]
	}
	return turn % partitions
}
