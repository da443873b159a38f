package diskwatch

import (
	"fmt"
	"maps"
	"path"
	"strings"
	"time"
)

// blockedSegments returns an error for each directory in which a read of a segment has run for longer than
// BlockedAfter. The error names the oldest such read.
func (d *Disk) blockedSegments() map[string]*ReadError {
	dirs, now := map[string]*ReadError{}, d.now()
	d.running.each(func(c *call) {
		if !c.op.reads() || c.unlinked || now-c.began <= BlockedAfter || !strings.HasSuffix(c.name, ".wal") {
			return
		}
		dir, since := path.Dir(c.name), d.created.Add(c.began)
		if other := dirs[dir]; other == nil || since.Before(other.Since) {
			dirs[dir] = &ReadError{Err: fmt.Errorf("a read of %s is blocked", c.name), Since: since, Retry: true, Blocked: true}
		}
	})
	return dirs
}

// Blocked returns the error of a segment directly in dir whose read is blocked, or nil. Unreadable is cheaper, but
// learns of it up to a second later.
func (d *Disk) Blocked(dir string) error {
	if err := d.blockedSegments()[dir]; err != nil { // a nil *ReadError would not be a nil error
		return err
	}
	return nil
}

// publishBlocked updates what Unreadable reports about blocked reads.
func (d *Disk) publishBlocked() {
	t := &d.segments
	t.mu.Lock()
	defer t.mu.Unlock()
	if dirs := d.blockedSegments(); len(dirs)+len(t.blocked) > 0 {
		t.blocked = dirs
		t.publish()
	}
}

// forget is called when the file or directory gone has been removed or renamed. It drops the failed and blocked reads
// of the segments there, so that a new file with the same name, as in a rebuilt replica, does not count as unreadable.
func (d *Disk) forget(gone string) {
	t := &d.segments
	if t.count.Load() == 0 && d.BlockedRead() == 0 {
		return
	}
	isGone := func(name string) bool { return name == gone || strings.HasPrefix(name, gone+"/") }
	d.running.each(func(c *call) { c.unlinked = c.unlinked || isGone(c.name) })
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.suspects, func(name string, _ *suspect) bool { return isGone(name) })
	t.blocked = d.blockedSegments()
	t.publish()
}

// BlockedWrite returns for how long the oldest blocked call other than a read has run, or 0.
func (d *Disk) BlockedWrite() time.Duration {
	return d.oldest(func(c *call) bool { return !c.op.reads() && d.now()-c.began > BlockedAfter }).Age
}
