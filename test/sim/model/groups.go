package model

import (
	"slices"
	"time"
)

// Member is one life of a member of a group.
type Member struct {
	Name         string
	Joined, Left time.Duration // when its loop began, and when it was told to end; Never if it was not
}

// Batch is a range of one partition that a member got.
type Batch struct {
	Member    *Member
	Partition uint32
	Epoch     uint32
	First     uint64
	At        time.Duration
	Entries   []Entry // those that the member processed
	Rewinds   bool    // its transaction failed, so it may come again
	Turn      int     // how often its member had been assigned the partition
}

// end returns the offset after what the member processed.
func (b *Batch) end() uint64 { return b.First + uint64(len(b.Entries)) }

// Commit is a request that sets the offset of a group in one partition. The outcome of an automatic one is Unknown.
type Commit struct {
	Call
	Address
	Batch   *Batch // nil = a seek, or the deletion of the group, which counts as a seek to 0
	Outputs int    // the messages of its transaction
	Stored  int    // how many of them the output topic has
}

// Intrusion is a commit from outside the group: without an epoch, or with that of a batch whose owner was replaced.
type Intrusion struct {
	Call
	Batch *Batch
}

// Group is the history of a consumer group with one topic, which removes no message.
type Group struct {
	Conditions
	CommitsAll bool // members commit all that they process before they go on

	Batches    []*Batch // in the order in which members got them
	Commits    []*Commit
	Deletions  []*Call
	Intrusions []Intrusion
	Positions  []Position // answers to requests for the committed offset

	Log Log
}

// ownership is one epoch of one partition.
type ownership struct{ partition, epoch uint32 }

func (b *Batch) ownership() ownership { return ownership{b.Partition, b.Epoch} }

// groupCheck is a history with the first batch of each epoch.
type groupCheck struct {
	*Group
	*Verdict
	firsts  []*Batch
	firstOf map[ownership]*Batch
}

// Check returns the rules that the history breaks.
func (g *Group) Check() (v Verdict) {
	if !g.Log.checkEntries(&v) {
		return v
	}
	c := &groupCheck{Group: g, Verdict: &v, firstOf: map[ownership]*Batch{}}
	c.checkBatches()
	for _, first := range c.firsts {
		c.checkEpoch(first)
	}
	for _, commit := range g.Commits {
		c.checkCommit(commit)
	}
	for _, p := range g.Positions {
		settled := func(earlier *Commit) bool { return earlier.DoneBefore(p.Start) }
		possible := func(commit *Commit) bool { return commit.PossibleBy(p.End) }
		allowed := c.allowedOffsets(p.Partition, possible, settled)
		v.Require(slices.Contains(allowed, p.Offset), "group/position", "at %v the group was at %v instead of one of %v", p.Start, p.Address, allowed)
	}
	for _, i := range g.Intrusions {
		v.Require(i.Outcome != Done, "group/fencing", "a commit from outside the group was accepted at %v in partition %d", i.Start, i.Batch.Partition)
	}
	for _, d := range g.Deletions {
		inUse := slices.ContainsFunc(g.Batches, func(b *Batch) bool { return b.At < d.Start && b.Member.Left > d.End })
		v.Require(d.Outcome != Done || !inUse || !g.Calm(d.End), "group/delete", "the group was deleted at %v although it had members", d.Start)
	}
	return v
}

// checkBatches requires that an epoch has one owner, who gets the messages of the log in order.
func (c *groupCheck) checkBatches() {
	previous := map[ownership]*Batch{}
	for _, b := range c.Batches {
		for i, e := range b.Entries {
			inPlace := e.Address == Address{b.Partition, b.First + uint64(i)}
			c.Require(inPlace && c.Log.has(e), "group/messages", "%s got %+v as message %d of the batch at %d", b.Member.Name, e, i, b.First)
		}
		before := previous[b.ownership()]
		previous[b.ownership()] = b
		if before == nil {
			c.firsts, c.firstOf[b.ownership()] = append(c.firsts, b), b
			continue
		}
		c.Require(before.Member == b.Member, "group/one-owner", "%s and %s owned partition %d in epoch %d", before.Member.Name, b.Member.Name, b.Partition, b.Epoch)
		continues := b.First == before.end() || before.Rewinds && b.First == before.First || c.resumes(before, b)
		c.Require(continues, "group/order", "%s went from offset %d to %d of partition %d in epoch %d", b.Member.Name, before.end(), b.First, b.Partition, b.Epoch)
	}
}

// resumes reports whether a member got a partition back before a failed coordinator had recorded its release, and so
// goes on from the committed offset in the same epoch.
func (c *groupCheck) resumes(before, b *Batch) bool {
	if b.Turn == before.Turn || c.Calm(b.At) {
		return false
	}
	possible := func(commit *Commit) bool { return commit.PossibleBy(b.At) }
	settled := func(commit *Commit) bool { return commit.DoneBefore(before.At) }
	return slices.Contains(c.allowedOffsets(b.Partition, possible, settled), b.First)
}

// checkEpoch checks the number of an epoch, and where it began.
func (c *groupCheck) checkEpoch(first *Batch) {
	var before *Batch // the last batch of the epoch before
	for _, b := range c.Batches {
		if b.Partition != first.Partition {
			continue
		}
		earlier := b.At < first.Member.Joined || b.Member == first.Member && b.At < first.At
		c.Require(!earlier || b.Epoch < first.Epoch, "group/epochs", "partition %d got epoch %d after epoch %d", first.Partition, first.Epoch, b.Epoch)
		if b.Epoch < first.Epoch && (before == nil || b.Epoch >= before.Epoch) {
			before = b
		}
	}

	possible := func(commit *Commit) bool {
		return commit.PossibleBy(first.At) && (commit.Batch == nil || commit.Batch.Epoch < first.Epoch)
	}
	settled := func(commit *Commit) bool {
		if commit.Batch != nil {
			return commit.Outcome == Done && commit.Batch.Epoch < first.Epoch
		}
		return commit.DoneBefore(c.ownedUntil(first))
	}
	allowed := c.allowedOffsets(first.Partition, possible, settled)
	c.Require(slices.Contains(allowed, first.First), "group/resume", "%s began epoch %d of partition %d at offset %d instead of one of %v",
		first.Member.Name, first.Epoch, first.Partition, first.First, allowed)

	moved := slices.ContainsFunc(c.Commits, func(commit *Commit) bool {
		return commit.Batch == nil && commit.Partition == first.Partition && commit.PossibleBy(first.At)
	})
	if before != nil && c.CommitsAll && c.Calm(first.At) && !moved {
		c.Require(first.First == before.end(), "group/repeats", "%s stopped at offset %d of partition %d, and without a fault %s began at %d",
			before.Member.Name, before.end(), first.Partition, first.Member.Name, first.First)
	}
}

// ownedUntil returns a time before which the epoch of a batch had certainly not ended.
func (c *groupCheck) ownedUntil(b *Batch) time.Duration {
	until := b.Member.Joined
	for _, commit := range c.Commits {
		if commit.Outcome == Done && commit.Batch != nil && commit.Batch.ownership() == b.ownership() {
			until = max(until, commit.Start)
		}
	}
	return until
}

// allowedOffsets returns where the group can be in a partition: at every possible commit that no settled one follows.
func (c *groupCheck) allowedOffsets(partition uint32, possible, settled func(*Commit) bool) (offsets []uint64) {
	var certain []*Commit
	for _, commit := range slices.Backward(c.Commits) {
		if commit.Partition == partition && settled(commit) {
			certain = append(certain, commit)
		}
	}
	if len(certain) == 0 {
		offsets = append(offsets, 0)
	}
	for _, commit := range c.Commits {
		replaces := func(later *Commit) bool { return c.follows(later, commit) }
		if commit.Partition == partition && possible(commit) && !slices.ContainsFunc(certain, replaces) {
			offsets = append(offsets, commit.Offset)
		}
	}
	return offsets
}

// follows reports whether a commit cannot take effect after the later one, which was confirmed.
func (c *groupCheck) follows(later, commit *Commit) bool {
	switch {
	case commit.DoneBefore(later.Start):
		return true
	case commit.Batch == nil:
		return false
	case later.Batch == nil: // a seek ends the epoch
		return c.firstOf[commit.Batch.ownership()].At < later.Start
	case later.Batch.Epoch != commit.Batch.Epoch:
		return later.Batch.Epoch > commit.Batch.Epoch
	}
	return later.Offset > commit.Offset // the members of the simulation never commit backward
}

// checkCommit requires that a former owner cannot commit, and that a transaction's messages share the fate of its commit.
func (c *groupCheck) checkCommit(commit *Commit) {
	b := commit.Batch
	if b == nil {
		return
	}
	if commit.Outputs > 0 {
		whole := commit.Stored%commit.Outputs == 0
		c.Require(whole && commit.AllowsCount(commit.Stored/commit.Outputs), "transaction/atomic", "the commit of %v by %s was %v, and %d of its %d messages are stored",
			commit.Address, b.Member.Name, commit.Outcome, commit.Stored, commit.Outputs)
	}
	if commit.Outcome != Done {
		return
	}
	replaced := slices.ContainsFunc(c.firsts, func(next *Batch) bool {
		return next.Partition == b.Partition && next.Epoch > b.Epoch && next.At < commit.Start
	})
	sought := slices.ContainsFunc(c.Commits, func(seek *Commit) bool {
		return seek.Batch == nil && seek.Partition == b.Partition && b.At < seek.Start && seek.DoneBefore(commit.Start)
	})
	c.Require(!replaced && !sought, "group/fencing", "%s committed %v at %v, after its epoch %d had ended", b.Member.Name, commit.Address, commit.Start, b.Epoch)
}

// ResolveTransactions gives every transaction the outcome that its stored messages prove. The rules then require that
// each message of the topic is processed exactly once between two seeks.
func (g *Group) ResolveTransactions() {
	for _, commit := range g.Commits {
		if commit.Outputs == 0 || commit.Outcome != Unknown {
			continue
		}
		commit.Outcome, commit.End = Refused, Never
		if commit.Stored > 0 {
			commit.Outcome = Done
		}
	}
}
