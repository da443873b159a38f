package partition

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/storage/offset"
)

// touch records that a group is in use; mu is held. e may be nil.
func (c *Commits) touch(e *offset.Entry) {
	if c.rt == nil || e == nil {
		return
	}
	if c.used == nil {
		c.used = make(map[*offset.Entry]int64)
	}
	c.used[e] = c.rt.Clock.Steady()
}

// HoldGroup keeps a group from expiring until release is called. It is for a reader that has no Claim.
func HoldGroup(p *Partition, group string) (release func()) {
	c := &p.commits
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

// GroupIdle returns for how long a group has had no commit, reader or change of owner in the partition. Earlier runs
// and leaders left no record of that, so it is at most the time since the partition was opened.
func GroupIdle(p *Partition, group string) time.Duration {
	c := &p.commits
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.idle(group)
}

// ExpireGroup durably deletes a group, and reports whether the partition knew it.
//
// Errors: protocol.Exists unless GroupIdle is at least minIdle at the moment of deletion; those of Commits.Forget.
func ExpireGroup(ctx context.Context, p *Partition, group string, minIdle time.Duration) (known bool, err error) {
	index, err := p.commits.forget(group, minIdle)
	if err != nil || index == 0 {
		return false, err
	}
	return true, p.WaitDurable(ctx, index)
}

// idle is GroupIdle; mu is held.
func (c *Commits) idle(group string) time.Duration {
	if c.rt == nil || len(c.claims[group]) > 0 || c.holds[group] > 0 {
		return 0
	}
	since, ok := c.used[c.table.Find(group)]
	if !ok {
		since = c.opened
	}
	return time.Duration(c.rt.Clock.Steady() - since)
}
