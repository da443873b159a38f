package meta

import (
	"cmp"
	"math/bits"
	"slices"
)

// spreader evens out units, which are leaderships or replicas, over nodes: first within each topic, and then overall
// by moves that make no topic less even. Every step lowers a sum of squared counts, so repeated planning ends, and
// never undoes itself.
//
// Nodes are numbers below MaxNodes, and a set of them is a bit mask.
type spreader struct {
	load   []int // units of each node
	topics []*spreadTopic
	// targets returns the nodes to which a partition's unit on a node may move.
	targets func(p *spreadPartition, from int) uint64
	// rank orders the partitions that could make the same move; the lowest is chosen.
	rank   func(p *spreadPartition, from, to int) int64
	onMove func(hop) // is told of each planned move; may be nil
	moves  []hop
}

type spreadTopic struct {
	load       []int
	partitions []*spreadPartition
}

type spreadPartition struct {
	item  int // the caller's number for it
	topic *spreadTopic
	on    uint64 // nodes that have a unit
	fixed bool   // it counts, but does not move
}

// hop moves one unit.
type hop struct {
	partition *spreadPartition
	from, to  int
}

// nodesIn yields the nodes of a set.
func nodesIn(set uint64) func(func(int) bool) {
	return func(yield func(int) bool) {
		for rest := set; rest != 0 && yield(bits.TrailingZeros64(rest)); rest &= rest - 1 {
		}
	}
}

// setOf returns the nodes ids as a bit mask, in which bit i stands for nodes[i]. An id that is not in nodes is left
// out.
func setOf(nodes []NodeID, ids ...NodeID) (set uint64) {
	for _, id := range ids {
		if i := slices.Index(nodes, id); i >= 0 {
			set |= 1 << i
		}
	}
	return set
}

// add enters a partition whose units, its leader or its replicas, are on the set of nodes on, and counts them. The
// partition belongs to the topic added last, or with newTopic begins another. item is the caller's number for it, and
// fixed says that it may not move.
func (s *spreader) add(newTopic bool, item int, on uint64, fixed bool) {
	if newTopic {
		s.topics = append(s.topics, &spreadTopic{load: make([]int, len(s.load))})
	}
	t := s.topics[len(s.topics)-1]
	t.partitions = append(t.partitions, &spreadPartition{item, t, on, fixed})
	for node := range nodesIn(on) {
		t.load[node]++
		s.load[node]++
	}
}

// move adds a move to the plan, and updates the counts of both nodes. The partition is then fixed, so that it moves
// only once in a plan.
func (s *spreader) move(h hop) {
	p := h.partition
	p.on, p.fixed = p.on&^(1<<h.from)|1<<h.to, true
	p.topic.load[h.from]--
	p.topic.load[h.to]++
	s.load[h.from]--
	s.load[h.to]++
	s.moves = append(s.moves, h)
	if s.onMove != nil {
		s.onMove(h)
	}
}

// even plans moves that even out the nodes, first within each topic and then overall, until nothing can be improved or
// there are limit moves. The last chain of moves can exceed the limit.
func (s *spreader) even(limit int) {
	for i, t := range s.topics {
		for len(s.moves) < limit && s.improve(s.topics[i:i+1], t.load, false) {
		}
	}
	for len(s.moves) < limit && s.improve(s.topics, s.load, true) {
	}
}

// improve looks for a shortest chain of moves from one node to another whose load is lower by two or more, and makes
// it. The nodes in between keep their load. With keepTopics, no move makes its topic less even.
func (s *spreader) improve(topics []*spreadTopic, load []int, keepTopics bool) bool {
	if len(load) == 0 || slices.Max(load)-slices.Min(load) < 2 {
		return false
	}
	lighter := func(a, b int) int { return cmp.Or(load[a]-load[b], s.load[a]-s.load[b], a-b) }
	sources := make([]int, len(load))
	for i := range sources {
		sources[i] = i
	}
	slices.SortFunc(sources, func(a, b int) int { return lighter(b, a) })
	// Search breadth first from each node, the heaviest first. The searches share seen, because a node that a heavier
	// source could not use is of no use to a lighter one. via has the move by which each node was reached.
	var seen uint64
	via := make([]hop, len(load))
	for _, source := range sources {
		if seen&(1<<source) != 0 {
			continue
		}
		seen |= 1 << source
		for queue := []int{source}; len(queue) > 0; queue = queue[1:] {
			reached := s.reach(topics, queue[0], seen, via, keepTopics)
			if reached == 0 {
				continue
			}
			next := slices.SortedFunc(nodesIn(reached), lighter)
			// The lightest node reached is light enough, so make the moves of the chain that leads to it.
			if load[source]-load[next[0]] >= 2 {
				for node := next[0]; node != source; node = via[node].from {
					s.move(via[node])
				}
				return true
			}
			seen, queue = seen|reached, append(queue, next...)
		}
	}
	return false
}

// reach is one step of the search in improve. It returns the nodes outside seen to which a leader or replica can move
// from the node from, and stores the best such move for each in via. Partitions that already move on the way to from
// are not used again. With keepTopics, a move must not make its topic less even.
func (s *spreader) reach(topics []*spreadTopic, from int, seen uint64, via []hop, keepTopics bool) (reached uint64) {
	var chain []*spreadPartition
	for h := via[from]; h.partition != nil; h = via[h.from] {
		chain = append(chain, h.partition)
	}
	for _, t := range topics {
		have := t.load[from]
		if len(chain) > 0 && chain[0].topic == t {
			have++ // the previous move of the chain brings one of this topic
		}
		for _, p := range t.partitions {
			if p.fixed || p.on&(1<<from) == 0 || slices.Contains(chain, p) {
				continue
			}
			for to := range nodesIn(s.targets(p, from) &^ seen) {
				if keepTopics && have <= t.load[to] {
					continue
				}
				if reached&(1<<to) == 0 || s.rank(p, from, to) < s.rank(via[to].partition, from, to) {
					reached, via[to] = reached|1<<to, hop{p, from, to}
				}
			}
		}
	}
	return reached
}
