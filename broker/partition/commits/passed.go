package commits

import (
	"sync"

	"github.com/millrace-mq/millrace/storage/offset"
)

// passedCounts is how many messages the commits of each group have passed since the partition was opened. It has a lock
// of its own, because Commits.mu is held across appends, and a diagnosis must not wait for the disk.
type passedCounts struct {
	mu      sync.Mutex
	byEntry map[*offset.Entry]uint64
}

// forget drops the count of a group that is deleted.
func (p *passedCounts) forget(e *offset.Entry) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.byEntry, e)
}

// move sets a group's offset, and counts the messages that it passes, so that a diagnosis can tell consumed messages
// from lost ones. Messages that the log has already removed do not count. That must be decided now: later, a message
// that was removed unread looks like one that was removed after its commit. mu is held, or the table is being restored.
func (c *Commits) move(e *offset.Entry, to uint64, epoch uint32) {
	if c.restoring || c.logStart == nil {
		e.Commit(to, epoch)
		return
	}
	from := c.logStart()
	if committed := e.State().Committed; committed != offset.None {
		from = max(from, committed)
	}
	c.passed.mu.Lock()
	defer c.passed.mu.Unlock()
	e.Commit(to, epoch)
	if to == offset.None || to <= from {
		return
	}
	if c.passed.byEntry == nil {
		c.passed.byEntry = make(map[*offset.Entry]uint64)
	}
	c.passed.byEntry[e] += to - from
}

// Progress returns a group's state, and how many messages its commits have passed while the log had them. The count
// starts again when the partition is opened or the group is deleted.
func (c *Groups) Progress(group string) (state offset.State, passed uint64) {
	c.passed.mu.Lock()
	defer c.passed.mu.Unlock()
	return c.State(group), c.passed.byEntry[c.table.Find(group)]
}
