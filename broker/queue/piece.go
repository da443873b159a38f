package queue

import (
	"cmp"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// pieceState is the state of a piece's messages. Several states can be combined into a mask for searching.
type pieceState uint8

const (
	stateFresh    pieceState = 1 << iota // never leased
	stateReturned                        // ready again
	stateAside                           // ready, but set aside in the wait list of its key
	stateLease
	stateDelay
	stateDying

	stateReady     = stateFresh | stateReturned | stateAside
	stateHeld      = stateLease | stateDelay | stateDying
	stateUnsettled = stateReady | stateHeld
)

// piece is a range of unsettled messages in one chunk that have the same lane, state and attempt count. Each state is
// stored differently (cursors, bitmaps, leasedRanges), and a piece is the common form in which operations find and move
// messages.
type piece struct {
	base, end   uint64
	leasedRange *leasedRange // nil if the messages are ready
	since       int64        // lease: when it was granted, ns
	holder      string       // lease: the consumer's display name
	consumer    uint64       // lease: the consumer's id
	lease       uint64       // lease: its id
	due         int64        // lease: when it ends, ns
	attempts    uint16
	lane        protocol.Lane
	state       pieceState
}

// nextWindow returns the first part of [base, end), within one chunk, that may contain messages in one of the states,
// or (end, end) if there is none. It skips full pages, and pages without state unless fresh messages are wanted.
func (q *Queue) nextWindow(base, end uint64, states pieceState) (uint64, uint64) {
	base = max(base, q.floor)
	for base < end {
		number := base >> chunkShift
		i := q.pageOf(number)
		unknown := i >= uint64(len(q.pages)) || q.pages[i] == nil
		switch {
		case !unknown && q.pages[i] == fullPage,
			unknown && states&stateFresh == 0 && number%pageChunks != 0: // a leasedRange may extend into an empty page's first chunk
			base = (number>>pageShift + 1) << (pageShift + chunkShift)
		default:
			_, _, next := clipToChunk(base, end)
			return base, next
		}
	}
	return end, end
}

// piecesIn returns the pieces of [base, end) that are in one of the states, sorted by offset. The range must lie in one
// chunk. The result is valid until the next call.
func (q *Queue) piecesIn(base, end uint64, states pieceState) []piece {
	s := q.spares()
	list := s.pieces[:0]
	base, end = max(base, q.floor), min(end, q.end)
	if base >= end {
		return list
	}
	if states&stateFresh != 0 {
		for l := range protocol.Lanes {
			if q.lanes[l].fresh == 0 {
				continue
			}
			for b, e := q.nextFresh(l, base, end); b < e; b, e = q.nextFresh(l, e, end) {
				list = append(list, piece{base: b, end: e, lane: l, state: stateFresh})
			}
		}
	}
	c := q.chunkOf(base)
	if c != nil && c != fullChunk {
		list = q.appendReturnedPieces(list, c, base, end, states)
	}
	if states&stateHeld != 0 {
		list = appendHeldPieces(list, c, base, end, states)
		// A leasedRange may begin in the previous chunk, but no earlier.
		if base>>chunkShift > q.firstChunk {
			list = appendHeldPieces(list, q.chunkOf(base-chunkSize), base, end, states)
		}
	}
	slices.SortFunc(list, func(a, b piece) int { return cmp.Compare(a.base, b.base) })
	s.pieces = list
	return list
}

// appendReturnedPieces appends the pieces of c within [base, end) that are returned or set aside, if states includes
// them. A chunk has one bitmap per lane for each of the two states, and a piece ends where the attempt count changes.
func (q *Queue) appendReturnedPieces(list []piece, c *chunk, base, end uint64, states pieceState) []piece {
	from, to, _ := clipToChunk(base, end)
	first := base - uint64(from)
	for row, b := range c.returned {
		lane, state := protocol.Lane(row), stateReturned
		if lane >= protocol.Lanes {
			lane, state = lane-protocol.Lanes, stateAside
		}
		if b == nil || states&state == 0 {
			continue
		}
		for i := b.next(from, to, true); i < to; {
			stop := c.sameAttemptsEnd(i, b.next(i, to, false))
			list = append(list, piece{base: first + uint64(i), end: first + uint64(stop), lane: lane, attempts: c.attemptsOf(i), state: state})
			i = b.next(stop, to, true)
		}
	}
	return list
}

// appendHeldPieces appends the parts within [base, end) of the leasedRanges that begin in c and are in one of the states. c
// may be nil.
func appendHeldPieces(list []piece, c *chunk, base, end uint64, states pieceState) []piece {
	if c == nil {
		return list
	}
	for h := c.leasedRanges; h != nil; h = h.next {
		if states&(stateLease<<h.kind) == 0 {
			continue
		}
		for b, e := h.nextRange(base, end); b < e; b, e = h.nextRange(e, end) {
			list = append(list, h.piece(b, e))
		}
	}
	return list
}

// piece returns the part [base, end) of h as a piece.
func (h *leasedRange) piece(base, end uint64) piece {
	p := piece{base: base, end: end, leasedRange: h, lane: h.lane, attempts: h.attempts, state: stateLease << h.kind}
	if h.kind == rangeLeased {
		p.since, p.holder, p.consumer = h.since, h.consumer.holder, h.consumer.id
		p.lease, p.due = h.id, h.due
	}
	return p
}

// detach removes the messages of p from their current state. They are in no count until the caller gives them a new
// state, usually with transition.
func (q *Queue) detach(p *piece) {
	n := p.end - p.base
	switch p.state {
	case stateFresh:
		q.lanes[p.lane].fresh -= n
		q.ready -= n
	case stateReturned, stateAside:
		for b := p.base; b < p.end; {
			from, to, next := clipToChunk(b, p.end)
			c := q.chunkOf(b)
			if p.state == stateAside {
				q.removeReturned(c, asideRow(p.lane), from, to)
			}
			// A message that was set aside may have become returned since p was listed, because an earlier piece freed
			// its key. So the returned row is cleared for both states.
			q.lanes[p.lane].returned -= uint64(q.removeReturned(c, int(p.lane), from, to))
			b = next
		}
		q.ready -= n
	default:
		q.removeRange(p.leasedRange, p.base, p.end)
	}
}

// transition gives the messages of p, which the caller has detached from their old state, the outcome s, and updates
// the counts. A released message is ready again, a failed or snoozed one waits for its retry, and a dying one for its
// dead letter. Acked, dead and expired messages are settled.
func (q *Queue) transition(s *protocol.Settled, p *piece) {
	if cause := CauseOf(s); cause != 0 {
		q.exit(cause, p)
		return
	}
	q.scheduler().noteReturned(p.base, p.end)
	switch s.Verb {
	case protocol.SettledDying:
		q.advanceCursor(p.lane, p.base, p.end)
		if q.tracker != nil && p.state&stateReady != 0 {
			q.unlock(p.base, p.end) // a dying message no longer waits for its key
		}
		q.startDying(s, p)
	case protocol.SettledReleased:
		// The released lease was one that reclaimed the message. Its claim ends, so that a repeated release does not refund
		// a second attempt.
		if jobwire.IsReclaimLease(s.Lease, p.base) {
			q.endClaims(p)
		}
		q.requeue(p.lane, p.base, p.end, s.Attempts)
	case protocol.SettledSnoozed:
		q.endClaims(p)
		q.startBackoff(s, p)
	case protocol.SettledRetry, protocol.SettledLost:
		q.recordFailure(p, s)
		// Without a time for the retry, the message is ready again at once.
		if s.At == 0 {
			q.requeue(p.lane, p.base, p.end, s.Attempts)
		} else {
			q.startBackoff(s, p)
		}
	}
}

// appendItem appends s to rec, merging it into the last item if it continues that item. Items that create a delay or a
// dying leasedRange are never merged, so that replay creates the same leasedRanges.
func appendItem(rec *protocol.SettleRecord, s *protocol.Settled) {
	// joins says that items with this verb may be merged.
	joins := s.Verb == protocol.SettledAcked || s.Verb == protocol.SettledDead || s.Verb == protocol.SettledExpired || s.Verb == protocol.SettledReleased
	if n := len(rec.Items); n > 0 && joins {
		last := &rec.Items[n-1]
		if last.End() == s.Base && last.Verb == s.Verb && last.Lease == s.Lease && last.Attempts == s.Attempts && last.At == s.At &&
			last.Reason == s.Reason && uint64(last.Records)+uint64(s.Records) < 1<<32 {
			last.Records += s.Records
			return
		}
	}
	rec.Items = append(rec.Items, *s)
}
