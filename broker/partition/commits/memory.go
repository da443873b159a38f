package commits

import (
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/storage/offset"
)

// The methods of Commits in this file require its mu, or that the table is being restored.

// groupMemory is the size of a group in bytes, without its name. Half of it is the progress that the monitor keeps.
const groupMemory = 512

// groupBytes is what a group counts against the memory budget in one partition.
func groupBytes(group string) int64 { return groupMemory + 2*int64(len(group)) }

// FitsMemory reports whether a partition knows a group, or the memory budget has room for it there.
func (c *Groups) FitsMemory(group string) bool {
	return c.memory.Fits(budget.Groups, groupBytes(group)) || c.table.Find(group) != nil
}

// admit enters a group that is new to the partition, if the limits allow it.
func (c *Commits) admit(group string) (*offset.Entry, error) {
	if c.memory != nil {
		if err := c.memory.Admit(budget.Groups, groupBytes(group)); err != nil {
			return nil, err
		}
	}
	e := c.obtain(group)
	if e == nil {
		return nil, TooManyGroups()
	}
	c.touch(e)
	c.measure()
	return e, nil
}

// admitMetadata checks the text that a Kafka client attaches to a commit against the size limits. While groups take
// more than their part of the memory budget, it also asks the budget for the bytes by which the group's text would
// grow.
func (c *Commits) admitMetadata(group, text string) error {
	if err := c.metadata.admit(group, text); err != nil {
		return err
	}
	if c.memory == nil || !c.memory.Overdrawn(budget.Groups) {
		return nil
	}
	return c.memory.Admit(budget.Groups, int64(len(text)-len(c.metadata.byGroup[group].text)))
}

// obtain returns the entry of a group, which it creates if needed, or nil if the partition already has MaxGroups
// others. It adds the name of a new group to nameBytes, for the memory budget. Unlike admit it does not ask the budget,
// so replay can use it.
func (c *Commits) obtain(group string) *offset.Entry {
	before := c.table.Len()
	e := c.table.Obtain(group, MaxGroups)
	c.nameBytes += (c.table.Len() - before) * len(group)
	return e
}

// remove deletes a group's entry, if it has one, with the statistics that are kept for it, and gives its memory back to
// the budget.
func (c *Commits) remove(group string) {
	before := c.table.Len()
	delete(c.committers, c.table.Find(group))
	c.passed.forget(c.table.Find(group))
	delete(c.resumed, group)
	c.table.Remove(group)
	c.nameBytes -= (before - c.table.Len()) * len(group)
	c.measure()
}

// measure reports the size of the groups to the memory budget.
func (c *Commits) measure() {
	if c.memory != nil {
		c.memory.Set(budget.Groups, int64(groupMemory*c.table.Len()+2*c.nameBytes+c.metadata.bytes+c.pending.bytes))
	}
}
