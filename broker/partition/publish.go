package partition

import (
	"cmp"
	"errors"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/partition/delays"
	"github.com/millrace-mq/millrace/broker/partition/ids"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/producers"
	"github.com/millrace-mq/millrace/broker/partition/schema"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// A run is the message frames of one PRODUCE, and an entry holds a run and the offset that it gets. The state is the
// partition's queues, delays and message IDs, which have one lock. The table of producers has their sequence numbers.

// publication is one publish on its way into the log. New messages may have to pass a schema, a check for duplicates
// and max_backlog, which need different locks. A publication carries the locks and results from one stage to the next.
// store lists the stages, and storePlain is the shortcut for runs that need none of them.
type publication struct {
	part   *Core
	kind   appender.Kind // Messages, Delayed or Letters
	sync   bool          // the flush starts at once
	staged bool          // the write may be left to WriteStaged

	violations *schema.Violations // not nil only for a single run
	ids        *ids.Run           // the message IDs of a single run; nil = duplicates are found by sequence number
	state      *state             // nil unless the append needs that lock
	producers  *producers.Locked  // nil for plain runs
	full       error              // the refusal for new messages because of max_backlog
}

// publish validates runs, stores them in as few appends as it can, and adds a receipt for each. A run with message IDs
// or with violations of the schema gets an append of its own.
func (b publication) publish(entries []storage.Entry, receipts []Receipt) []Receipt {
	for len(entries) > 0 {
		valid, violations := b.part.schema.FirstViolation(entries)
		receipts = b.publishValid(entries[:valid], receipts)
		if violations == nil {
			break
		}
		// The run may still be accepted: if the schema only warns, or if the violating messages are duplicates.
		violating := b
		violating.violations = violations
		receipts = violating.store(entries[valid:valid+1], receipts)
		entries = entries[valid+1:]
	}
	return receipts
}

// publishValid is publish for runs that match the schema.
func (b *publication) publishValid(entries []storage.Entry, receipts []Receipt) []Receipt {
	for len(entries) > 0 {
		runs := entries[:max(1, countWithoutIDs(entries))]
		before := len(receipts)
		next := *b // each append has its own locks and results
		if next.isPlain(runs) {
			end, err := next.storePlain(runs)
			for range runs {
				receipts = append(receipts, Receipt{Index: end.Index, Err: err})
			}
		} else {
			receipts = next.store(runs, receipts)
		}
		answered := len(receipts) - before
		entries = entries[answered:]
	}
	return receipts
}

// countWithoutIDs counts the leading runs that have no message IDs. Those can share one append, while a run with IDs
// needs an append of its own.
func countWithoutIDs(entries []storage.Entry) (n int) {
	for n < len(entries) && !ids.InRun(&entries[n].Run) {
		n++
	}
	return n
}

// store takes the first runs through all stages of a publish: validation, locking, removal of duplicates, the limits on
// new messages, and the append. It handles as many runs as can go into one append, at least one, and adds a receipt for
// each. The caller passes the remaining runs again.
func (b *publication) store(entries []storage.Entry, receipts []Receipt) []Receipt {
	first := &entries[0].Run
	if err := b.check(first); err != nil {
		return append(receipts, Receipt{Err: err})
	}
	if b.ids == nil && ids.InRun(first) { // a search in other partitions has read the IDs already
		b.ids = ids.NewRun()
		defer b.ids.Release()
		if err := b.ids.Read(first); err != nil {
			return append(receipts, Receipt{Err: b.part.partLog.At(err)})
		}
	}
	entries, err := b.lock(entries)
	if err != nil {
		return append(receipts, Receipt{Err: err})
	}

	before := len(receipts)
	receipts = b.removeDuplicates(entries, receipts)
	added := receipts[before:]
	fresh := b.producers.Runs // the messages that are no duplicates
	var end storage.End
	err = b.admit(fresh, &added[0])
	if err == nil && len(fresh) > 0 {
		end, err = b.writeFresh(fresh)
	}
	wrote := err == nil && len(fresh) > 0
	if !wrote {
		// A duplicate is acknowledged once its first copy is committed. That copy lies before the present end of the log.
		end = b.part.partLog.Written()
	}
	b.completeReceipts(entries, added, end.Index, err)
	b.unlock(added)

	if !wrote {
		b.refuseTransactionsForSpace(entries, added)
		b.flushFirstCopies(added)
	}
	// Describing a violation takes time, so it waits until the locks are released.
	added[0].Err = b.part.schema.Conclude(b.violations, added[0].Err)
	return receipts
}

// isPlain reports whether the runs can skip the stages of store: they have no sequence numbers, are not redriven, match
// the schema, and the topic has no max_backlog.
func (b *publication) isPlain(entries []storage.Entry) bool {
	numberedOrRedriven := flagsOf(entries)&(protocol.FlagProducer|protocol.FlagTicket) != 0
	return !numberedOrRedriven && b.violations == nil && !b.part.backlog.Capped()
}

// queuesMustLearn reports whether a message has a priority or an expiry, or is redriven to one queue. The queues must
// learn that before they can lease it, so its append needs the state's lock. Other messages they only count.
func queuesMustLearn(entries []storage.Entry) bool { return flagsOf(entries)&protocol.FlagsMarked != 0 }

// storePlain appends dead letters, or runs for which isPlain is true.
func (b *publication) storePlain(entries []storage.Entry) (storage.End, error) {
	p := b.part
	// A topic may refuse messages while it has no queue, but a dead letter has nowhere else to go.
	if b.kind != appender.Letters {
		if err := p.partLog.Destination(); err != nil {
			return storage.End{}, err
		}
	}
	if err := p.partLog.Unavailable(); err != nil {
		return storage.End{}, err
	}
	if queuesMustLearn(entries) {
		b.state = p.lockState()
		defer b.state.Unlock()
	}
	end, err := b.write(entries)
	if err == nil {
		b.feedQueues(entries)
	}
	return end, err
}

// check refuses a run for the reasons that need no lock: an unavailable partition or an invalid delay.
func (b *publication) check(first *protocol.Run) error {
	p := b.part
	if err := p.partLog.Unavailable(); err != nil {
		return err
	}
	if b.kind == appender.Delayed {
		return delays.Check(*first, p.rt.Now())
	}
	return nil
}

// lock locks the state if the runs need it, and then the table of producers. It returns the leading runs that may go
// into one append under max_backlog. If the backlog is full it only sets b.full, because duplicates must still be
// acknowledged.
func (b *publication) lock(entries []storage.Entry) (_ []storage.Entry, err error) {
	p := b.part
	capped := p.backlog.Capped()
	exempt := capped && p.backlog.Exempt(&entries[0].Run) // before locking, as Exempt requires
	switch {
	case b.ids != nil:
		b.state, err = p.openStateForRun(b.ids)
	case b.kind == appender.Delayed:
		b.state, err = p.openState()
	case capped, queuesMustLearn(entries):
		b.state = p.lockState()
	case p.flows.ExpectsCopies.Load(): // a redriven message may bring a dead step of a flow back
		b.state = p.lockState()
	}
	if err != nil {
		return nil, err
	}
	if exempt { // only the first run is known to be exempt from max_backlog
		entries = entries[:1]
	} else if capped {
		entries, b.full = p.backlog.Admit(b.state, entries)
	}
	b.producers = p.producers.Lock()
	return entries, nil
}

// removeDuplicates drops the messages that the partition has already stored, and leaves the others in producers.Runs.
// It recognizes duplicates by message ID if the run has IDs, and otherwise by the producer's sequence numbers. It adds
// a receipt for each run that it has examined. The new IDs or numbers are provisional until completeReceipts.
func (b *publication) removeDuplicates(entries []storage.Entry, receipts []Receipt) []Receipt {
	switch {
	case b.ids != nil:
		return append(receipts, Receipt{Err: b.removeRepeatedIDs(&entries[0].Run)})
	case b.kind == appender.Delayed:
		return append(receipts, b.producers.TakeDelayed(&entries[0].Run, uint64(b.part.rt.Now())))
	}
	return b.producers.TakeAll(entries, receipts, uint64(b.part.rt.Now()))
}

// removeRepeatedIDs is removeDuplicates for a run with message IDs. After an error, none of its IDs is entered.
func (b *publication) removeRepeatedIDs(run *protocol.Run) error {
	if err := b.state.ids.Offer(b.ids, b.kind == appender.Delayed); err != nil {
		return b.part.partLog.At(err)
	}
	fresh, err := b.ids.NewRecords(*run)
	if err != nil {
		b.state.ids.Table.Rollback()
		return err
	}
	if b.ids.AnyNew() {
		b.producers.Runs = append(b.producers.Runs, storage.Entry{Run: fresh})
	}
	return nil
}

// admit returns why the new messages must be refused, or nil. It applies the schema, max_backlog and the limits on
// redriven and delayed messages. It runs after removeDuplicates, so that the retry of a publish that has succeeded is
// never refused.
func (b *publication) admit(fresh []storage.Entry, first *Receipt) (err error) {
	p := b.part
	switch {
	case b.violations == nil || first.Err != nil: // the run matches the schema, or is already refused
	case b.ids != nil:
		err = b.violations.Refuses(b.ids.Repeats)
	default:
		err = b.violations.RefusesTaken(first.Parts)
	}
	if err != nil || len(fresh) == 0 {
		return err
	}
	if b.full != nil {
		p.appender.Flow.BacklogRefusals.Add(1)
		return b.full
	}
	if b.kind != appender.Delayed {
		return cmp.Or(b.state.checkRedriven(fresh), p.partLog.Destination())
	}
	if err := p.partLog.Destination(); err != nil {
		return err
	}
	batches, _ := sizeOf(fresh)
	if err := b.state.delays.CheckRoom(batches, p.memory); err != nil {
		return p.partLog.At(err)
	}
	return nil
}

func sizeOf(entries []storage.Entry) (batches uint32, messages uint64) {
	for i := range entries {
		batches += entries[i].Run.Frames
		messages += entries[i].Run.Records
	}
	return batches, messages
}

// writeFresh appends the new messages, and applies them to the delays, or to the transactions and the queues.
func (b *publication) writeFresh(fresh []storage.Entry) (storage.End, error) {
	p := b.part
	if b.kind == appender.Delayed {
		batches, messages := sizeOf(fresh)
		end, err := b.state.delays.Schedule(p.appender, fresh, b.sync)
		if err == nil {
			b.state.saved.Dirty = true
			p.rt.Counts.Scheduled.Add(uint64(batches))
			p.intake.Add(activity.Delayed, messages)
		}
		return end, err
	}
	b.producers.Tracker.Expect(fresh) // readers must stop at a transaction's messages before they are visible
	end, err := b.write(fresh)
	if err == nil {
		b.producers.Tracker.Enter(fresh)
		b.feedQueues(fresh)
	}
	return end, err
}

// write appends the entries to the log. A staged publish may leave them in the log's buffer, so that several publishes
// share one system call.
func (b *publication) write(entries []storage.Entry) (storage.End, error) {
	if b.staged {
		return b.part.appender.Stage(b.sync, entries...)
	}
	return b.part.appender.Append(b.kind, b.sync, entries...)
}

// feedQueues tells the queues the priorities, expiries and tickets of frames that were just appended. If the publish
// has not locked the state, the frames have none.
func (b *publication) feedQueues(entries []storage.Entry) {
	if b.state == nil {
		return
	}
	for i := range entries {
		b.state.feed(entries[i].Run.Bytes)
	}
}

// completeReceipts follows the append. If that has succeeded, the IDs or sequence numbers that removeDuplicates entered
// become final, and the receipts get the index to wait for. Otherwise they are rolled back, so that a retry is not
// taken for a duplicate.
func (b *publication) completeReceipts(entries []storage.Entry, receipts []Receipt, index uint64, failed error) {
	if b.ids == nil {
		b.producers.Answer(entries, receipts, index, failed)
		return
	}
	entry, receipt := &entries[0], &receipts[0] // a run with IDs is appended alone
	switch {
	case receipt.Err != nil: // removeDuplicates has refused the run, and entered nothing
	case failed != nil:
		b.state.ids.Table.Rollback()
		receipt.Err = failed
	default:
		if b.ids.AnyNew() {
			entry.Base = b.producers.Runs[0].Base
			b.producers.Dirty = true
		}
		*receipt = Receipt{Index: index, Parts: b.state.ids.Commit(b.ids, entry.Base)}
	}
}

// unlock ends a publish: it updates the metrics from the receipts, and releases the table of producers and, if it was
// locked, the state.
func (b *publication) unlock(receipts []Receipt) {
	d := b.producers
	b.count(receipts, d.Done())
	d.Unlock()
	if b.state != nil {
		b.state.Unlock()
	}
}

// count updates the metrics for the unusual results of a publish: duplicates, and runs refused for a wrong sequence
// number or an old producer epoch. forgotten is the number of producers that the table dropped during this publish.
func (b *publication) count(receipts []Receipt, forgotten int) {
	c := &b.part.rt.Counts
	if forgotten > 0 {
		c.ProducersForgotten.Add(uint64(forgotten))
	}
	for i := range receipts {
		b.part.intake.AddDuplicates(receipts[i].Parts)
		for j := range receipts[i].Parts {
			if b.ids == nil && receipts[i].Parts[j].Duplicate { // repeated IDs have their own counter
				c.Duplicates.Add(1)
			}
		}
		if err := receipts[i].Err; err != nil && (errors.Is(err, protocol.OutOfSequence) || errors.Is(err, protocol.Fenced)) {
			c.SequenceRefusals.Add(1)
		}
	}
}

// flushFirstCopies runs when a publish has appended nothing, for example because all its messages were duplicates. A
// duplicate is acknowledged like a new message, but its first copy may still be in the write buffer, or not flushed. So
// this does the write and requests the flush that an append would have.
func (b *publication) flushFirstCopies(receipts []Receipt) {
	p := b.part
	if !b.staged {
		if err := p.WriteStaged(); err != nil {
			for i := range receipts {
				receipts[i] = Receipt{Err: err}
			}
		}
	}
	if b.sync && p.log.Durable().Index < p.log.Written().Index {
		p.log.RequestSync()
	}
}

var errTransactionsHoldSpace = &protocol.Error{Code: protocol.Quota, Setting: "retention_bytes",
	Detail: "the disk is full, and open transactions keep retention and retention_bytes from freeing space",
	Hint:   "abort the transaction; commit more often, or add disk space"}

// refuseTransactionsForSpace breaks a deadlock on a full disk. An open transaction keeps retention from freeing space,
// in any partition of the node, while its producer would retry until there is space. So transactional runs that found
// no space get an error that clients do not retry, and that tells them to abort.
func (b *publication) refuseTransactionsForSpace(entries []storage.Entry, receipts []Receipt) {
	p := b.part
	if !p.rt.retention.PinnedByTransactions(p.rt.Clock.Steady()) {
		return
	}
	for i := range receipts {
		err := receipts[i].Err
		noSpace := appender.LacksSpace(err) || vfs.NoSpace(err)
		if noSpace && entries[i].Run.Transactional {
			receipts[i].Err = p.partLog.At(errTransactionsHoldSpace)
		}
	}
}
