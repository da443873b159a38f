package flowstate

import (
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/protocol/flow"
)

// The copy of a dead step is a member of its batch again, which is reopened if necessary. A callback that must wait for
// copies leaves the queue and is stored again later. If it waited in the queue, it could hold the key that they need.

// redriveGrace is how long a withheld callback waits for further copies, if its batch still has dead steps. A redrive can
// store the callback before them.
const redriveGrace = 3 * time.Second

// Verdict says what a queue does with a message that may be the copy of a dead step.
type Verdict uint8

// The verdicts.
const (
	NoCopy  Verdict = iota // of a step of this queue
	Deliver                // it continues the step
	Skip                   // it is a duplicate, its flow was cancelled, or it is a callback that is now withheld
)

// Redriven decides what the queue does with a new message that has the headers of a step. If the message is the copy of
// a dead step, it takes that step's place in its batch, which is reopened if necessary. A copy is skipped if all such
// steps are cancelled or already redriven, or if it is a callback that must wait for redriven parts. counted says that
// the message has the header that counts redrives, which a copy of the maximum size lacks; without that proof, a
// surplus message is not taken for a duplicate.
func (t *Table) Redriven(offset, fingerprint uint64, counted bool, now int64) Verdict {
	if !t.HasDied(fingerprint) || t.Owner(offset) != nil {
		return NoCopy
	}
	d := &t.dead
	equal := d.byFingerprint[fingerprint].Value.(*equalSteps)
	s := d.firstRedrivable(equal)
	// No step with this fingerprint is waiting for a redrive, so the message is surplus.
	if s == nil {
		cancelled := equal.steps[len(equal.steps)-1].next == 0
		if counted || cancelled {
			d.addCopy(offset)
			return Skip
		}
		return NoCopy
	}
	// The message is the copy of the dead step s.
	s.countFailure(-1)
	s.next = offset
	d.addCopy(offset)
	d.count(s.batch, 0, -1)
	// If s is a callback and its batch has been reopened, the callback must wait for the redriven parts.
	if own := d.lineages[s.CallbackOf]; own != nil {
		if b := t.reopen(own); b.Stage == Reopened {
			t.withhold(b, offset, now)
			return Skip
		}
	}
	// The copy takes the place of s as a member of its batch.
	member := flow.Range{Base: offset, End: offset + 1}
	owner := t.reopen(s.batch)
	if owner != nil {
		t.addMembers(owner, member)
	}
	if s.CallbackOf != flow.NoBatch {
		t.callAgain(s.CallbackOf, member, owner)
	}
	return Deliver
}

// LastCopy returns the offset of the copy of the step with that fingerprint that died last, or 0.
func (t *Table) LastCopy(fingerprint uint64) uint64 {
	if !t.HasDied(fingerprint) {
		return 0
	}
	steps := t.dead.byFingerprint[fingerprint].Value.(*equalSteps).steps
	return steps[len(steps)-1].next
}

// callAgain handles the redrive of a dead callback: the copy becomes the only member of the batch of parent, as the
// original was. The batch is opened again if it has been removed. owner is the batch around it, or nil.
func (t *Table) callAgain(parent uint64, callback flow.Range, owner *Batch) {
	b := t.open[parent] // a replay has not removed it yet
	if b == nil {
		b = &Batch{Layout: flow.Layout{Parent: parent}, Stage: Called}
		t.insert(b, nil)
		t.enterOrder(b, owner)
	}
	if b.Stage == Called {
		b.members = nil
		t.addMembers(b, callback)
	}
}

// reopen makes the batch that l remembers, and the batches around it, wait again because one of their dead steps has
// been redriven. It returns that batch, or nil if l is nil. If the batch's callback is already in the log, it is noted
// for ExposedCallbacks, so that it does not run before the redriven step.
func (t *Table) reopen(l *lineage) *Batch {
	if l == nil {
		return nil
	}
	owner := t.reopen(l.outer)
	b := t.open[l.parent]
	if b == nil {
		b = &Batch{Layout: flow.Layout{Parent: l.parent}, Stage: Reopened}
		t.insert(b, owner)
		t.enterOrder(b, owner)
		return b
	}
	if b.Stage == Called {
		b.Stage, b.Reason = Reopened, ""
		if len(b.members) > 0 {
			b.CallbackAt, b.members = b.members[0].Base, nil
			t.exposed = append(t.exposed, b)
		}
	}
	b.joinOwner(owner)
	b.graceEnd = 0 // a copy has arrived, so the wait for further ones starts again; see AwaitsRedrive
	return b
}

// closeAgain returns a reopened batch to the stage Called after its redriven steps have ended. If its callback was left
// in the queue, that is again its only member.
func (t *Table) closeAgain(b *Batch) {
	t.leaveOwner(b)
	if b.CallbackAt != 0 {
		b.members = flow.Ranges{{Base: b.CallbackAt, End: b.CallbackAt + 1}}
	}
	b.Stage, b.CallbackAt = Called, 0
}

// ExposedCallbacks returns the unsettled callbacks of reopened batches. The queue must withdraw them before it leases.
func (t *Table) ExposedCallbacks(jobs Jobs) (offsets []uint64) {
	if t == nil {
		return nil
	}
	t.exposed = slices.DeleteFunc(t.exposed, func(b *Batch) bool {
		count, _ := jobs.Unsettled(b.CallbackAt, b.CallbackAt+1)
		return b.Stage != Reopened || count == 0
	})
	for _, b := range t.exposed {
		offsets = append(offsets, b.CallbackAt)
	}
	return offsets
}

// Withdrawn is told that the queue has discarded the callbacks in [base, end) that ExposedCallbacks returned. Their
// batches then owe them again.
func (t *Table) Withdrawn(base, end uint64, now int64) {
	if t == nil {
		return
	}
	for _, e := range t.overlapping(base, end) {
		if b := e.batch; b.Stage == Reopened && base <= b.CallbackAt && b.CallbackAt < end {
			t.withhold(b, b.CallbackAt, now)
		}
	}
}

// withhold takes back the callback at that offset, so that the batch owes it again and waits for its redriven parts.
// The callback is remembered like a dead step, so that a lookup of it can be led to the next one.
func (t *Table) withhold(b *Batch, callback uint64, now int64) {
	b.Stage, b.CallbackAt = Withheld, callback
	t.running++
	t.MarkDue(b)
	death := flow.Death{Offset: callback, Fingerprint: callback, CallbackOf: b.Parent} // it has no letter, so nothing needs to match
	t.dead.add(&deadStep{Death: death, at: now, batch: t.dead.lineageOf(b), withheld: true})
}

// AwaitsRedrive reports whether a withheld callback must wait a little longer, although the batch's members have ended.
// If the batch still has dead steps, a running redrive may be about to copy them. The first such call starts a timer of
// redriveGrace, which EndGraces ends.
func (t *Table) AwaitsRedrive(b *Batch, now int64) bool {
	l := t.dead.lineages[b.Parent]
	if b.Stage != Withheld || l == nil || l.unredriven == 0 {
		return false
	}
	if b.graceEnd == 0 {
		b.graceEnd = now + int64(redriveGrace)
		t.graces = append(t.graces, grace{b, b.graceEnd})
	}
	return b.graceEnd != graceEnded
}

// graceEnded is the graceEnd of a batch that has waited.
const graceEnded = -1

// grace is a timer of AwaitsRedrive.
type grace struct {
	batch *Batch
	end   int64 // ns since 1970
}

// graceOver reports whether a wait for further redriven steps that lasts until end is over. A wait that now seems
// longer than redriveGrace is over too, so that a clock that was set back does not delay the callback.
func graceOver(end, now int64) bool {
	clockSetBack := end-now > int64(redriveGrace)
	return now >= end || clockSetBack
}

// NextGraceEnd returns when EndGraces must next be called, or math.MaxInt64 if no callback waits for further redriven
// steps. After the clock was set back, that is now.
func (t *Table) NextGraceEnd(now int64) int64 {
	switch {
	case t == nil || len(t.graces) == 0:
		return math.MaxInt64
	case graceOver(t.graces[0].end, now):
		return min(now, t.graces[0].end)
	}
	return t.graces[0].end
}

// EndGraces ends the waits that AwaitsRedrive has begun and whose time is over, and makes their batches due, so that
// their callbacks are stored. A timer is ignored if another redriven step has arrived since it was set.
func (t *Table) EndGraces(now int64) {
	for len(t.graces) > 0 && graceOver(t.graces[0].end, now) {
		g := t.graces[0]
		t.graces = t.graces[1:]
		if g.batch.graceEnd == g.end { // no copy has arrived since
			g.batch.graceEnd = graceEnded
			t.MarkDue(g.batch)
		}
	}
}

// LoseCallback is told that a withheld callback can no longer be read from the log. The batch then stops owing it, so
// that the batch can end without one.
func (t *Table) LoseCallback(b *Batch) {
	t.stop(b, Reopened)
	t.MarkDue(b)
}
