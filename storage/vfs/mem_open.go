package vfs

import (
	"maps"
	"slices"
)

// OpenFiles returns a path for each handle and each mapping that is not closed, in the order of their opening. It is the
// path that the file had then. Files that have no name any more are in deleted, and the others in named.
func (m *Mem) OpenFiles() (named, deleted []string) {
	d := m.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	hasName := map[*memNode]bool{}
	d.root.walk(func(n *memNode) { hasName[n] = true })
	for _, id := range slices.Sorted(maps.Keys(d.references)) {
		if r := d.references[id]; hasName[r.node] {
			named = append(named, r.path)
		} else {
			deleted = append(deleted, r.path)
		}
	}
	return named, deleted
}

// reference is a handle or a mapping. Either keeps the space of a deleted file.
type reference struct {
	node *memNode
	path string
}

// referenceID numbers the references of a disk from 1.
type referenceID uint64

// refer records a reference until it is deleted from d.references; mu is held.
func (d *memDisk) refer(n *memNode, path string) referenceID {
	d.lastReference++
	d.references[d.lastReference] = reference{n, path}
	return d.lastReference
}
