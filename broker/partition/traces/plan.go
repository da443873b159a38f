package traces

import (
	"math"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/log/logindex"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/protocol"
)

// Plan is where the records of queues about some messages are, and tells when a trace has read them all.
type Plan struct {
	offsets     []uint64 // ascending
	ranges      []logindex.Range
	byQueue     map[uint32][]uint64 // by generation, the offsets that it has not ended yet; no list is empty
	lastRemoval uint64              // up to this index, removed queues may have records too
	lastRewind  uint64              // up to this index, a message that has ended may be replayed
	record      protocol.SettleRecord
}

func newPlan(offsets []uint64, ranges []logindex.Range) *Plan {
	return &Plan{offsets: offsets, ranges: ranges, byQueue: map[uint32][]uint64{}, lastRemoval: math.MaxUint64}
}

// Plan returns the parts of the log that a trace of the messages at ascending offsets must read. The caller then adds
// the queues, so that the trace can stop once all of them have ended those messages. allQueues says that it will add
// every queue that exists; otherwise the trace reads to the end.
func (x *Index) Plan(offsets []uint64, allQueues bool) *Plan {
	keys := make([]uint64, len(offsets))
	for i, offset := range offsets {
		keys[i] = traceKey(offset)
	}
	p := newPlan(offsets, x.ranges(&x.offsets, keys...))
	if allQueues {
		p.lastRemoval = x.lastRemoval
	}
	return p
}

// AddQueue tells the plan of a queue that begins at the offset start. The trace must read on until that queue has ended
// each traced message from there on.
func (p *Plan) AddQueue(generation uint32, start uint64) {
	if first, _ := slices.BinarySearch(p.offsets, start); first < len(p.offsets) {
		p.byQueue[generation] = slices.Clone(p.offsets[first:])
	}
}

// AddRewind tells the plan the index of the record that began a queue's last rewind, or 0 if it had none. A message
// that ended before that may have been delivered again, so the trace cannot stop earlier.
func (p *Plan) AddRewind(index uint64) { p.lastRewind = max(p.lastRewind, index) }

// endWith is given each record that a trace reads, and reports whether the trace may stop there. It crosses off the
// messages that the record ends in its queue. The trace is complete when no queue has any left, and no rewind or
// removed queue can add later records.
func (p *Plan) endWith(f protocol.Frame) bool {
	if f.Index() < p.lastRewind {
		return false
	}
	if f.Opcode() == protocol.ControlSettle && p.record.Decode(f.Body()) == nil {
		p.removeEnded(p.record.Generation, p.recordEnds)
	} else if r, isFilter := logread.FilterRecord(f); isFilter {
		p.removeEnded(r.Generation, r.Filtered)
	}
	return len(p.byQueue) == 0 && f.Index() >= p.lastRemoval
}

func (p *Plan) removeEnded(generation uint32, ended func(offset uint64) bool) {
	p.byQueue[generation] = slices.DeleteFunc(p.byQueue[generation], ended)
	if len(p.byQueue[generation]) == 0 {
		delete(p.byQueue, generation)
	}
}

// recordEnds reports whether p.record, the SETTLE record that was decoded last, ends the message at offset for good, so
// that its queue writes no later record about it.
func (p *Plan) recordEnds(offset uint64) bool {
	return slices.ContainsFunc(p.record.Items, func(it protocol.Settled) bool {
		final := it.Verb == protocol.SettledAcked || it.Verb == protocol.SettledDead || it.Verb == protocol.SettledExpired
		return final && it.Base <= offset && offset < it.End()
	})
}

// wholeLog is the ranges of a log that has no index.
var wholeLog = []logindex.Range{{First: 1, Last: math.MaxUint64}}

// planMessages asks the partition which parts of the log a trace of those messages must read. A log without a partition
// has no index, and is read whole.
func (s *TraceSource) planMessages(offsets []uint64) *Plan {
	if s.host == nil {
		return newPlan(offsets, wholeLog)
	}
	return s.host.PlanMessages(offsets)
}

// recordsOfTicket asks the partition where the log may have the records that changed a delayed batch, and the frame
// that published it. A log without a partition has no index, and is read whole.
func (s *TraceSource) recordsOfTicket(ticket uint64) (changes, firing []logindex.Range) {
	if s.host == nil {
		return wholeLog, wholeLog
	}
	return s.host.RecordsOfTicket(ticket)
}
