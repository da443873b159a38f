package flowstate

import (
	"container/list"
	"slices"

	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/protocol/flow"
)

// A redrive is a publish like any other, so a Table remembers its queue's dead steps and recognizes their copies by content.

const (
	// MaxDeadSteps is how many dead steps a Table remembers.
	MaxDeadSteps = 100_000
	// spareCopies is how many more ranges of copies than dead steps it remembers, because a step can have duplicates.
	spareCopies = 1024

	// What the structures count against the memory budget, in bytes.
	deadStepMemory = 256
	lineageMemory  = 80
	copiesMemory   = 32
)

// lineage is what remains of a batch for as long as it has dead steps, also after it has been closed.
type lineage struct {
	parent    uint64
	outer     *lineage // of the batch that contains it; may be nil
	cancelled string   // the reason; empty = it was not cancelled
	failed    int      // its own dead steps that are neither redriven nor cancelled

	// These include the inner batches.
	steps      int
	unredriven int
}

// cancellation returns why the batch or one that contains it was cancelled, or "". l may be nil.
func (l *lineage) cancellation() string {
	for ; l != nil; l = l.outer {
		if l.cancelled != "" {
			return l.cancelled
		}
	}
	return ""
}

// deadStep is a step that has died, or a callback that was withheld. Either can continue at another offset.
type deadStep struct {
	flow.Death
	at        int64    // ns since 1970
	batch     *lineage // the innermost one that waited for it; may be nil
	next      uint64   // the offset of its copy; 0 = none
	withheld  bool
	cancelled string // the reason, if the step itself was cancelled
}

// unredriven returns 1 if the step still waits for a redrive, and 0 if it has a copy or is a withheld callback. That is
// its part of lineage.unredriven.
func (s *deadStep) unredriven() int {
	if s.next != 0 || s.withheld {
		return 0
	}
	return 1
}

// countFailure adds change to lineage.failed of the step's batch, if the step counts there.
func (s *deadStep) countFailure(change int) {
	if s.batch != nil && s.unredriven() > 0 && s.cancelled == "" {
		s.batch.failed += change
	}
}

// equalSteps is the dead steps with one fingerprint: identical parts, and copies that have died again. They are
// interchangeable. They are forgotten together, or the copy of a forgotten one would pass for a duplicate.
type equalSteps struct {
	steps []*deadStep
	done  int // how many of the first steps have been redriven or cancelled
}

// deadSteps is the dead steps of a queue. The zero value is empty.
type deadSteps struct {
	byOffset      map[uint64]*deadStep
	byFingerprint map[uint64]*list.Element
	order         list.List           // of *equalSteps, by their last death
	lineages      map[uint64]*lineage // by parent
	copies        flow.Ranges         // see Table.Copies
	byAddress     uint64              // how many were entered with DeathByAddress
}

// add remembers a dead step by its offset, and by the fingerprint with which its copy is recognized. Beyond
// MaxDeadSteps, the oldest are forgotten.
func (d *deadSteps) add(s *deadStep) {
	if d.byOffset == nil {
		d.byOffset = make(map[uint64]*deadStep)
		d.byFingerprint = make(map[uint64]*list.Element)
	}
	d.byOffset[s.Offset] = s
	element := d.byFingerprint[s.Fingerprint]
	if element == nil {
		element = d.order.PushBack(new(equalSteps))
		d.byFingerprint[s.Fingerprint] = element
	}
	d.order.MoveToBack(element)
	equal := element.Value.(*equalSteps)
	equal.steps = append(equal.steps, s)
	d.count(s.batch, 1, s.unredriven())
	s.countFailure(1)
	d.byAddress += bit.Of[uint64](s.isByAddress())
	d.forget(len(d.byOffset) - MaxDeadSteps)
}

// count adds to the counters of a lineage and of those around it, and removes the ones that have no steps left.
func (d *deadSteps) count(l *lineage, steps, unredriven int) {
	for ; l != nil; l = l.outer {
		l.steps += steps
		l.unredriven += unredriven
		if l.steps == 0 {
			delete(d.lineages, l.parent)
		}
	}
}

// forget drops at least n of the oldest dead steps, or none if n is not positive. It can drop more, because steps with
// the same fingerprint are forgotten together.
func (d *deadSteps) forget(n int) {
	for n > 0 && d.order.Len() > 0 {
		equal := d.order.Remove(d.order.Front()).(*equalSteps)
		for _, s := range equal.steps {
			delete(d.byOffset, s.Offset)
			delete(d.byFingerprint, s.Fingerprint)
			d.count(s.batch, -1, -s.unredriven())
			s.countFailure(-1)
			d.byAddress -= bit.Of[uint64](s.isByAddress())
		}
		n -= len(equal.steps)
	}
	d.limitCopies()
}

func (d *deadSteps) addCopy(offset uint64) {
	d.copies = d.copies.Add(flow.Range{Base: offset, End: offset + 1})
	d.limitCopies()
}

// limitCopies bounds the list of redriven copies by dropping the oldest, so that it has at most spareCopies more ranges
// than there are dead steps. Without dead steps it drops all.
func (d *deadSteps) limitCopies() {
	if len(d.byOffset) == 0 {
		d.copies = nil
	}
	if excess := len(d.copies) - len(d.byOffset) - spareCopies; excess > 0 {
		d.copies = d.copies[excess:]
	}
}

// lineageOf returns the record that outlives the open batch b for the sake of its dead steps, and creates it and those
// of the outer batches if necessary. It returns nil for a nil batch. The caller must add a step to the result, since a
// lineage is removed only with its last step.
func (d *deadSteps) lineageOf(b *Batch) *lineage {
	if b == nil {
		return nil
	}
	if d.lineages[b.Parent] == nil {
		l := &lineage{parent: b.Parent, outer: d.lineageOf(b.owner)}
		if b.Stage == Cancelled {
			l.cancelled = b.Reason
		}
		d.addLineage(l)
	}
	return d.lineages[b.Parent]
}

func (d *deadSteps) addLineage(l *lineage) {
	if d.lineages == nil {
		d.lineages = make(map[uint64]*lineage)
	}
	d.lineages[l.parent] = l
}

// cancellation returns the reason why a dead step may not run again, or "" if it may. A step is cancelled by itself or
// through its batch. For a callback, the batch that it completes is asked, if that batch is remembered.
func (d *deadSteps) cancellation(s *deadStep) string {
	switch own := d.lineages[s.CallbackOf]; {
	case s.next != 0: // its copy has a state of its own
		return ""
	case s.cancelled != "":
		return s.cancelled
	case own != nil:
		return own.cancellation()
	}
	return s.batch.cancellation()
}

// firstRedrivable returns the first of the identical dead steps that is neither redriven nor cancelled, or nil. A new
// copy counts as the redrive of that step. The steps that it passes are not examined again.
func (d *deadSteps) firstRedrivable(equal *equalSteps) *deadStep {
	for ; equal.done < len(equal.steps); equal.done++ {
		if s := equal.steps[equal.done]; s.unredriven() > 0 && d.cancellation(s) == "" {
			return s
		}
	}
	return nil
}

// DeathByAddress returns the entry with which a dead job that is not a step is remembered, so that it can be cancelled.
// The entry has the offset as its fingerprint, so that no message matches it. The table does not know the deaths of
// other such jobs, so an equal message could be the copy of one of those.
func DeathByAddress(job uint64) flow.Death {
	return flow.Death{Offset: job, Fingerprint: job, CallbackOf: flow.NoBatch}
}

func (s *deadStep) isByAddress() bool { return !s.withheld && s.Death == DeathByAddress(s.Offset) }

// ExpectsCopies reports whether a new message can be the copy of a dead step.
func (t *Table) ExpectsCopies() bool {
	return t != nil && uint64(len(t.dead.byOffset)) > t.dead.byAddress
}

// CancelledByRemoval returns, in no order, the offsets of the dead jobs that must not be redriven once the queue is
// removed. Besides the cancelled ones, those are the callbacks that still need a part, because no later queue could
// make them wait for it.
func (t *Table) CancelledByRemoval(jobs Jobs) (offsets []uint64) {
	if t == nil {
		return nil
	}
	for offset, s := range t.dead.byOffset {
		if t.dead.cancellation(s) != "" || s.unredriven() > 0 && t.needsPart(s.CallbackOf, jobs) {
			offsets = append(offsets, offset)
		}
	}
	return offsets
}

// needsPart reports whether the batch of parent has a part that is dead, or was redriven and has not ended.
func (t *Table) needsPart(parent uint64, jobs Jobs) bool {
	l, b := t.dead.lineages[parent], t.open[parent]
	hasDeadPart := l != nil && l.failed > 0
	hasRedrivenPart := b != nil && b.Stage == Reopened && b.Unfinished(jobs) > 0
	return hasDeadPart || hasRedrivenPart
}

// ApplyDeadSteps applies a DEAD_STEPS record: it forgets as many old steps as the record says, and remembers the new
// ones with their batches. The new steps are not settled yet.
func (t *Table) ApplyDeadSteps(r *flow.DeadSteps, now int64) {
	d := &t.dead
	d.forget(int(r.Forget))
	for _, death := range r.Deaths {
		if d.byOffset[death.Offset] == nil {
			d.add(&deadStep{Death: death, at: now, batch: d.lineageOf(t.Owner(death.Offset))})
		}
	}
}

// DeadSteps counts the dead steps that the table remembers.
func (t *Table) DeadSteps() int {
	if t == nil {
		return 0
	}
	return len(t.dead.byOffset)
}

// DeadStepMemory estimates the bytes that the remembered dead steps take. Memory does not include them.
func (t *Table) DeadStepMemory() int64 {
	if t == nil {
		return 0
	}
	d := &t.dead
	return int64(deadStepMemory*len(d.byOffset) + lineageMemory*len(d.lineages) + copiesMemory*len(d.copies))
}

// Copies returns the messages that Redriven has recognized, including those that never run. The caller must not modify them.
func (t *Table) Copies() flow.Ranges {
	if t == nil {
		return nil
	}
	return t.dead.copies
}

// OldDeadSteps counts the dead steps that are old enough to be forgotten: from the oldest on, those that lie before
// offset and died before time. Identical steps are forgotten together, so their last one decides. The count ends at
// a cancelled step, whose letter may wait for any time, and must never be redriven.
func (t *Table) OldDeadSteps(offset uint64, time int64) (n int) {
	for element := t.dead.order.Front(); element != nil; element = element.Next() {
		steps := element.Value.(*equalSteps).steps
		last := steps[len(steps)-1]
		isRecent := last.Offset >= offset || last.at >= time
		isCancelled := func(s *deadStep) bool { return t.dead.cancellation(s) != "" }
		if isRecent || slices.ContainsFunc(steps, isCancelled) {
			break
		}
		n += len(steps)
	}
	return n
}

// HasDied reports whether a step with that fingerprint has died.
func (t *Table) HasDied(fingerprint uint64) bool {
	return t != nil && t.dead.byFingerprint[fingerprint] != nil
}

// CallbackOf returns the parent of the batch whose callback is the dead step with that fingerprint. It returns
// flow.NoBatch if no such step has died, or if the step is not a callback.
func (t *Table) CallbackOf(fingerprint uint64) uint64 {
	if !t.HasDied(fingerprint) {
		return flow.NoBatch
	}
	return t.dead.byFingerprint[fingerprint].Value.(*equalSteps).steps[0].CallbackOf
}

// DeadCallback is a callback that has died and has not been redriven.
type DeadCallback struct {
	Offset uint64
	Parent uint64 // the job that returned its batch

	// PartRedriven says that a part may have continued after Offset. Otherwise all its steps lie after Parent and
	// before Offset.
	PartRedriven bool
}

// DeadCallbacks returns the dead callbacks, in no order.
func (t *Table) DeadCallbacks() (callbacks []DeadCallback) {
	if t == nil {
		return nil
	}
	for offset, s := range t.dead.byOffset {
		if s.CallbackOf != flow.NoBatch && s.unredriven() > 0 {
			own := t.dead.lineages[s.CallbackOf]
			redriven := own != nil && own.steps > own.unredriven
			callbacks = append(callbacks, DeadCallback{Offset: offset, Parent: s.CallbackOf, PartRedriven: redriven})
		}
	}
	return callbacks
}

// Fate is what has become of a dead step or a withheld callback.
type Fate struct {
	Next      uint64 // the offset at which it continues; 0 = none
	Withheld  bool
	Waiting   bool   // it is withheld, and will be stored again
	Cancelled string // why it will not continue; empty = it may
	ByAddress bool   // it was entered with DeathByAddress, so only its letter tells of a copy
}

// FateOf returns the fate of the job at an offset, if that is a dead step or a withheld callback.
func (t *Table) FateOf(job uint64) (fate Fate, known bool) {
	if t == nil || t.dead.byOffset[job] == nil {
		return fate, false
	}
	s := t.dead.byOffset[job]
	b := t.open[s.CallbackOf]
	waiting := b != nil && b.Stage == Withheld && b.CallbackAt == job
	return Fate{Next: s.next, Withheld: s.withheld, Waiting: waiting, Cancelled: t.dead.cancellation(s), ByAddress: s.isByAddress()}, true
}

// MayResume reports whether a redrive could still continue the work of a job. That is so if the job is a dead step
// without a copy, or has returned a batch with dead steps, unless it was cancelled.
func (t *Table) MayResume(job uint64) bool {
	if t == nil {
		return false
	}
	if l := t.dead.lineages[job]; l != nil {
		return l.cancellation() == ""
	}
	fate, known := t.FateOf(job)
	return known && fate.Next == 0 && fate.Cancelled == ""
}

// cancelDeadSteps records a cancellation with the dead steps, which can outlast their batch, so that a later redrive
// does not run them. job is the parent of a batch or a dead step. If that step is a callback, the batch that it
// completes is cancelled too.
func (t *Table) cancelDeadSteps(job uint64, reason string) {
	if l := t.dead.lineages[job]; l != nil {
		l.cancelled = reason
	}
	if s := t.dead.byOffset[job]; s != nil && s.cancelled == "" {
		s.countFailure(-1)
		s.cancelled = reason
		t.Cancel(s.CallbackOf, reason)
	}
}
