package traces

import (
	"math"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker/logindex"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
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

// Plan begins the plan for ascending offsets. allQueues says that the caller will add every queue that exists.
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

// AddQueue adds a queue that begins at the offset start.
func (p *Plan) AddQueue(generation uint32, start uint64) {
	if first, _ := slices.BinarySearch(p.offsets, start); first < len(p.offsets) {
		p.byQueue[generation] = slices.Clone(p.offsets[first:])
	}
}

// AddRewind reports the record that began a queue's last replay; 0 is none.
func (p *Plan) AddRewind(index uint64) { p.lastRewind = max(p.lastRewind, index) }

// endWith applies a frame, and reports whether no later frame can be about the messages.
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

// recordEnds reports whether record is the last one of its queue about the message.
func (p *Plan) recordEnds(offset uint64) bool {
	return slices.ContainsFunc(p.record.Items, func(it protocol.Settled) bool {
		final := it.Verb == protocol.SettledAcked || it.Verb == protocol.SettledDead || it.Verb == protocol.SettledExpired
		return final && it.Base <= offset && offset < it.End()
	})
}

// wholeLog is the ranges of a log that has no index.
var wholeLog = []logindex.Range{{First: 1, Last: math.MaxUint64}}

func (s *TraceSource) planMessages(offsets []uint64) *Plan {
	if s.host == nil {
		return newPlan(offsets, wholeLog)
	}
	return s.host.PlanMessages(offsets)
}

func (s *TraceSource) recordsOfTicket(ticket uint64) (changes, firing []logindex.Range) {
	if s.host == nil {
		return wholeLog, wholeLog
	}
	return s.host.RecordsOfTicket(ticket)
}
