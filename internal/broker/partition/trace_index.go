package partition

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker/logindex"
	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/internal/broker/partition/env"
	"github.com/millrace-mq/millrace/protocol"
)

// traceIndex says which parts of the log a trace must read. Unlike the indexes of a job's status, it has every record
// about a message, also those of queues that were removed since.
//
// Ownership: guarded by state.mu.
type traceIndex struct {
	offsets logindex.Index // LEASE and SETTLE records, and the SUBSCRIPTION records that name later queues
	tickets logindex.Index // CANCEL records, and copies of SCHEDULE records

	unindexed   uint64 // the records up to this index may be missing from both
	lastRemoval uint64 // no queue was removed after this index
}

// traceKey returns the key of an offset in traceIndex.offsets. A trace reads the records of a whole block of keys, so the
// offsets are spread out, and a block has only 256 of them.
func traceKey(offset uint64) uint64 { return offset * (logindex.BlockKeys / 256) }

// mentionLeases mentions the messages of state.leases.
func (st *state) mentionLeases() {
	for i := range st.leases.Grants {
		if g := &st.leases.Grants[i]; g.Records > 0 {
			st.mention(&st.traces.offsets, traceKey(g.Base), traceKey(g.End()-1))
		}
	}
}

// noteSchedule indexes the SCHEDULE record at an index if it is a copy.
func (x *traceIndex) noteSchedule(ticket, index uint64) {
	if ticket != index {
		x.tickets.Add(ticket, ticket, logindex.Range{First: index, Last: index})
	}
}

// noteSubscription indexes the SUBSCRIPTION record at an index. end is the offset at which the log ends.
func (x *traceIndex) noteSubscription(r *protocol.SubscriptionRecord, index, end uint64) {
	switch {
	case r.Action == protocol.SubscriptionRemoved:
		x.lastRemoval = max(x.lastRemoval, index)
	case r.Action == protocol.SubscriptionCreated && r.Start < end:
		x.offsets.Add(traceKey(r.Start), traceKey(end-1), logindex.Range{First: index, Last: index})
	}
}

// ranges returns the parts of the log that may have records about the keys of one of the two indexes.
func (x *traceIndex) ranges(index *logindex.Index, keys ...uint64) []logindex.Range {
	list := []logindex.Range{{First: 1, Last: x.unindexed}}
	for _, key := range keys {
		list = append(list, index.Find(key)...)
	}
	return logindex.Merge(list)
}

// saveTraceIndex appends the checkpoint section. A short log needs none, since a trace can read all its records.
//
//	unindexed u64 | lastRemoval u64 | offsets part | tickets part
func (p *Partition) saveTraceIndex(dst []byte) []byte {
	x := &p.state.traces
	size, _ := p.log.Size()
	short := size <= p.rt.Scaled(env.MinCheckpointBytes)
	if short || p.stateless() || !p.served.Allows(meta.LevelTraceIndex) {
		return dst
	}
	dst = binary.BigEndian.AppendUint64(dst, x.unindexed)
	dst = binary.BigEndian.AppendUint64(dst, x.lastRemoval)
	dst = checkpoint.AppendPart(dst, x.offsets.AppendSnapshot)
	return checkpoint.AppendPart(dst, x.tickets.AppendSnapshot)
}

// restoreTraceIndex reads the checkpoint section. A rebuild keeps the index that it has.
func (st *state) restoreTraceIndex(b []byte) (err error) {
	if st.built > 0 {
		return nil
	}
	if len(b) < 16 {
		return checkpoint.ErrFormat
	}
	x := &st.traces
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

// wholeLog is the ranges of a log that has no index.
var wholeLog = []logindex.Range{{First: 1, Last: math.MaxUint64}}

// openMessages is the traced messages that queues have not ended yet, as far as a trace has read.
type openMessages struct {
	byQueue     map[uint32][]uint64 // offsets by generation; no list is empty
	lastRemoval uint64              // up to this index, removed queues may have records too
	record      protocol.SettleRecord
}

// endWith applies a frame, and reports whether no later frame can be about the messages.
func (o *openMessages) endWith(f protocol.Frame) bool {
	if f.Opcode() == protocol.ControlSettle && o.record.Decode(f.Body()) == nil {
		generation := o.record.Generation
		o.byQueue[generation] = slices.DeleteFunc(o.byQueue[generation], o.recordEnds)
		if len(o.byQueue[generation]) == 0 {
			delete(o.byQueue, generation)
		}
	}
	return len(o.byQueue) == 0 && f.Index() >= o.lastRemoval
}

// recordEnds reports whether record is the last one of its queue about the message.
func (o *openMessages) recordEnds(offset uint64) bool {
	return slices.ContainsFunc(o.record.Items, func(it protocol.Settled) bool {
		final := it.Verb == protocol.SettledAcked || it.Verb == protocol.SettledDead || it.Verb == protocol.SettledExpired
		return final && it.Base <= offset && offset < it.End()
	})
}

// recordsOfMessages returns where the records of queues about the messages are, and what tells when all have been read.
func (s *TraceSource) recordsOfMessages(offsets []uint64) ([]logindex.Range, *openMessages) {
	open := &openMessages{byQueue: map[uint32][]uint64{}, lastRemoval: math.MaxUint64}
	if s.part == nil {
		return wholeLog, open
	}
	st := s.part.lockState()
	defer s.part.unlockState()
	if st.broken == nil {
		open.lastRemoval = st.traces.lastRemoval
	}
	for generation, q := range st.queues {
		if first, _ := slices.BinarySearch(offsets, q.machine.Start()); first < len(offsets) {
			open.byQueue[generation] = slices.Clone(offsets[first:])
		}
	}
	keys := make([]uint64, len(offsets))
	for i, offset := range offsets {
		keys[i] = traceKey(offset)
	}
	return st.traces.ranges(&st.traces.offsets, keys...), open
}

// recordsOfTicket returns where the CANCEL records and the copies of a ticket are, and where it may have fired.
func (s *TraceSource) recordsOfTicket(ticket uint64) (changes, firing []logindex.Range) {
	if s.part == nil {
		return wholeLog, wholeLog
	}
	st := s.part.lockState()
	defer s.part.unlockState()
	if _, _, waiting := st.delays.Get(ticket); !waiting {
		firing = st.tickets.Find(ticket)
	}
	return st.traces.ranges(&st.traces.tickets, ticket), firing
}
