package model

import (
	"maps"
	"slices"
)

// The manual's limits, as shares of a disk, and the error that files other than logs can cause.
const (
	halfFull     = 0.50
	aboveAverage = 0.07
	leastRelief  = 0.05
	diskError    = 0.02
)

// NodeDisk is the disk of one node.
type NodeDisk struct {
	Zone       string
	Size, Used int64
}

func (d NodeDisk) useWith(bytes int64) float64 { return float64(d.Used+bytes) / float64(d.Size) }

// Balancing is what balancing did with some partitions after a node was added.
type Balancing struct {
	Disks      map[string]NodeDisk   // by node, once nothing moves any more
	Bytes      map[string]int64      // by partition
	Placements map[string][][]string // by partition: the nodes of its replicas, at first and after each change
}

// Place records where a partition's replicas are now, and reports whether that has changed.
func (b *Balancing) Place(partition string, nodes []string) bool {
	nodes = slices.Sorted(slices.Values(nodes))
	history := b.Placements[partition]
	if len(history) > 0 && slices.Equal(history[len(history)-1], nodes) {
		return false
	}
	b.Placements[partition] = append(history, nodes)
	return true
}

// Gained reports whether a node now has a replica that it did not have at first.
func (b *Balancing) Gained(node string) bool {
	for _, history := range b.Placements {
		if slices.Contains(history[len(history)-1], node) && !slices.Contains(history[0], node) {
			return true
		}
	}
	return false
}

// Check judges the moves, and the disks that they have left.
func (b *Balancing) Check() (v Verdict) {
	var all NodeDisk
	for _, disk := range b.Disks {
		all.Size, all.Used = all.Size+disk.Size, all.Used+disk.Used
	}
	limit := max(halfFull, all.useWith(0)+aboveAverage) + diskError
	for _, partition := range slices.Sorted(maps.Keys(b.Placements)) {
		history := b.Placements[partition]
		for i := 1; i < len(history); i++ {
			v.Require(b.zones(history[i]) >= b.zones(history[i-1]), "balance/zones", "%s has lost a zone: %v", partition, history)
			returned := slices.ContainsFunc(history[:i], func(earlier []string) bool { return slices.Equal(earlier, history[i]) })
			v.Require(!returned, "balance/back_and_forth", "%s has returned to the same nodes: %v", partition, history)
		}
		nodes := history[len(history)-1]
		for _, from := range nodes {
			if b.Disks[from].useWith(0) > limit {
				to := b.roomFor(partition, nodes, from)
				v.Require(to == "", "balance/relief", "%s (%d bytes) stays on %s, although it fits on %s: %+v", partition, b.Bytes[partition], from, to, b.Disks)
			}
		}
	}
	return v
}

// roomFor returns a node that could take a partition's replica and stay clearly emptier than its present node, or "".
func (b *Balancing) roomFor(partition string, nodes []string, from string) string {
	for _, to := range slices.Sorted(maps.Keys(b.Disks)) {
		moved := slices.Clone(nodes)
		moved[slices.Index(nodes, from)] = to
		emptier := b.Disks[to].useWith(b.Bytes[partition]) < b.Disks[from].useWith(0)-leastRelief-diskError
		if emptier && !slices.Contains(nodes, to) && b.zones(moved) >= b.zones(nodes) {
			return to
		}
	}
	return ""
}

func (b *Balancing) zones(nodes []string) int {
	zones := map[string]bool{}
	for _, node := range nodes {
		zones[b.Disks[node].Zone] = true
	}
	return len(zones)
}
