package vfs

import (
	"maps"
	"slices"
)

// change is the effect of an operation on one directory entry.
type change struct {
	// immutable
	dir  *memNode
	name string
	node *memNode // the entry's new target; nil = the entry is removed
	pair *change  // the other half of a rename; the link directly precedes the unlink in memDisk.pending

	// guarded by the disk's mu
	done bool    // it is durable
	copy *change // while CrashClean runs
}

// link returns the half of a rename that creates the new name, or nil if c is not part of a rename.
func (c *change) link() *change {
	if c.pair != nil && c.node != nil {
		return c
	}
	return c.pair
}

// apply makes the change in names, a map of c.dir.
func (c *change) apply(names map[string]*memNode) {
	if c.node == nil {
		delete(names, c.name)
		return
	}
	names[c.name] = c.node
}

// change applies c to the directory as it is seen now, and keeps it as pending, so that a simulated crash can undo it
// until SyncDir has made it durable. A directory remembers the change that gave it its name, because a file that is
// moved into it is durable only if that change is.
func (d *memDisk) change(c *change) {
	c.apply(c.dir.names)
	if d.pool != nil { // a volatile disk keeps no history
		return
	}
	if c.node != nil && c.node.dir {
		c.node.placed = c
	}
	d.pending = append(d.pending, c)
}

func (d *memDisk) link(dir *memNode, name string, n *memNode) {
	d.change(&change{dir: dir, name: name, node: n})
}

// unlink removes a name from a directory, and marks its node as removed. On a volatile disk it also frees the file's
// pages, unless the file is still open.
func (d *memDisk) unlink(dir *memNode, name string) {
	dir.names[name].removed = true
	if d.pool != nil {
		d.pool.reclaim(dir.names[name])
	}
	d.change(&change{dir: dir, name: name})
}

func (d *memDisk) unlinkAll(dir *memNode, name string) {
	n := dir.names[name]
	for child := range maps.Clone(n.names) {
		d.unlinkAll(n, child)
	}
	d.unlink(dir, name)
}

// move renames an entry. A rename is a pair of changes, one for the new name and one for the old, because the two
// directories are synced separately.
func (d *memDisk) move(fromDir *memNode, from string, toDir *memNode, to string) {
	link := &change{dir: toDir, name: to, node: fromDir.names[from]}
	unlink := &change{dir: fromDir, name: from, pair: link}
	link.pair = unlink
	d.change(link)
	d.change(unlink)
}

// commitDir makes the changes of a directory durable.
func (d *memDisk) commitDir(dir *memNode) {
	for _, c := range d.pending {
		if c.dir == dir {
			d.commit(c)
		}
	}
	d.prune()
}

// commit makes a change durable, after the earlier changes of the same name. A rename removes the old name only once
// the new one is durable, along with its ancestors if it is in another directory. A renamed directory never has two
// names.
func (d *memDisk) commit(c *change) {
	if c.done {
		return
	}
	c.done = true
	for _, e := range d.pending {
		if e == c {
			break
		}
		if e.dir == c.dir && e.name == c.name {
			d.commit(e)
		}
	}
	// c is the half of a rename that removes the old name, and pair is the half that adds the new one.
	if c.pair != nil && c.node == nil {
		d.commit(c.pair)
		for above := c.pair.dir.placed; c.pair.dir != c.dir && above != nil && !above.done; above = above.dir.placed {
			d.commit(above)
		}
	}
	c.apply(c.dir.durable)
	if c.pair != nil && c.node != nil && c.node.dir {
		d.commit(c.pair)
	}
}

// prune drops the durable changes from the pending ones.
func (d *memDisk) prune() {
	d.pending = slices.DeleteFunc(d.pending, func(c *change) bool { return c.done })
}
