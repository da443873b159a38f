package cluster

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/concurrent"
)

// replicaOverhead estimates the bytes of a replica's manifests, index and checkpoints: eight files of one block. Without
// it, many small replicas could fill a new node further than planned, and relief would then move others back.
const replicaOverhead = 8 * 4096

// replicaBytes is the size of one replica, with its archive.
type replicaBytes struct {
	ID    meta.PartitionID `json:"id"`
	Bytes int64            `json:"bytes"`
}

// diskHistory remembers how much of each disk is taken by other things than replicas. Some of that soon goes again,
// such as the output of a compaction, or deleted files that are not freed yet. Plans that followed it would move
// replicas back and forth, so only the least that was seen recently makes replicas leave a disk. The zero value is
// ready.
type diskHistory struct {
	began, rotated   time.Time             // of the first sample, and of the first in latest
	latest, previous map[meta.NodeID]int64 // the least bytes in each of two periods
}

// sample adds a measurement, which must be taken while no replica moves. Each one is remembered for at least period.
func (h *diskHistory) sample(disks map[meta.NodeID]meta.Disk, now time.Time, period time.Duration) {
	if h.began.IsZero() {
		h.began = now
	}
	if now.Sub(h.rotated) >= period {
		h.previous, h.latest, h.rotated = h.latest, map[meta.NodeID]int64{}, now
	}
	for node, disk := range disks {
		if least, known := h.latest[node]; !known || otherBytes(disk) < least {
			h.latest[node] = otherBytes(disk)
		}
	}
}

// covers reports whether the first sample is at least d old.
func (h *diskHistory) covers(d time.Duration, now time.Time) bool {
	return !h.began.IsZero() && now.Sub(h.began) >= d
}

// steady changes each disk that has a sample, so that Used counts only the lowest recent amount of bytes that belong to
// no replica. What is above that amount goes to Recent.
func (h *diskHistory) steady(disks map[meta.NodeID]meta.Disk) {
	for node, disk := range disks {
		least, known := h.latest[node]
		if !known {
			continue
		}
		if earlier, known := h.previous[node]; known {
			least = min(least, earlier)
		}
		growth := otherBytes(disk) - least
		disk.Used -= growth
		disk.Recent = max(0, growth)
		disks[node] = disk
	}
}

// otherBytes returns the bytes in use that belong to no replica.
func otherBytes(disk meta.Disk) int64 {
	bytes := disk.Used
	for _, replica := range disk.Replicas {
		bytes -= replica
	}
	return bytes
}

// steadyDisks measures the disks, and returns them for planning after diskHistory.steady has adjusted them. If needed
// is false or they cannot be measured, it forgets their history and returns nil.
func (b *balancer) steadyDisks(c *conditions, needed bool, now time.Time) (disks map[meta.NodeID]meta.Disk, err error) {
	if needed {
		if disks, err = b.measureDisks(c); err != nil {
			return nil, err
		}
	}
	if disks == nil {
		b.disks = diskHistory{}
		return nil, nil
	}
	// A node does not measure its free space and its replicas at the same instant, which matters while they move.
	if now.Sub(b.lastMoving) >= b.timeouts(idleRound) {
		b.disks.sample(disks, now, b.timeouts(diskPeriod))
	}
	b.disks.steady(disks)
	return disks, nil
}

// diskOf returns a disk of which only the size and the free space are known.
func diskOf(size, free uint64) meta.Disk {
	return meta.Disk{Size: int64(size), Used: int64(size - min(size, free))}
}

// anyDiskFills reports whether a disk may need relief.
func (c *conditions) anyDiskFills() bool {
	return slices.ContainsFunc(c.up, func(m meta.Node) bool { return diskOf(c.size[m.ID], c.free[m.ID]).Fills() })
}

// measureDisks asks all nodes for the sizes of their replicas. It returns nil if a node is down, or has a file
// system that reports no size.
//
// Preallocated space counts as free. Every move and every change of leader makes a log take some, for up to eleven
// minutes, so balancing would otherwise react to its own steps.
func (b *balancer) measureDisks(c *conditions) (disks map[meta.NodeID]meta.Disk, failure error) {
	if slices.ContainsFunc(c.all, func(m meta.Node) bool { return c.size[m.ID] == 0 }) {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(b.life, b.timeouts(leaderPatience))
	defer cancel()
	disks = map[meta.NodeID]meta.Disk{}
	var mu sync.Mutex
	concurrent.Each(c.all, len(c.all), func(m meta.Node) {
		r, err := b.askBalance(ctx, m.ID, balanceRequest{Measure: true})
		disk := diskOf(r.Size, r.FreeAtRest)
		disk.Replicas = make(map[meta.PartitionID]int64, len(r.Replicas))
		for _, replica := range r.Replicas {
			disk.Replicas[replica.ID] = replica.Bytes + replicaOverhead
		}
		mu.Lock()
		defer mu.Unlock()
		disks[m.ID] = disk
		if err != nil {
			failure = cmp.Or(failure, fmt.Errorf("node %s does not report the sizes of its replicas", m.Name()))
		}
	})
	return disks, failure
}

// measure answers balanceRequest.Measure. It leaves out empty replicas.
func (n *Node) measure() (r balanceReply) {
	for _, g := range n.raft.Groups() {
		if g.Log() == nil {
			continue
		}
		size, _ := g.Log().Size()
		archive, _ := g.Log().Archived()
		if size+archive > 0 {
			r.Replicas = append(r.Replicas, replicaBytes{g.ID(), size + archive})
		}
	}
	// Bytes that a replica has received must not count as free too, so the free space is the later figure. The disk of
	// an unfit node may not answer, and balancing gives it nothing.
	store := n.host.Store()
	if n.fit(n.self) {
		store.MeasureSpace()
	}
	disk := store.Stats()
	r.Free, r.FreeAtRest, r.Size = disk.FreeBytes, store.FreeAtRest(), disk.DiskBytes
	if room, known := store.Room(); known {
		r.Reserve = r.Free - min(r.Free, uint64(room))
	}
	return r
}
