// Package flowstate is the state machine of the open batches of one queue in one partition. It has no clock, lock or I/O.
//
// It counts no successes. A batch knows the offsets of its members, and the queue knows which of them are unsettled, so
// a part that runs twice, or ends in an unusual way, needs no rule of its own. The members are the parts, and the jobs
// in which parts continue. A batch watches only its last unsettled member, and is due for a check when that ends.
package flowstate

import (
	"bytes"
	"container/list"
	"iter"
	"maps"
	"math"
	"slices"
	"sort"

	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// A handler can end its job with further jobs, called steps. The steps are either successors, which continue the job in
// a chain, or a batch: parts that run in parallel, and a callback that is stored once all parts have ended. The job
// that returned a batch is its parent, and the parent's offset identifies the batch. A part can return a batch too,
// which is then an inner batch of its owner. Steps reach the log through a transaction, some time after their job was
// acked.

const (
	// What the structures count against the memory budget, in bytes.
	batchMemory  = 384
	memberMemory = 48
	linkMemory   = 40

	// keptLinks is how many of the latest links of chains are remembered at least.
	keptLinks = 1024
)

// Stage is how far a batch has got. The numbers are stored.
type Stage uint8

// The stages. A batch that is no longer Running stays until its members have ended.
const (
	Running   Stage = 0
	Called    Stage = 1 // its callback is in the log, and is its only member
	Cancelled Stage = 2
	Reopened  Stage = 3 // it was Called, and its members are now redriven steps
	Withheld  Stage = 4 // it is reopened, and its callback is stored again when the members have ended
)

// OwesCallback reports whether a callback is stored when the members have ended.
func (s Stage) OwesCallback() bool { return s == Running || s == Withheld }

// Cancellable reports whether Cancel changes the stage.
func (s Stage) Cancellable() bool { return s != Called && s != Cancelled }

// Batch is one open batch. Only its Table changes it.
type Batch struct {
	flow.Layout
	Stage    Stage
	Callback protocol.Frame // while it is Running
	Reason   string         // why it is Cancelled; if it is Called, why its callback must not run, if so

	CallbackAt uint64 // the offset of the callback of a batch that was reopened; 0 = it has none
	graceEnd   int64  // see AwaitsRedrive; 0 = it has not begun

	owner   *Batch            // the batch of which its parent is a member; may be nil
	inner   map[uint64]*Batch // those that its members returned, until their callbacks are in the log
	members flow.Ranges       // those that may be unsettled
	missing uint64            // members that are not in the log yet
	entries int               // in Table.index
	due     bool
	removed bool

	element     *list.Element // in Table.order
	nestedBytes int64         // its Size, and that of its owners
}

// Members returns the jobs that may be unsettled. The caller must not modify them.
func (b *Batch) Members() flow.Ranges { return b.members }

// Inner yields the open batches that members of b have returned.
func (b *Batch) Inner() iter.Seq[*Batch] { return maps.Values(b.inner) }

// Outer returns the batch of which b's parent is a part, or nil.
func (b *Batch) Outer() *Batch { return b.owner }

// Jobs is what a Table needs to know of its queue. Offsets that the queue has not reached count as unsettled.
type Jobs interface {
	Unsettled(base, end uint64) (count, last uint64)
}

// Unfinished counts the parts for which the batch waits. A part that has continued with several jobs counts once for each.
func (b *Batch) Unfinished(jobs Jobs) uint64 {
	n := b.missing + uint64(len(b.inner))
	for _, r := range b.members {
		count, _ := jobs.Unsettled(r.Base, r.End)
		n += count
	}
	return n
}

// Output is the messages that a transaction stores in the queue's own partition.
type Output struct {
	Source   txn.Source
	Serial   uint64
	Messages uint64
}

// arrival is an Output of which Messages are not in the log yet.
type arrival struct {
	Output
	job   uint64 // that the transaction acked
	batch *Batch // that gets the messages as members; may be nil
}

// entry says that some offsets are, or were, members of a batch.
type entry struct {
	flow.Range
	batch *Batch
}

// Table is the open batches of a queue. The zero value is empty, and a nil *Table answers questions as an empty one.
//
// Ownership: not safe for concurrent use. The owner reports each record after appending it, and again on replay.
type Table struct {
	open     map[uint64]*Batch   // by parent
	arrivals map[uint64]*arrival // by serial
	index    []entry             // ascending
	stale    int                 // entries of removed batches
	order    list.List           // of the open batches; see order.go
	due      []*Batch
	bytes    int64  // of callbacks
	running  uint64 // batches that owe a callback

	announced txnstate.Announcement // the last one
	links     [2]map[uint64]uint64  // from a job to its successor: the newer, and the older ones; not in snapshots

	dead    deadSteps
	exposed []*Batch // see ExposedCallbacks
	barred  []*Batch // see RejectBarred
	graces  []grace  // in the order of their ends
}

// Memory estimates the bytes of the table.
func (t *Table) Memory() int64 {
	if t == nil {
		return 0
	}
	links := int64(len(t.links[0]) + len(t.links[1]))
	return t.OpenBytes() + memberMemory*int64(t.stale) + linkMemory*links
}

// OpenBytes is the part of Memory that is freed as batches end.
func (t *Table) OpenBytes() int64 {
	if t == nil {
		return 0
	}
	return t.bytes + batchMemory*int64(len(t.open)) + memberMemory*int64(len(t.index)-t.stale)
}

// Size estimates the bytes of a new batch.
func Size(callback protocol.Frame) int64 { return batchMemory + memberMemory + int64(len(callback)) }

// Unused reports whether the table has no open batch, no expected step and no dead step, so that a checkpoint can leave
// it out.
func (t *Table) Unused() bool { return t.Empty() && t.DeadSteps() == 0 }

// Empty reports whether no batch is open and no step is on its way.
func (t *Table) Empty() bool { return t == nil || len(t.open)+len(t.arrivals) == 0 }

// Callbacks counts the callbacks that wait for their parts.
func (t *Table) Callbacks() uint64 {
	if t == nil {
		return 0
	}
	return t.running
}

// Of returns the open batch that a job has returned, or nil.
func (t *Table) Of(parent uint64) *Batch {
	if t == nil {
		return nil
	}
	return t.open[parent]
}

// Oldest returns the lowest offset of a job whose batch is still open, or math.MaxUint64 if there is none. Open batches
// need nothing in the log before that offset.
func (t *Table) Oldest() uint64 {
	oldest := uint64(math.MaxUint64)
	if t != nil {
		for parent := range t.open {
			oldest = min(oldest, parent)
		}
	}
	return oldest
}

// Parents returns the jobs that have returned the open batches, in no order.
func (t *Table) Parents() []uint64 {
	if t == nil {
		return nil
	}
	return slices.Collect(maps.Keys(t.open))
}

// overlapping returns the entries of the index whose offsets overlap [base, end). They can include entries of removed
// batches.
func (t *Table) overlapping(base, end uint64) []entry {
	first := sort.Search(len(t.index), func(i int) bool { return t.index[i].End > base })
	last := first
	for last < len(t.index) && t.index[last].Base < end {
		last++
	}
	return t.index[first:last]
}

// Owner returns the open batch that waits for an unsettled job as one of its parts, or nil. A callback is also listed
// under the batch that it completes, which is skipped, so the owner of a callback is the batch around that one.
func (t *Table) Owner(job uint64) *Batch {
	if t == nil {
		return nil
	}
	for _, e := range t.overlapping(job, job+1) {
		if !e.batch.removed && !e.batch.hasCallback(job) {
			return e.batch
		}
	}
	return nil
}

// Waiting yields the batches that owe a callback and have an unsettled part in [base, end), each with an offset at or
// before that part. A batch can be yielded more than once. The caller may cancel batches meanwhile.
func (t *Table) Waiting(base, end uint64, jobs Jobs) iter.Seq2[uint64, *Batch] {
	return func(yield func(uint64, *Batch) bool) {
		if t == nil {
			return
		}
		for _, e := range t.overlapping(base, end) {
			if e.batch.removed || !e.batch.Stage.OwesCallback() {
				continue
			}
			first := max(base, e.Base)
			if count, _ := jobs.Unsettled(first, min(end, e.End)); count > 0 && !yield(first, e.batch) {
				return
			}
		}
	}
}

// hasCallback reports whether job, an unsettled member of b, is b's callback and not a part. In the stage Called, the
// callback is the only member.
func (b *Batch) hasCallback(job uint64) bool { return b.Stage == Called || b.CallbackAt == job }

// Continue is told that a job has ended with successors, which arrive in the output s. They take the job's place in the
// batch that was waiting for the job, if any.
func (t *Table) Continue(job uint64, s Output) { t.expect(job, s, t.Owner(job)) }

// Start opens the batch that a job has returned, and waits for its parts to arrive in the log. If the job is itself a
// part, its batch now waits for the new one. Start copies the callback.
func (t *Table) Start(job uint64, parts Output, callback protocol.Frame) {
	b := &Batch{Layout: flow.Layout{Parent: job}, Callback: bytes.Clone(callback)}
	t.insert(b, t.Owner(job))
	t.enterOrder(b, t.container(job))
	t.expect(job, parts, b)
}

// insert enters a new batch, inside the batch owner unless that is nil, and makes it due for its first check.
func (t *Table) insert(b, owner *Batch) {
	if t.open == nil {
		t.open = make(map[uint64]*Batch)
	}
	t.open[b.Parent] = b
	t.bytes += int64(len(b.Callback))
	if b.Stage.OwesCallback() {
		t.running++
	}
	t.MarkDue(b)
	b.joinOwner(owner)
}

// joinOwner makes b an inner batch of owner, which then cannot end before b. owner is nil for an outermost batch. It
// also computes nestedBytes, the memory of b and of all batches around it.
func (b *Batch) joinOwner(owner *Batch) {
	b.nestedBytes = Size(b.Callback)
	if owner == nil {
		return
	}
	b.nestedBytes += owner.nestedBytes
	if owner.inner == nil {
		owner.inner = make(map[uint64]*Batch)
	}
	b.owner, owner.inner[b.Parent] = owner, b
}

// expect records that the steps of a job are on their way in the output s, so that Stored recognizes them. If they
// belong to the batch b, it cannot end before they have arrived.
func (t *Table) expect(job uint64, s Output, b *Batch) {
	if s.Messages == 0 {
		return
	}
	if t.arrivals == nil {
		t.arrivals = make(map[uint64]*arrival)
	}
	t.arrivals[s.Serial] = &arrival{s, job, b}
	if b != nil {
		b.missing += s.Messages
	}
}

// Announce is told of a TXN_RELAY record, which says from which transaction the following frames come. Stored uses that
// to recognize the steps that the table expects.
func (t *Table) Announce(a txnstate.Announcement) { t.announced = a }

// Stored is told of each frame that is addressed to the queue. If the frame has steps that the table expects, it now
// knows their offsets: they become members of their batch, and the last successor of a job is linked to that job.
func (t *Table) Stored(f protocol.Frame) {
	a := t.arrivals[t.announced.Serial]
	if a == nil || a.Source != t.announced.Source || !t.announced.Covers(f) {
		return
	}
	var r flow.Range
	r.Base, r.End = f.Span()
	// The job has returned this batch, so the messages are its parts. Otherwise they are the job's successors.
	isParts := a.batch != nil && a.batch.Parent == a.job
	if isParts {
		a.batch.Parts = a.batch.Parts.Add(r)
	}
	if a.batch != nil {
		t.addMembers(a.batch, r)
	}
	t.arrived(a, min(r.End-r.Base, a.Messages))
	if a.Messages == 0 && !isParts {
		t.link(a.job, r.End-1)
	}
}

// arrived records that n of the steps that a transaction was to store are no longer awaited, so that their batch can
// end. It forgets the arrival after the last one.
func (t *Table) arrived(a *arrival, n uint64) {
	a.Messages -= n
	if a.batch != nil {
		a.batch.missing -= n
	}
	if a.Messages == 0 {
		delete(t.arrivals, a.Serial)
	}
}

func (t *Table) addMembers(b *Batch, r flow.Range) {
	b.members = b.members.Add(r)
	t.addEntry(b, r)
}

// addEntry records in the index that the offsets r belong to b, so that the batch can be found from a job's offset.
func (t *Table) addEntry(b *Batch, r flow.Range) {
	b.entries++
	t.index = append(t.index, entry{r, b})
}

// link remembers the job in which a job continues, for Latest. To bound memory, the links are kept in two maps, and the
// older map is dropped whenever the newer one has keptLinks entries.
func (t *Table) link(job, successor uint64) {
	if t.links[0] == nil || len(t.links[0]) == keptLinks {
		t.links = [2]map[uint64]uint64{{}, t.links[0]}
	}
	t.links[0][job] = successor
}

// Latest returns the newest known job of the chain that continues job, following recent successors and redrives. A
// cancellation needs this, because a client that follows the chain itself cannot catch up with a fast one.
func (t *Table) Latest(job uint64) uint64 {
	for t != nil {
		next, linked := t.links[0][job] // links[0] has the newer links, and links[1] the older
		if !linked {
			next, linked = t.links[1][job]
		}
		if s := t.dead.byOffset[job]; s != nil { // a dead step continues only at its redriven copy
			next, linked = s.next, s.next != 0
		}
		if !linked {
			break
		}
		job = next
	}
	return job
}

// Call is told that the callback of a batch was stored in the frame f, and reports whether the batch was waiting for
// that. The callback then becomes the batch's only member, and also a member of the batch around it.
func (t *Table) Call(l flow.Layout, f protocol.Frame) bool {
	b, offset := t.open[l.Parent], f.Header().Offset()
	switch {
	case b == nil || !b.Stage.OwesCallback():
		return false
	case b.Stage == Withheld:
		// The callback was taken back to wait for redriven steps. Link its former offset to the new copy.
		if s := t.dead.byOffset[b.CallbackAt]; s != nil {
			s.next = offset
		}
		b.CallbackAt = 0
	case !slices.Equal(b.Parts, l.Parts): // it is not this batch's callback
		return false
	}
	t.stop(b, Called)
	callback := flow.Range{Base: offset, End: offset + 1}
	if b.owner != nil {
		t.addMembers(b.owner, callback)
	}
	t.leaveOwner(b)
	b.members, b.inner = nil, nil
	t.addMembers(b, callback)
	t.link(b.Parent, offset)
	t.judge(b, f)
	return true
}

// Cancel applies a BATCH_CANCEL record. If job has returned a batch whose callback is not in the log yet, the batch is
// cancelled and never stores its callback. The cancellation is also noted for dead steps, of that batch or job itself,
// so that a redrive does not run them.
func (t *Table) Cancel(job uint64, reason string) {
	if t == nil {
		return
	}
	t.cancelDeadSteps(job, reason)
	if b := t.Of(job); b != nil && b.Stage.Cancellable() {
		t.stop(b, Cancelled)
		b.Reason = reason
		t.MarkDue(b)
	}
}

// stop moves a batch to a stage in which it owes no callback, and frees the callback's frame.
func (t *Table) stop(b *Batch, next Stage) {
	t.bytes -= int64(len(b.Callback))
	if b.Stage.OwesCallback() {
		t.running--
	}
	b.Stage, b.Callback = next, nil
}

// leaveOwner detaches a batch from the one around it, which is then due for a check because it may be complete.
func (t *Table) leaveOwner(b *Batch) {
	if b.owner != nil {
		delete(b.owner.inner, b.Parent)
		t.MarkDue(b.owner)
		b.owner = nil
	}
}

// Ended is told that the jobs [base, end) may have been settled. Each batch that was watching one of them becomes due
// for a check.
func (t *Table) Ended(base, end uint64) {
	if t == nil {
		return
	}
	for _, e := range t.overlapping(base, end) {
		if members := e.batch.members; len(members) > 0 {
			// A batch watches only its last unsettled member; see Check.
			if watched := members[len(members)-1].End - 1; base <= watched && watched < end {
				t.MarkDue(e.batch)
			}
		}
	}
}

// Resume is called after the log has been replayed. It stops waiting for steps whose transaction is no longer pending,
// since those will never arrive; that happens if the log was damaged or restored as another topic. It then makes every
// batch due for a check.
func (t *Table) Resume(pending func(serial uint64) bool) {
	if t == nil {
		return
	}
	for serial, a := range t.arrivals {
		if !pending(serial) {
			t.arrived(a, a.Messages)
		}
	}
	for _, b := range t.open {
		t.MarkDue(b)
	}
}

// MarkDue queues a batch for TakeDue, because it may have ended. A batch that is already queued, or was removed, is not
// queued again.
func (t *Table) MarkDue(b *Batch) {
	if !b.due && !b.removed {
		b.due = true
		t.due = append(t.due, b)
	}
}

// AnyDue reports whether TakeDue has a batch.
func (t *Table) AnyDue() bool { return t != nil && len(t.due) > 0 }

// TakeDue removes and returns the next batch that may have ended, for the caller to pass to Check. AnyDue must be true.
func (t *Table) TakeDue() *Batch {
	b := t.due[0]
	t.due[0], t.due = nil, t.due[1:]
	if len(t.due) == 0 {
		t.due = nil
	}
	b.due = false
	return b
}

// Check reports whether all members of a batch have ended. It drops ended members from the back until it finds an
// unsettled one, which the batch then watches. A batch whose members have all ended is removed, unless its callback
// must still be stored.
func (t *Table) Check(b *Batch, jobs Jobs) bool {
	for last := len(b.members) - 1; last >= 0; last-- {
		r := &b.members[last]
		if count, watched := jobs.Unsettled(r.Base, r.End); count > 0 {
			r.End = watched + 1
			return false
		}
		b.members = b.members[:last]
	}
	if b.missing > 0 || len(b.inner) > 0 { // members are not in the log yet, or nested batches are open
		return false
	}
	if b.Stage == Reopened { // its redriven steps have ended, but its callback may not have
		t.closeAgain(b)
		return t.Check(b, jobs)
	}
	if !b.Stage.OwesCallback() && !b.removed {
		t.remove(b)
	}
	return true
}

// remove forgets a batch. Its entries in the index are only counted as stale, and are swept out together once they are
// half of the index.
func (t *Table) remove(b *Batch) {
	t.leaveOwner(b)
	b.removed = true
	t.order.Remove(b.element)
	delete(t.open, b.Parent)
	if t.stale += b.entries; t.stale > len(t.index)/2 {
		t.index = slices.Clone(slices.DeleteFunc(t.index, func(e entry) bool { return e.batch.removed }))
		t.stale = 0
	}
}
