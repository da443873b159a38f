package partition

import (
	"cmp"
	"errors"
	"hash/maphash"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/internal/message/flow"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// bytesPerStep is how much reading counts as one of queue.LeaseRequest.Steps, which bound the time under state.mu.
const bytesPerStep = 1 << 10

// keySeed is random, so that nobody can choose a key that supersedes the jobs of another. Hashes are never stored.
var keySeed = maphash.MakeSeed()

// keys returns queue.LeaseRequest.Key; nil if the queue ignores keys.
func (q *queueState) keys(log *storage.Log) func(uint64) (uint64, bool) {
	if !q.machine.UsesKeys() {
		return nil
	}
	c := recordCursor{reader: q.part.state.reader(log)}
	return func(offset uint64) (uint64, bool) {
		record := c.at(offset)
		key := record.Key
		q.noteForeignKey(offset, &record)
		q.part.state.noteRead(c.err)
		q.part.state.steps -= c.bytes / bytesPerStep
		c.bytes %= bytesPerStep
		return maphash.Bytes(keySeed, key), key != nil
	}
}

// arrivals returns queue.LeaseRequest.Arrival; nil without the setting latest.
func (q *queueState) arrivals(log *storage.Log) func(uint64) (int64, uint64) {
	if !q.machine.UsesKeys() || q.spec.Settings.Get(protocol.SettingLatest) == 0 {
		return nil
	}
	c := recordCursor{reader: q.part.state.reader(log)}
	return func(offset uint64) (int64, uint64) {
		record := c.at(offset)
		published := c.publishedIndex(&record)
		if _, isStep := c.stepOrigin(&record); isStep {
			published |= queue.InheritedAge
		}
		return c.appended, published
	}
}

// ages returns queue.LeaseRequest.AsNew; nil without the setting latest.
func (q *queueState) ages(log *storage.Log) func(later, earlier uint64) bool {
	if !q.machine.UsesKeys() || q.spec.Settings.Get(protocol.SettingLatest) == 0 {
		return nil
	}
	return func(later, earlier uint64) bool {
		st := &q.part.state
		c := recordCursor{reader: st.reader(log)}
		a := c.originAt(q.part.asTarget(), earlier)
		b := c.originAt(q.part.asTarget(), later)
		st.steps -= c.bytes / bytesPerStep
		readable := a.At != 0 && b.At != 0 // otherwise both run
		return readable && (b.ID() == a.ID() || b.NewerThan(a))
	}
}

// jobTypes returns queue.LeaseRequest.JobType; nil without the setting latest.
func (q *queueState) jobTypes(log *storage.Log) func(uint64) uint64 {
	if !q.machine.UsesKeys() || q.spec.Settings.Get(protocol.SettingLatest) == 0 {
		return nil
	}
	c := recordCursor{reader: q.part.state.reader(log)}
	return func(offset uint64) uint64 {
		record := c.at(offset)
		q.part.state.noteRead(c.err)
		return jobTypeOf(&record)
	}
}

// exemptFromLatest returns queue.LeaseRequest.Exempt. An open batch is work in progress, which latest does not replace.
func (q *queueState) exemptFromLatest() func(uint64) uint64 {
	if q.batches.Empty() || q.spec.Settings.Get(protocol.SettingLatest) == 0 {
		return nil
	}
	return q.batches.MembersEnd
}

// jobTypeOf returns the hash of a job's type, or 0 if it has none.
func jobTypeOf(record *protocol.Record) uint64 {
	name, _ := record.Headers.Get(jobwire.TypeHeader)
	if len(name) == 0 {
		return 0
	}
	return maphash.Bytes(keySeed, name) | 1
}

// messageReads returns a lease request with only the functions that read messages. After its use, state.readError has
// any failure of the disk, and state.steps what remains of the work that one hold of the lock allows.
// state.mu is held.
func (q *queueState) messageReads(log *storage.Log) queue.LeaseRequest {
	st := &q.part.state
	st.readError = nil
	st.steps = cmp.Or(q.part.rt.ScanSteps, queue.MaxAside)
	q.limitKeys()
	q.noteSuspension()
	return queue.LeaseRequest{Fresh: q.fresh(log), Key: q.keys(log), Arrival: q.arrivals(log), JobType: q.jobTypes(log), CheckRedrives: true,
		AsNew: q.ages(log), Exempt: q.exemptFromLatest(), ReadError: &st.readError, Steps: &st.steps}
}

// noteRead records a failure of the disk. state.mu is held.
func (st *state) noteRead(err error) {
	if isDiskFailure(err) {
		st.readError = err
	}
}

// isDiskFailure reports whether a read has failed. Damaged and removed messages are no such failure: delivery reports them.
func isDiskFailure(err error) bool {
	if err == nil {
		return false
	}
	_, damaged := errors.AsType[*storage.CorruptError](err)
	_, removed := errors.AsType[*storage.RangeError](err)
	_, compacted := errors.AsType[*storage.GapError](err)
	return !damaged && !removed && !compacted
}

// readRefusal returns the error for a request that stopped at a message that it could not read, or nil.
func (p *Partition) readRefusal() error {
	if p.state.readError == nil {
		return nil
	}
	return p.at(p.state.readError)
}

// supersede discards the jobs that newer ones have replaced, which otherwise happens only when a worker asks. It reports
// whether it has finished, and leaves its decisions in state.out. state.mu is held.
//
// Bounds: state.steps.
func (q *queueState) supersede(log *storage.Log, now int64) (done bool) {
	if q.spec.Settings.Get(protocol.SettingLatest) == 0 {
		return true
	}
	st := &q.part.state
	defer st.closeReader()
	r := q.messageReads(log)
	for !done && st.steps > 0 && st.readError == nil {
		st.collect()
		done = q.machine.Supersede(r, now, &st.record)
		q.part.rt.Counts.noteSuperseded(st.record.Items)
		st.steps-- // a call that only ends quiet periods takes none
	}
	st.collect()
	q.requestRedriveSearch()
	// A job that stays unreadable must not keep an operator from purging it, nor other jobs from expiring.
	unreadable := st.readError != nil && !code.CodeOf(st.readError).Retriable()
	return done || unreadable
}

// keyAt returns the key of a message, which is valid until the next read; nil if it has none or cannot be read.
func keyAt(r *storage.FrameReader, offset uint64) []byte {
	c := recordCursor{reader: r}
	return c.at(offset).Key
}

// recordCursor reads single records. Ascending offsets of one frame continue where the last one was found.
type recordCursor struct {
	reader    *storage.FrameReader
	records   protocol.RecordIter
	first     *byte  // of the frame that records reads; others use the reader too, which may move the frame
	base, end uint64 // the frame's offsets
	appended  int64  // the frame's time, ns since 1970
	published uint64 // see publishedAt
	delayed   bool
	relayed   bool  // a transaction has stored the frame
	addressed bool  // it has the mark of a redrive to one queue
	chainStep bool  // see flow.IsChainStep
	err       error // of the last read
	bytes     int   // of the frames that it has read
}

// at returns a record that is valid until the next read. It is empty if it cannot be read, which delivery reports.
func (c *recordCursor) at(offset uint64) protocol.Record {
	f, err := c.reader.Excerpt(offset)
	if c.err = err; err != nil {
		return protocol.Record{}
	}
	rec := &c.records.Record
	base, end := f.Span()
	if c.first != &f[0] || base != c.base || end != c.end || offset < rec.Offset+uint64(rec.Span) {
		c.records, c.appended = protocol.Records(f), int64(f.Header().Timestamp())
		c.first, c.base, c.end = &f[0], base, end
		c.published = publishedAt(f)
		c.delayed, c.relayed = c.published != f.Index(), txn.Unnumbered(f)
		prelude := f.Prelude()
		_, c.addressed = prelude.RedrivenTo()
		c.chainStep = flow.IsChainStep(&prelude)
		c.bytes += len(f)
	}
	for c.records.Next() {
		if offset >= rec.Offset && offset < rec.Offset+uint64(rec.Span) {
			return *rec
		}
	}
	return protocol.Record{}
}

// publishedIndex is publishedAt for the record that was read last, or 0 if that was redriven or belongs to a batch.
func (c *recordCursor) publishedIndex(record *protocol.Record) uint64 {
	replacesNone := c.addressed && !c.chainStep || c.isRedriven(record)
	if record.Key == nil || replacesNone { // without a key, the read failed
		return 0
	}
	return c.published
}

// publishedAt returns the index at which a frame first entered the log. Only the ticket of a delayed frame is an index.
func publishedAt(f protocol.Frame) uint64 { return min(protocol.TicketOf(f), f.Index()) }

// noteSuperseded counts the superseded messages among items.
func (c *Counts) noteSuperseded(items []protocol.Settled) {
	for i := range items {
		if jobwire.SupersededBy(items[i].Reason) != 0 {
			c.Superseded.Add(uint64(items[i].Records))
		}
	}
}
