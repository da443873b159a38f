package logread

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
)

// Cursor reads single records. Ascending offsets of one frame continue where the last one was found.
type Cursor struct {
	Reader    *storage.FrameReader
	records   protocol.RecordIter
	first     *byte  // of the frame that records reads; others use the reader too, which may move the frame
	base, end uint64 // the frame's offsets
	Appended  int64  // the frame's time, ns since 1970
	Published uint64 // see PublishedAt
	Delayed   bool
	relayed   bool   // a transaction has stored the frame
	Addressed bool   // it has the mark of a redrive to one queue
	Addressee uint32 // the generation of the only queue that gets it; 0 = all
	forAll    bool   // it has the mark of a redrive for all queues
	chainStep bool   // see flow.IsChainStep
	expires   bool   // it has a time to live
	Err       error  // of the last read
	Bytes     int    // of the frames that it has read
}

// At returns the record at an offset, which is valid until the next read. It is empty if it cannot be read, and Err
// says why. It also sets the cursor's fields that describe the record's frame, which the other methods use. Ascending
// offsets in one frame continue where the last call stopped, so a frame is parsed only once.
func (c *Cursor) At(offset uint64) protocol.Record {
	f, err := c.Reader.Excerpt(offset)
	if c.Err = err; err != nil {
		return protocol.Record{}
	}
	rec := &c.records.Record
	base, end := f.Span()
	// Start at the frame's first record if this is another frame than last time, or the offset does not lie ahead.
	if c.first != &f[0] || base != c.base || end != c.end || offset < rec.Offset+uint64(rec.Span) {
		c.records, c.Appended = protocol.Records(f), int64(f.Header().Timestamp())
		c.first, c.base, c.end = &f[0], base, end
		c.Published = PublishedAt(f)
		c.Delayed, c.relayed = c.Published != f.Index(), txn.Unnumbered(f)
		prelude := f.Prelude()
		_, c.Addressed = prelude.RedrivenTo()
		c.Addressee = 0
		if generation, addressed := flow.Addressee(&prelude); addressed {
			c.Addressee = generation
		}
		c.forAll = prelude.RedriveMark() == protocol.MarkAllAndName
		c.chainStep = flow.IsChainStep(&prelude)
		c.expires = prelude.Flags&protocol.FlagExpireAt != 0
		c.Bytes += len(f)
	}
	for c.records.Next() {
		if offset >= rec.Offset && offset < rec.Offset+uint64(rec.Span) {
			return *rec
		}
	}
	return protocol.Record{}
}

// PublishedIndex returns the log index at which the record that was read last was first published. Under the setting
// latest, that decides which job of a key is the newest. It returns 0 for a job that must replace no other: one that
// was redriven, belongs to a batch, or has no key.
func (c *Cursor) PublishedIndex(record *protocol.Record) uint64 {
	replacesNone := c.Addressed && !c.chainStep || c.IsRedriven(record)
	if record.Key == nil || replacesNone { // without a key, the read failed
		return 0
	}
	return c.Published
}

// IsRedriven reports whether the record that was read last is the copy that a redrive has made of a dead job. A counter
// in its headers or a mark on its frame shows that. The steps of flows carry the same mark, for one queue only, so such
// a frame counts only if the message has no parent job.
func (c *Cursor) IsRedriven(record *protocol.Record) bool {
	if _, redrives := jobwire.CutRedriven(record.Headers); redrives > 0 || c.forAll {
		return true
	}
	if !c.Addressed {
		return false
	}
	_, isStep := record.Headers.Get(flow.HeaderParent)
	return !isStep
}

// IsCall reports whether the record that was read last is a call to the queue; see jobwire.HeaderCall.
func (c *Cursor) IsCall(record *protocol.Record, queue string) bool {
	asked, _ := record.Headers.Get(jobwire.HeaderCall)
	return c.expires && string(asked) == queue
}

// MayBeStep reports whether the record that was read last can be a step of a flow, judged by how it got into the log:
// through a transaction, addressed to a queue, or by a redrive. A producer's publish cannot, and begins a new flow even
// if it has copied the headers of a step.
func (c *Cursor) MayBeStep(record *protocol.Record) bool {
	return c.relayed || c.Addressed || c.IsRedriven(record)
}

// StepOrigin returns where and when the flow of the record that was read last began, if the record is a step of a flow.
// Its origin header is trusted only if MayBeStep is true.
func (c *Cursor) StepOrigin(record *protocol.Record) (flow.Origin, bool) {
	if !c.MayBeStep(record) {
		return flow.Origin{}, false
	}
	return flow.OriginOf(record.Headers)
}

// Origin returns where and when the flow of the record that was read last began. A step has that in a header. Any other
// job is the first of its own flow, which began in here, the partition that is being read. For a redriven or delayed
// job, the frame's time is later than the real publish, which Precision says. It reads nothing more.
func (c *Cursor) Origin(here txn.Target, record *protocol.Record) flow.Origin {
	if o, isStep := c.StepOrigin(record); isStep {
		return o
	}
	o := firstJob(here, record.Offset)
	o.Index, o.At = c.Published, c.Appended
	if c.IsRedriven(record) {
		o.Precision = flow.Redriven
	} else if c.Delayed {
		o.Precision = flow.IndexOnly
	}
	return o
}

// OriginAt reads the job at an offset, and returns where and when its flow began; see Origin. For a job that was
// delayed, it also reads the SCHEDULE record, which has the exact time of the publish. At is 0 if the job cannot be
// read.
func (c *Cursor) OriginAt(here txn.Target, offset uint64) flow.Origin {
	record := c.At(offset)
	if record.Span == 0 { // it cannot be read
		unknown := firstJob(here, offset)
		unknown.Precision = flow.Redriven
		return unknown
	}
	o := c.Origin(here, &record)
	if o.IsStep() || o.Precision != flow.IndexOnly {
		return o
	}
	c.first = nil // the next read moves the frame
	if f, err := c.Reader.Read(o.Index); err == nil && f.Opcode() == protocol.ControlSchedule {
		o.At, o.Precision = int64(f.Header().Timestamp()), flow.Exact
	}
	return o
}

func firstJob(here txn.Target, offset uint64) flow.Origin {
	return flow.Origin{First: protocol.Address{Topic: here.Topic, Partition: here.Partition, Offset: offset}, TopicID: here.ID}
}

// PublishedAt returns the log index at which a frame's messages were first published. For a delayed frame that is its
// ticket, the index of its SCHEDULE record. Other uses of the ticket field have values above any index, so the minimum
// then gives the frame's own index.
func PublishedAt(f protocol.Frame) uint64 { return min(protocol.TicketOf(f), f.Index()) }

// DelayedStep returns the first message of a frame from a SCHEDULE record, and reports whether it is a step of a flow.
// A step is stored by a transaction, and has a header that names its parent job.
func DelayedStep(f protocol.Frame) (protocol.Record, bool) {
	records := protocol.Records(f)
	if !txn.Unnumbered(f) || !records.Next() {
		return protocol.Record{}, false
	}
	_, isStep := records.Record.Headers.Get(flow.HeaderParent)
	return records.Record, isStep
}

// ScheduledStep reports whether f is the first SCHEDULE record of a step, and returns the step.
func ScheduledStep(f protocol.Frame) (protocol.Record, bool) {
	if f.Opcode() != protocol.ControlSchedule || protocol.TicketOf(f) != f.Index() {
		return protocol.Record{}, false
	}
	delayed, err := protocol.Scheduled(f)
	if err != nil {
		return protocol.Record{}, false
	}
	return DelayedStep(delayed)
}
