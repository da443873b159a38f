package queue

import "github.com/millrace-mq/millrace/protocol"

// Peek appends to dst up to limit unsettled messages from offset from on, in offset order. state selects ready,
// leased or retrying ones; the latter include dying ones, whose At is 0. StateAny selects all of them, and settled
// messages are never listed. next is the start of the next page, or protocol.NoStop if there is none.
func (q *Queue) Peek(state protocol.MessageState, from uint64, limit int, dst []protocol.PeekItem) (items []protocol.PeekItem, next uint64) {
	var states pieceState
	switch state {
	case protocol.StateAny:
		states = stateUnsettled
	case protocol.StateReady:
		states = stateReady
	case protocol.StateLeased:
		states = stateLease
	case protocol.StateRetrying:
		states = stateDelay | stateDying
	default:
		return dst, protocol.NoStop
	}
	for base, stop := q.nextWindow(from, q.end, states); base < q.end; base, stop = q.nextWindow(stop, q.end, states) {
		for _, p := range q.piecesIn(base, stop, states) {
			for o := p.base; o < p.end; o++ {
				if limit--; limit < 0 {
					return dst, o
				}
				dst = append(dst, p.peek(o))
			}
		}
	}
	return dst, protocol.NoStop
}

// peek describes the message at offset, which lies in p. A dying message is reported as retrying.
func (p *piece) peek(offset uint64) protocol.PeekItem {
	it := protocol.PeekItem{Offset: offset, State: protocol.StateReady, Attempts: p.attempts}
	switch p.state {
	case stateLease:
		it.State, it.At, it.Lease, it.Holder = protocol.StateLeased, uint64(p.leasedRange.due), p.leasedRange.id, p.holder
	case stateDelay:
		it.State, it.At = protocol.StateRetrying, uint64(p.leasedRange.due)
	case stateDying:
		it.State = protocol.StateRetrying
	}
	return it
}
