package vfs

import (
	"maps"
	"math/rand/v2"
	"slices"
)

// Crash returns a state that a power loss could leave, chosen by rng under the model that Mem describes. The same
// history and the same rng give the same image.
func (m *Mem) Crash(rng *rand.Rand) *Mem {
	m.disk.mu.Lock()
	defer m.disk.mu.Unlock()
	c := &crash{
		rng:   rng,
		root:  m.disk.root,
		names: make(map[*memNode]map[string]*memNode),
		image: make(map[*memNode]*memNode),
	}
	c.replay(m.disk.pending)
	image := &memDisk{root: c.node(m.disk.root), free: m.disk.free, total: m.disk.total, capacity: m.disk.capacity}
	// A real file system reuses no block before its release is durable, so a power loss takes no free space away. Here
	// lost truncations and removals bring files back whose space may be in use again, so the disk grows by as much.
	if image.capacity > 0 {
		before := m.disk.used()
		image.capacity += max(image.used(), before) - before
	}
	return newMem(image)
}

// CrashClean returns the state after a process crash: everything that was written. Unsynced data stays unsynced, so a
// later Crash of the image may still lose it.
func (m *Mem) CrashClean() *Mem {
	m.disk.mu.Lock()
	defer m.disk.mu.Unlock()
	var c clone
	defer c.forget()
	d := &memDisk{root: c.node(m.disk.root), free: m.disk.free, total: m.disk.total, capacity: m.disk.capacity}
	for _, p := range m.disk.pending {
		d.pending = append(d.pending, c.change(p))
	}
	return newMem(d)
}

// crash builds one crash image.
type crash struct {
	rng   *rand.Rand
	root  *memNode
	names map[*memNode]map[string]*memNode // entries of the directories that surviving changes have modified
	image map[*memNode]*memNode
}

// chance returns the probability with which each of many writes survives. It is often exactly 0 or 1, as in real
// crashes.
func (c *crash) chance() float64 {
	switch c.rng.IntN(4) {
	case 0:
		return 0
	case 1:
		return 1
	default:
		return c.rng.Float64()
	}
}

// dirEntry identifies a name in a directory.
type dirEntry struct {
	dir  *memNode
	name string
}

// replay decides at random which of the pending changes of directories survive the crash, and applies those. The two
// halves of a rename survive or are lost together. Once a change is lost, so are the later changes of that name.
func (c *crash) replay(pending []*change) {
	chance := c.chance()
	lost := make(map[dirEntry]bool)
	handled := make(map[*change]bool)
	for _, p := range pending {
		if handled[p] {
			continue
		}
		both := []*change{p}
		if p.pair != nil && p.node != nil && !p.pair.done {
			both = append(both, p.pair)
			handled[p.pair] = true
		}
		keep := c.rng.Float64() < chance
		for _, h := range both {
			keep = keep && !lost[dirEntry{h.dir, h.name}]
		}
		if len(both) == 2 && p.node.dir && p.dir != p.pair.dir {
			// Directory moves survive only in order; otherwise two directories could end up inside each other.
			keep = keep && len(lost) == 0
		}
		if link := p.link(); link != nil {
			// A rename into a directory whose creation was lost is lost too.
			keep = keep && c.reaches(c.root, link.dir)
		}
		for _, h := range both {
			if keep {
				h.apply(c.dir(h.dir))
			} else {
				lost[dirEntry{h.dir, h.name}] = true
			}
		}
	}
}

// reaches reports whether the directory to is from, or lies below it, in the image.
func (c *crash) reaches(from, to *memNode) bool {
	if from == to {
		return true
	}
	for _, n := range c.dir(from) {
		if n.dir && c.reaches(n, to) {
			return true
		}
	}
	return false
}

// dir returns the entries that a directory has in the crash image, for the caller to read or change. They start as a
// copy of its durable entries.
func (c *crash) dir(n *memNode) map[string]*memNode {
	if c.names[n] == nil {
		c.names[n] = maps.Clone(n.durable)
	}
	return c.names[n]
}

// node returns the image of a file or directory after the crash, with everything below it. The image is fully durable.
// It visits names in sorted order, so that the same random numbers give the same image.
func (c *crash) node(n *memNode) *memNode {
	if made := c.image[n]; made != nil {
		return made // it has two names
	}
	made := &memNode{dir: n.dir}
	c.image[n] = made
	if !n.dir {
		made.data = c.content(n)
		made.synced, made.dataFrozen, made.syncedFrozen = made.data, true, true
		made.low, made.high = len(made.data), len(made.data)
		return made
	}
	names := c.names[n]
	if names == nil {
		names = n.durable
	}
	made.names = make(map[string]*memNode, len(names))
	for _, name := range slices.Sorted(maps.Keys(names)) {
		made.names[name] = c.node(names[name])
	}
	made.durable = maps.Clone(made.names)
	return made
}

// content chooses what a file holds after the crash. It picks one of the sizes that the file may have, and then for
// each unsynced sector the old bytes, the new bytes or rarely a mix. The result may share memory with n, and must not
// be modified.
func (c *crash) content(n *memNode) []byte {
	size := len(n.data)
	// The size has changed since the last sync. The file keeps the synced size, the current one, or any between the
	// extremes.
	if n.low != n.high {
		switch c.rng.IntN(4) {
		case 0:
			size = len(n.synced)
		// The file keeps its current size.
		case 1:
		default:
			size = n.low + c.rng.IntN(n.high-n.low+1)
		}
	}
	chance := c.chance()
	if size <= len(n.synced) && n.dirty.empty() {
		return n.freeze(size)
	}
	data := copyOf(n.synced, size)
	for pos := 0; pos < size; pos += sectorSize {
		if !n.dirty.has(pos) {
			continue
		}
		sector := data[pos:min(pos+sectorSize, size)]
		var written [sectorSize]byte
		if pos < len(n.data) {
			copy(written[:], n.data[pos:min(pos+sectorSize, len(n.data))])
		}
		switch keep := c.rng.Float64() < chance; {
		case c.rng.IntN(16) == 0:
			c.tear(sector, written[:])
		case keep:
			copy(sector, written[:])
		}
	}
	return data
}

// tear simulates a sector whose write the power loss interrupted. It overwrites a random part of sector with the
// written bytes: the start, the end, or scattered bytes.
func (c *crash) tear(sector, written []byte) {
	cut := c.rng.IntN(len(sector))
	switch c.rng.IntN(3) {
	case 0:
		copy(sector[:cut], written)
	case 1:
		copy(sector[cut:], written[cut:])
	default:
		for i := range sector {
			if c.rng.IntN(2) == 0 {
				sector[i] = written[i]
			}
		}
	}
}

// clone copies a tree, including its unsynced state. Meanwhile each original points to its copy. A map cannot be used
// for that, because in a seeded run a map with pointer keys has room for only a few thousand.
type clone struct {
	nodes   []*memNode // the originals
	changes []*change
}

// forget removes the originals' pointers to their copies.
func (c *clone) forget() {
	for _, n := range c.nodes {
		n.copy = nil
	}
	for _, p := range c.changes {
		p.copy = nil
	}
}

// node returns the copy of a file or directory, which it makes at the first call. Frozen content is shared instead of
// copied.
func (c *clone) node(n *memNode) *memNode {
	if n == nil {
		return nil
	}
	if n.copy != nil {
		return n.copy
	}
	made := &memNode{dir: n.dir, removed: n.removed}
	n.copy = made
	c.nodes = append(c.nodes, n)
	if n.dir {
		made.names, made.durable = c.names(n.names), c.names(n.durable)
		if n.placed != nil {
			made.placed = c.change(n.placed)
		}
		return made
	}
	made.data, made.dataFrozen = n.data, n.dataFrozen
	if !n.dataFrozen {
		made.data = make([]byte, len(n.data))
		copy(made.data, n.data)
	}
	made.synced, made.syncedFrozen = n.freeze(len(n.synced)), true
	made.dirty, made.lost = slices.Clone(n.dirty), slices.Clone(n.lost)
	made.low, made.high = n.low, n.high
	made.writeErrors = n.writeErrors
	return made
}

func (c *clone) names(names map[string]*memNode) map[string]*memNode {
	made := make(map[string]*memNode, len(names))
	for name, n := range names {
		made[name] = c.node(n)
	}
	return made
}

// change returns the copy of a pending directory change, which it makes at the first call. The copy is recorded before
// its references are followed, because the halves of a rename refer to each other.
func (c *clone) change(p *change) *change {
	if p.copy != nil {
		return p.copy
	}
	made := &change{name: p.name, done: p.done}
	p.copy = made
	c.changes = append(c.changes, p)
	made.dir, made.node = c.node(p.dir), c.node(p.node)
	if p.pair != nil {
		made.pair = c.change(p.pair)
	}
	return made
}
