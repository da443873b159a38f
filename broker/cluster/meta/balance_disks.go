package meta

import (
	"cmp"
	"slices"
)

// A disk's use is the share of its size that is taken. The average is that of all disks together, so no move changes
// it. Relief takes replicas from a disk above the high limit, and a move that only evens out counts fills a disk to the
// low limit at most. The gap keeps the two from undoing each other while logs grow and shrink.
const (
	highUse, highAboveAverage = 0.50, 0.07 // the high limit is max(highUse, average + highAboveAverage)
	lowUse, lowAboveAverage   = 0.45, 0.02 // likewise the low limit

	// mostForZones limits a move that spreads a partition over more zones. Relief cannot undo it, so it must leave room
	// for the logs to grow.
	mostForZones = 0.85

	leastRelief  = 0.05   // by which the destination must stay below the source's use before the move
	leastReplica = 0.0001 // of the source's disk; moving a smaller replica relieves nothing
)

// Disk is what a node reports of the file system that has its data directory.
type Disk struct {
	Size, Used int64                 // bytes; Used includes other programs' files
	Recent     int64                 // bytes besides Used that may soon go again; they only keep replicas away
	Replicas   map[PartitionID]int64 // bytes of each replica on it
}

// Fills reports whether the disk is full enough that PlanRelief may take replicas from it.
func (d Disk) Fills() bool { return float64(d.Used) > highUse*float64(d.Size) }

// diskUse is the disks as they will be once the moves in progress and the planned ones have ended. Nodes are numbered as
// in a spreader.
type diskUse struct {
	size, used []int64
	recent     []int64 // see Disk.Recent
	bytes      []int64 // of a complete replica, by spreadPartition.item
	high, low  float64
}

// diskUse returns nil unless the size of every node's disk is known. ids and placements come from Balance.spreader.
func (b *Balance) diskUse(ids []PartitionID, placements []*Partition) *diskUse {
	d := &diskUse{bytes: make([]int64, len(ids))}
	for _, node := range b.Nodes {
		disk := b.Disks[node.ID]
		if disk.Size <= 0 {
			return nil
		}
		d.size, d.used = append(d.size, disk.Size), append(d.used, disk.Used)
		d.recent = append(d.recent, disk.Recent)
		for item, id := range ids {
			d.bytes[item] = max(d.bytes[item], disk.Replicas[id])
		}
	}
	var size, used float64
	for i, node := range b.Nodes {
		stored := b.Disks[node.ID].Replicas
		for item, id := range ids {
			d.used[i] -= stored[id]
			if slices.ContainsFunc(placements[item].Replicas, func(r Replica) bool { return r.Node == node.ID }) {
				d.used[i] += d.bytes[item]
			}
		}
		size, used = size+float64(d.size[i]), used+float64(d.used[i])
	}
	average := used / size
	d.high, d.low = max(highUse, average+highAboveAverage), max(lowUse, average+lowAboveAverage)
	return d
}

// share returns bytes as a share of a node's disk.
func (d *diskUse) share(node int, bytes int64) float64 { return float64(bytes) / float64(d.size[node]) }

func (d *diskUse) use(node int) float64 { return d.share(node, d.used[node]) }

// useWith returns the use of a node's disk after it has received a replica.
func (d *diskUse) useWith(node int, p *spreadPartition) float64 {
	return d.share(node, d.used[node]+d.recent[node]+d.bytes[p.item])
}

// move accounts for a planned move.
func (d *diskUse) move(h hop) {
	d.used[h.from] -= d.bytes[h.partition.item]
	d.used[h.to] += d.bytes[h.partition.item]
}

// full returns the nodes above the high limit, the fullest first.
func (d *diskUse) full() (nodes []int) {
	for node := range d.size {
		if d.use(node) > d.high {
			nodes = append(nodes, node)
		}
	}
	slices.SortStableFunc(nodes, func(a, b int) int { return cmp.Compare(d.use(b), d.use(a)) })
	return nodes
}

// relief returns the best move away from a node: that of its largest replica which fits elsewhere, to the disk that is
// then the emptiest. Both disks end below the source's present use, so repeated planning ends.
func (d *diskUse) relief(s *spreader, from int) (best hop, found bool) {
	for _, t := range s.topics {
		for _, p := range t.partitions {
			bytes := d.bytes[p.item]
			if p.fixed || p.on&(1<<from) == 0 || d.share(from, bytes) < leastReplica {
				continue
			}
			for to := range nodesIn(s.targets(p, from)) {
				after := d.useWith(to, p)
				if after > d.use(from)-leastRelief {
					continue
				}
				if !found || cmp.Or(cmp.Compare(bytes, d.bytes[best.partition.item]), cmp.Compare(d.useWith(best.to, best.partition), after)) > 0 {
					best, found = hop{p, from, to}, true
				}
			}
		}
	}
	return best, found
}

// PlanRelief returns moves that take replicas from disks that are much fuller than the others. No move concentrates a
// partition in fewer zones. full lists the nodes whose disks are too full before those moves. Both are empty unless
// b.Disks has every node.
func (b *Balance) PlanRelief() (shifts []Shift, full []NodeID) {
	r := b.replicaSpreader()
	if r.disks == nil {
		return nil, nil
	}
	for _, node := range r.disks.full() {
		full = append(full, r.nodes[node])
	}
	for len(r.moves) < b.Limit && r.relieveFullest() {
	}
	return r.shifts(r.nodes, r.ids), full
}

// relieveFullest plans one move from the fullest disk that can be relieved, and reports whether there is one.
func (r *replicaSpreader) relieveFullest() bool {
	for _, from := range r.disks.full() {
		if h, found := r.disks.relief(r.spreader, from); found {
			r.move(h)
			return true
		}
	}
	return false
}
