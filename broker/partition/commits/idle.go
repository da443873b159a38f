package commits

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/storage/offset"
)

// touch records that a group was used just now, which keeps it from expiring as idle. e may be nil. The caller holds
// mu.
func (c *Commits) touch(e *offset.Entry) {
	if c.node == nil || e == nil {
		return
	}
	if c.used == nil {
		c.used = make(map[*offset.Entry]int64)
	}
	c.used[e] = c.node.Clock.Steady()
}

// Hold keeps a group from expiring until release is called. It is for a reader that has no Claim.
func (c *Groups) Hold(group string) (release func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.holds == nil {
		c.holds = make(map[string]int)
	}
	c.holds[group]++
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.holds[group]--
		if c.holds[group] == 0 {
			delete(c.holds, group)
		}
		c.touch(c.table.Find(group))
	}
}

// Idle returns for how long a group has had no commit, reader or change of owner in the partition. Earlier runs
// and leaders left no record of that, so it is at most the time since the partition was opened.
func (c *Groups) Idle(group string) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.idle(group)
}

// Expire durably deletes a group, and reports whether the partition knew it.
//
// Errors: protocol.Exists unless Idle is at least minIdle at the moment of deletion; those of Commits.Forget.
func (c *Groups) Expire(ctx context.Context, group string, minIdle time.Duration) (known bool, err error) {
	index, err := c.forget(group, minIdle)
	if err != nil || index == 0 {
		return false, err
	}
	return true, c.partLog.WaitDurable(ctx, index)
}

// idle returns for how long a group has been unused, which is 0 while it has a reader. If it was not used since the
// partition was opened, the time counts from then. The caller holds mu.
func (c *Commits) idle(group string) time.Duration {
	if c.node == nil || len(c.claims[group]) > 0 || c.holds[group] > 0 {
		return 0
	}
	since, ok := c.used[c.table.Find(group)]
	if !ok {
		since = c.opened
	}
	return time.Duration(c.node.Clock.Steady() - since)
}
