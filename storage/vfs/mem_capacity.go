package vfs

// SetCapacity makes the free space follow from the files: Space reports the given bytes minus Used, and a file that
// would outgrow them fails with ENOSPC and stays as it was. Crash images keep at least the free space. With 0, SetSpace
// applies again.
func (m *Mem) SetCapacity(bytes uint64) {
	m.disk.mu.Lock()
	defer m.disk.mu.Unlock()
	m.disk.capacity = bytes
}

// Used returns the bytes that the files take, in whole pages. A deleted file counts until it is closed.
func (m *Mem) Used() uint64 {
	m.disk.mu.Lock()
	defer m.disk.mu.Unlock()
	return m.disk.used()
}

// used adds up the sizes of all files, in whole pages, including deleted files that are still open. A file can have
// several names and handles, so each node is stamped with the number of this call and counted once. The caller holds
// mu.
func (d *memDisk) used() (bytes uint64) {
	d.counts++
	var count func(*memNode)
	count = func(n *memNode) {
		if n.counted == d.counts {
			return
		}
		n.counted = d.counts
		bytes += inWholePages(n.size())
		for _, child := range n.names {
			count(child)
		}
	}
	count(d.root)
	for _, r := range d.references {
		count(r.node)
	}
	return bytes
}

// unused returns what is left of the capacity; mu is held.
func (d *memDisk) unused() uint64 { return d.capacity - min(d.capacity, d.used()) }

// hasRoom reports whether the file n may grow to a size; mu is held.
func (d *memDisk) hasRoom(n *memNode, size int64) bool {
	before, after := inWholePages(n.size()), inWholePages(size)
	return d.capacity == 0 || after <= before || after-before <= d.unused()
}

func inWholePages(size int64) uint64 { return uint64(size+memPage-1) / memPage * memPage }
