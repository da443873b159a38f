package traces

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/partition/log/logindex"
	"github.com/millrace-mq/millrace/protocol"
)

// A record's index in the log is known only after its append. So the Mention methods collect in a logindex.Mentions
// which messages a record is about, and the caller stores those under the index afterwards.

// Index says which parts of the log a trace must read. Unlike the indexes of a job's status, it has every record
// about a message, also those of queues that were removed since.
//
// Ownership: guarded by the partition's lock.
type Index struct {
	offsets logindex.Index // LEASE, SETTLE and FILTER records, and the SUBSCRIPTION records that name later queues
	tickets logindex.Index // CANCEL records, and copies of SCHEDULE records

	unindexed   uint64 // the records up to this index may be missing from both
	lastRemoval uint64 // no queue was removed after this index
}

// traceKey returns the key of an offset in Index.offsets. A trace reads the records of a whole block of keys, so the
// offsets are spread out, and a block has only 256 of them.
func traceKey(offset uint64) uint64 { return offset * (logindex.BlockKeys / 256) }

// UnknownUpTo returns an Index for a checkpoint that has none, so that traces read the whole log up to that index.
// removals says that queues may have been removed in that part, so a trace cannot stop once the existing queues have
// ended its messages.
func UnknownUpTo(index uint64, removals bool) Index {
	x := Index{unindexed: index}
	if removals {
		x.lastRemoval = index
	}
	return x
}

// MentionLeases notes in m that the next record leases these messages, so that a trace of them will read it.
func (x *Index) MentionLeases(m *logindex.Mentions, grants []protocol.Grant) {
	for i := range grants {
		if g := &grants[i]; g.Records > 0 {
			m.Add(&x.offsets, traceKey(g.Base), traceKey(g.End()-1))
		}
	}
}

// MentionOutcomes notes in m that the next record settles or fails these messages, so that a trace of them will read
// it.
func (x *Index) MentionOutcomes(m *logindex.Mentions, items []protocol.Settled) {
	for i := range items {
		if it := &items[i]; it.Records > 0 {
			m.Add(&x.offsets, traceKey(it.Base), traceKey(it.End()-1))
		}
	}
}

// MentionFilter notes in m that the next record filters a range of messages, so that a trace of them will read it. The
// range must not be empty.
func (x *Index) MentionFilter(m *logindex.Mentions, r *protocol.FilterRecord) {
	m.Add(&x.offsets, traceKey(r.Base), traceKey(r.End()-1))
}

// MentionTicket notes in m that the next record cancels or moves a delayed batch, so that a trace of its ticket will
// read it.
func (x *Index) MentionTicket(m *logindex.Mentions, ticket uint64) { m.Add(&x.tickets, ticket, ticket) }

// NoteSchedule notes that the SCHEDULE record at index belongs to a ticket, if it is a later copy. The original needs
// no entry, because its index is the ticket.
func (x *Index) NoteSchedule(ticket, index uint64) {
	if ticket != index {
		x.tickets.Add(ticket, ticket, logindex.Range{First: index, Last: index})
	}
}

// NoteSubscription notes the SUBSCRIPTION record at an index for traces. A removal moves lastRemoval. The creation of a
// queue that starts in the past is entered under the existing messages, which end at the offset end, so that their
// traces read the record and learn the queue's name.
func (x *Index) NoteSubscription(r *protocol.SubscriptionRecord, index, end uint64) {
	switch {
	case r.Action == protocol.SubscriptionRemoved:
		x.lastRemoval = max(x.lastRemoval, index)
	case r.Action == protocol.SubscriptionCreated && r.Start < end:
		x.offsets.Add(traceKey(r.Start), traceKey(end-1), logindex.Range{First: index, Last: index})
	}
}

// ranges returns the parts of the log that may have records about the given keys of index, which is x.offsets or
// x.tickets. The start of the log that was never indexed is always included.
func (x *Index) ranges(index *logindex.Index, keys ...uint64) []logindex.Range {
	list := []logindex.Range{{First: 1, Last: x.unindexed}}
	for _, key := range keys {
		list = append(list, index.Find(key)...)
	}
	return logindex.Merge(list)
}

// ChangesOfTicket returns where the CANCEL records and the copies of a ticket are.
func (x *Index) ChangesOfTicket(ticket uint64) []logindex.Range { return x.ranges(&x.tickets, ticket) }

// Memory is the size of the index in bytes.
func (x *Index) Memory() int64 { return x.offsets.Memory() + x.tickets.Memory() }

// Coarsen makes the index smaller and less exact.
func (x *Index) Coarsen() {
	x.offsets.Coarsen()
	x.tickets.Coarsen()
}

// Trim forgets the records before an index.
func (x *Index) Trim(first uint64) {
	x.offsets.Trim(first)
	x.tickets.Trim(first)
}

// AppendSnapshot appends the checkpoint section.
//
//	unindexed u64 | lastRemoval u64 | offsets part | tickets part
func (x *Index) AppendSnapshot(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(dst, x.unindexed)
	dst = binary.BigEndian.AppendUint64(dst, x.lastRemoval)
	dst = checkpoint.AppendPart(dst, x.offsets.AppendSnapshot)
	return checkpoint.AppendPart(dst, x.tickets.AppendSnapshot)
}

// Restore loads the index from the checkpoint section that AppendSnapshot wrote.
func (x *Index) Restore(b []byte) (err error) {
	if len(b) < 16 {
		return checkpoint.ErrFormat
	}
	x.unindexed, x.lastRemoval = binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])
	c := checkpoint.Reader{Rest: b[16:]}
	if x.offsets, err = logindex.Restore(c.Part()); err != nil {
		return err
	}
	if x.tickets, err = logindex.Restore(c.Part()); err != nil {
		return err
	}
	if len(c.Rest) > 0 {
		return checkpoint.ErrFormat
	}
	return nil
}
