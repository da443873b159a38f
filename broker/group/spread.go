package group

import (
	"cmp"
	"slices"
)

// refineArcs bounds the work of spread.refine: arcs looked at, about 20 ms.
const refineArcs = 8 << 20

// fill is the first try where subscriptions differ: each member keeps its partitions, and the unowned ones go to the
// subscriber of its topic with the least. Topics with few subscribers come first, as they have the least choice.
func (s *spread) fill() {
	for e, m := range s.ofEdge {
		s.given[e] = s.held[e]
		s.load[m] += s.held[e]
	}
	order := make([]int, len(s.topics))
	for t := range order {
		order[t] = t
	}
	slices.SortFunc(order, func(a, b int) int {
		return cmp.Or(cmp.Compare(s.first[a+1]-s.first[a], s.first[b+1]-s.first[b]), cmp.Compare(a, b))
	})
	var edges []int32
	for _, t := range order {
		left := len(s.topics[t].Current)
		edges = edges[:0]
		for e := s.first[t]; e < s.first[t+1]; e++ {
			left -= int(s.given[e])
			edges = append(edges, e)
		}
		slices.SortStableFunc(edges, func(a, b int32) int { return cmp.Compare(s.load[s.ofEdge[a]], s.load[s.ofEdge[b]]) })
		s.pour(edges, left)
	}
}

// pour gives left partitions to the members of edges, which are by load, as water fills a stair: the first ones of the same
// load get one each, until they reach the next step.
func (s *spread) pour(edges []int32, left int) {
	wet := 0 // edges whose load is that of the first
	for left > 0 && len(edges) > 0 {
		for level := s.load[s.ofEdge[edges[0]]]; wet < len(edges) && s.load[s.ofEdge[edges[wet]]] == level; {
			wet++
		}
		for _, e := range edges[:wet] {
			if left == 0 {
				return
			}
			s.given[e]++
			s.load[s.ofEdge[e]]++
			left--
		}
	}
}

// level makes the loads as even as they can be: while a chain of moves leads from a member to one that has at least two
// less, it is carried out. Members are taken from the highest load down. One from which there is no such chain is done, and
// with it all that it reaches: these have at most one less, and no chain that begins elsewhere ends among them.
func (s *spread) level() {
	most := slices.Max(s.load)
	byLoad := make([][]int32, most+1) // an entry is stale when the load has changed since
	for m, n := range s.load {
		byLoad[n] = append(byLoad[n], int32(m))
	}
	w := newWalk(s)
	for n := most; n >= 2; n-- {
		for i := 0; i < len(byLoad[n]); i++ {
			from := byLoad[n][i]
			if s.load[from] != n || w.done[from] {
				continue
			}
			to := w.find(from, n-2)
			if to < 0 {
				continue
			}
			w.carry(from, to)
			byLoad[n-1] = append(byLoad[n-1], from)
			byLoad[s.load[to]] = append(byLoad[s.load[to]], to)
		}
	}
}

// walk looks for chains of moves: breadth first from a member over the topics of which it has partitions to all who
// subscribe to those.
type walk struct {
	s        *spread
	done     []bool  // members that no chain leaves
	reached  []int32 // members, in the order in which they were
	byMember []int32 // edge over which a member was reached, −1 = not, −2 = it is the first
	byTopic  []int32 // edge over which a topic was reached, −1 = not
}

func newWalk(s *spread) *walk {
	w := &walk{s: s, done: make([]bool, len(s.members)), byMember: make([]int32, len(s.members)), byTopic: make([]int32, len(s.topics))}
	w.clear()
	return w
}

func (w *walk) clear() {
	for m := range w.byMember {
		w.byMember[m] = -1
	}
	for t := range w.byTopic {
		w.byTopic[t] = -1
	}
	w.reached = w.reached[:0]
}

// find returns the nearest member with at most so much load, −1 if there is none: then all that was reached is done.
func (w *walk) find(from, most int32) int32 {
	w.clear()
	w.byMember[from] = -2
	w.reached = append(w.reached, from)
	for i := 0; i < len(w.reached); i++ {
		for _, e := range w.s.edges[w.reached[i]] {
			t := w.s.topicOf[e]
			if w.s.given[e] == 0 || w.byTopic[t] >= 0 {
				continue
			}
			w.byTopic[t] = e
			for f := w.s.first[t]; f < w.s.first[t+1]; f++ {
				m := w.s.ofEdge[f]
				if w.byMember[m] != -1 {
					continue
				}
				w.byMember[m] = f
				if w.s.load[m] <= most {
					return m
				}
				w.reached = append(w.reached, m)
			}
		}
	}
	for _, m := range w.reached {
		w.done[m] = true
	}
	return -1
}

// carry moves one partition along each link of the chain that find found.
func (w *walk) carry(from, to int32) {
	w.s.load[from]--
	w.s.load[to]++
	for to != from {
		f := w.byMember[to]
		e := w.byTopic[w.s.topicOf[f]]
		w.s.given[f]++
		w.s.given[e]--
		to = w.s.ofEdge[e]
	}
}

// refine removes moves that the balance does not need. It is a flow of least cost whose balance is the best already: a way
// to change it that leaves the loads, or swaps those of two members that differ by one, is a cycle in the graph below, and
// one that saves moves has a negative cost. Such cycles are looked for by Bellman and Ford's algorithm, and carried out,
// until there is none. Then no assignment as even keeps more.
//
//	member ──▶ topic    it gives up a partition:   +1 if it had it before
//	topic ──▶ member    it gets one:               −1 if that is one that it had before
//	member ──▶ level    it ends with one more than its load, which is the level's
//	level ──▶ member    it ends with one less than its load, which is one above the level
//
// Bounds: refineArcs; when they are used up the assignment is as even, and keeps what it has kept so far.
func (s *spread) refine() {
	r := &refinement{s: s, topic0: int32(len(s.members)), level0: int32(len(s.members) + len(s.topics))}
	nodes := int(r.level0) + int(slices.Max(s.load)) + 2
	r.cost, r.from, r.mark = make([]int32, nodes), make([]int32, nodes), make([]int32, nodes)
	r.clear()
	for arcs := 0; arcs < refineArcs; arcs += 2*len(s.ofEdge) + 2*len(s.members) {
		if !r.relax() {
			return
		}
		if r.cancel() {
			r.clear()
		}
	}
}

// refinement is the state of the search. Nodes are members, topics and levels, one behind the other.
type refinement struct {
	s              *spread
	topic0, level0 int32   // first nodes of topics and levels
	cost           []int32 // of the best way to a node
	from           []int32 // last arc of that way: an edge to or from a topic; the member for a level; viaLevel for a member; −1 = it begins here
	mark           []int32 // the walk of cancel that saw the node first
}

const viaLevel = int32(-2)

func (r *refinement) clear() {
	for i := range r.cost {
		r.cost[i], r.from[i] = 0, -1
	}
}

// relax looks at all arcs once and tells whether a better way was found.
func (r *refinement) relax() bool {
	s, better := r.s, false
	try := func(node, cost, from int32) {
		if cost < r.cost[node] {
			r.cost[node], r.from[node], better = cost, from, true
		}
	}
	for t := range s.topics {
		node := r.topic0 + int32(t)
		for e := s.first[t]; e < s.first[t+1]; e++ {
			if given := s.given[e]; given > s.held[e] {
				try(node, r.cost[s.ofEdge[e]], e)
			} else if given > 0 {
				try(node, r.cost[s.ofEdge[e]]+1, e)
			}
		}
		for e := s.first[t]; e < s.first[t+1]; e++ {
			if s.given[e] < s.held[e] {
				try(s.ofEdge[e], r.cost[node]-1, e)
			} else {
				try(s.ofEdge[e], r.cost[node], e)
			}
		}
	}
	for m, n := range s.load {
		try(r.level0+n, r.cost[m], int32(m))
	}
	for m, n := range s.load {
		if n > 0 {
			try(int32(m), r.cost[r.level0+n-1], viaLevel)
		}
	}
	return better
}

// before returns the node from which the best way comes to a node, −1 if it begins there.
func (r *refinement) before(node int32) int32 {
	from := r.from[node]
	switch {
	case from == -1:
		return -1
	case node >= r.level0:
		return from
	case node >= r.topic0:
		return r.s.ofEdge[from]
	case from == viaLevel:
		return r.level0 + r.s.load[node] - 1
	}
	return r.topic0 + r.s.topicOf[from]
}

// cancel carries out every cycle among the best ways, which all save moves and have no node in common, and tells whether
// there was one.
func (r *refinement) cancel() bool {
	for i := range r.mark {
		r.mark[i] = -1
	}
	var starts []int32
	for i := range r.mark {
		node := int32(i)
		for node >= 0 && r.mark[node] < 0 {
			r.mark[node] = int32(i)
			node = r.before(node)
		}
		if node >= 0 && r.mark[node] == int32(i) {
			starts = append(starts, node)
		}
	}
	for _, start := range starts {
		r.turn(start)
	}
	return len(starts) > 0
}

// turn carries out the cycle through a node.
func (r *refinement) turn(start int32) {
	var cycle []int32
	for node := start; len(cycle) == 0 || node != start; node = r.before(node) {
		cycle = append(cycle, node)
	}
	for _, node := range cycle { // the loads change last: before reads them
		switch from := r.from[node]; {
		case node >= r.level0:
			r.s.load[from]++
		case node >= r.topic0:
			r.s.given[from]--
		case from == viaLevel:
			r.s.load[node]--
		default:
			r.s.given[from]++
		}
	}
}
