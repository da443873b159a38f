package flowstate

import (
	"container/list"
	"math"
	"sort"
)

// A Table keeps its batches in the order in which they can end with the least memory: the oldest flow first, and within a
// flow depth first. The first batch therefore waits for no other one. The order is not stored; Restore derives it.

// enterOrder places a new batch before the one that contains its parent, or last if there is none.
func (t *Table) enterOrder(b, container *Batch) {
	if container == nil {
		b.element = t.order.PushBack(b)
	} else {
		b.element = t.order.InsertBefore(b, container.element)
	}
}

// restoreOrder corrects the order after a snapshot was read. An inner batch whose callback is in the log has left its
// owner, so the snapshot does not link the two. The owner is found as the batch that waits for that callback, and the
// inner batch is moved before it.
func (t *Table) restoreOrder() {
	for _, e := range t.index {
		if e.batch.Stage != Called {
			continue
		}
		if owner := t.Owner(e.Base); owner != nil {
			t.order.MoveBefore(e.batch.element, owner.element)
		}
	}
}

// container returns the innermost batch of which an unsettled job is a member, or nil. Unlike Owner, for a callback it
// returns the batch that the callback completes.
func (t *Table) container(job uint64) *Batch {
	for _, e := range t.overlapping(job, job+1) {
		if !e.batch.removed && e.batch.hasCallback(job) {
			return e.batch
		}
	}
	return t.Owner(job)
}

// Membership says how much the open batches depend on a job.
type Membership uint8

// The memberships.
const (
	NoMember      Membership = iota
	Member                   // a batch stays open until the job ends
	MemberOfFirst            // that batch is the first in the order
)

// MembershipOf says whether an open batch waits for an unsettled job, and whether that is the first batch in the
// table's order, which can end without waiting for any other.
func (t *Table) MembershipOf(job uint64) Membership {
	if t == nil {
		return NoMember
	}
	switch b := t.container(job); {
	case b == nil:
		return NoMember
	case b.element == t.order.Front():
		return MemberOfFirst
	}
	return Member
}

// MembersEnd returns the end of a range of members that begins with an unsettled job, or job if that is no member.
func (t *Table) MembersEnd(job uint64) uint64 {
	for _, e := range t.overlapping(job, job+1) {
		if !e.batch.removed {
			return e.End
		}
	}
	return job
}

// NestedBytes returns the memory of the batch that waits for job, and of the batches around that one. If the job
// returns a batch of its own, none of that memory can be freed before the new batch ends.
func (t *Table) NestedBytes(job uint64) int64 {
	if owner := t.Owner(job); owner != nil {
		return owner.nestedBytes
	}
	return 0
}

// Cursor lists the members of all batches, in the order of the batches. It is valid until its Table changes.
type Cursor struct {
	jobs   Jobs
	batch  *list.Element
	listed int // ranges of the current batch
}

// MembersInOrder returns a Cursor at the first member.
func (t *Table) MembersInOrder(jobs Jobs) *Cursor { return &Cursor{jobs: jobs, batch: t.order.Front()} }

// Next returns the next range of members that may be unsettled, or an empty range at the end. It skips cancelled
// batches, and drops a batch's leading ranges that have ended when it reaches that batch.
func (c *Cursor) Next() (base, end uint64) {
	for ; c.batch != nil; c.batch, c.listed = c.batch.Next(), 0 {
		b := c.batch.Value.(*Batch)
		if c.listed == 0 {
			b.dropSettled(c.jobs)
		}
		if b.Stage != Cancelled && c.listed < len(b.members) {
			r := b.members[c.listed]
			c.listed++
			return r.Base, r.End
		}
	}
	return 0, 0
}

// ListsMember reports whether a Cursor lists a job that is unsettled. The same applies to the following jobs up to end.
func (t *Table) ListsMember(job uint64) (end uint64, listed bool) {
	i := sort.Search(len(t.index), func(i int) bool { return t.index[i].End > job })
	if i == len(t.index) {
		return math.MaxUint64, false
	}
	e := t.index[i]
	if job < e.Base {
		return e.Base, false
	}
	return e.End, !e.batch.removed && e.batch.Stage != Cancelled
}

// dropSettled removes the first ranges of members if they have ended, so that long chains do not hide the current ones
// from a bounded search. The last range is left to Check.
func (b *Batch) dropSettled(jobs Jobs) {
	for len(b.members) > 1 {
		if count, _ := jobs.Unsettled(b.members[0].Base, b.members[0].End); count > 0 {
			return
		}
		b.members = b.members[1:]
	}
}
