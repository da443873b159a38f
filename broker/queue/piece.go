package queue

import (
	"cmp"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// pieceState says where the messages of a piece are; as a mask, where to look.
type pieceState uint8

const (
	stateFresh pieceState = 1 << iota // never handed out
	stateBack                         // ready again
	stateAside                        // ready, waits for its key
	stateLease
	statePause
	stateDeath

	stateReady = stateFresh | stateBack | stateAside
	anything   = stateReady | stateLease | statePause | stateDeath
)

// piece is a stretch of unsettled messages of one lane, state and number of attempts, in one chunk.
type piece struct {
	base, end uint64
	hold      *hold  // of a lease, pause or death
	since     int64  // of a lease: when it was granted
	holder    string // of a lease
	attempts  uint16
	lane      protocol.Lane
	state     pieceState
}

// stride returns the first stretch of [base, end) in one chunk that can hold messages in one of the states, without looking
// at pages that are full, or of which nothing is known; end if there is none.
func (q *Queue) stride(base, end uint64, states pieceState) (uint64, uint64) {
	base = max(base, q.floor)
	for base < end {
		number := base >> chunkShift
		i := q.pageOf(number)
		unknown := i >= uint64(len(q.pages)) || q.pages[i] == nil
		switch {
		case !unknown && q.pages[i] == fullPage,
			unknown && states&stateFresh == 0 && number%pageChunks != 0: // what is held may reach into a page's first chunk
			base = (number>>pageShift + 1) << (pageShift + chunkShift)
		default:
			_, _, next := window(base, end)
			return base, next
		}
	}
	return end, end
}

// gather returns the unsettled messages of [base, end), which lies in one chunk, that are in one of the states, by offset.
// The list is valid until the next call.
func (q *Queue) gather(base, end uint64, states pieceState) []piece {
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
			for b, e := q.freshIn(l, base, end); b < e; b, e = q.freshIn(l, e, end) {
				list = append(list, piece{base: b, end: e, lane: l, state: stateFresh})
			}
		}
	}
	c := q.chunkOf(base)
	if c != nil && c != full {
		list = q.gatherBack(list, c, base, end, states)
	}
	if states&^stateReady != 0 {
		list = gatherHolds(list, c, base, end, states)
		if base>>chunkShift > q.firstChunk { // no hold is longer than a chunk
			list = gatherHolds(list, q.chunkOf(base-chunkSize), base, end, states)
		}
	}
	slices.SortFunc(list, func(a, b piece) int { return cmp.Compare(a.base, b.base) })
	s.pieces = list
	return list
}

func (q *Queue) gatherBack(list []piece, c *chunk, base, end uint64, states pieceState) []piece {
	from, to, _ := window(base, end)
	first := base - uint64(from)
	for row, b := range c.back {
		state := stateBack
		if row == aside {
			state = stateAside
		}
		if b == nil || states&state == 0 {
			continue
		}
		for i := b.next(from, to, true); i < to; {
			stop := c.same(i, b.next(i, to, false))
			p := piece{base: first + uint64(i), end: first + uint64(stop), lane: protocol.Lane(row), attempts: c.attemptsOf(i), state: state}
			if row == aside { // one by one: they may be of several lanes
				stop = i + 1
				p.end, p.lane = p.base+1, q.ordered.aside[p.base].lane
			}
			list = append(list, p)
			i = b.next(stop, to, true)
		}
	}
	return list
}

func gatherHolds(list []piece, c *chunk, base, end uint64, states pieceState) []piece {
	if c == nil {
		return list
	}
	for h := c.holds; h != nil; h = h.next {
		if states&(stateLease<<h.kind) == 0 {
			continue
		}
		for b, e := h.run(base, end); b < e; b, e = h.run(e, end) {
			list = append(list, h.piece(b, e))
		}
	}
	return list
}

// piece is [base, end) of h.
func (h *hold) piece(base, end uint64) piece {
	p := piece{base: base, end: end, hold: h, lane: h.lane, attempts: h.attempts, state: stateLease << h.kind}
	if h.kind == holdLease {
		p.since, p.holder = h.since, h.consumer.holder
	}
	return p
}

// detach takes the messages of p from where they are: they are counted nowhere until they have become something else.
func (q *Queue) detach(p *piece) {
	n := p.end - p.base
	if p.state == stateAside {
		if _, waits := q.ordered.aside[p.base]; !waits { // it was offered while those before it in the list were looked after
			p.state = stateBack
		}
	}
	switch p.state {
	case stateFresh:
		q.lanes[p.lane].fresh -= n
		q.ready -= n
	case stateBack, stateAside:
		row := int(p.lane)
		if p.state == stateAside {
			row = aside
		} else {
			q.lanes[p.lane].back -= n
		}
		for b := p.base; b < p.end; {
			from, to, next := window(b, p.end)
			q.takeBack(q.chunkOf(b), row, from, to)
			b = next
		}
		q.ready -= n
	default:
		q.leave(p.hold, p.base, p.end)
	}
}

// become makes the detached messages of p what s says, and counts them.
func (q *Queue) become(s *protocol.Settled, p *piece) {
	n := p.end - p.base
	switch s.Verb {
	case protocol.SettledAcked:
		q.acked += n
	case protocol.SettledDead:
		q.dead += n
	case protocol.SettledExpired:
		q.expired += n
	case protocol.SettledDying:
		q.pass(p.lane, p.base, p.end)
		if q.ordered != nil && p.state&stateReady != 0 {
			q.unlock(p.base, p.end) // it does not wait for its key any more
		}
		q.die(s, p)
		return
	case protocol.SettledReleased:
		q.giveBack(p.lane, p.base, p.end, s.Attempts)
		return
	case protocol.SettledRetry, protocol.SettledLost:
		q.remember(p, s)
		if s.At == 0 {
			q.giveBack(p.lane, p.base, p.end, s.Attempts)
		} else {
			q.pause(s, p)
		}
		return
	}
	if len(q.history) > 0 { // also at a first attempt, which may follow one that was refunded
		q.forget(p.base, p.end)
	}
	q.finish(p.base, p.end)
}

// note appends s to rec, to its last item if it goes on there. What makes a pause or a death stays one item, so that a
// replay makes the same ones.
func note(rec *protocol.SettleRecord, s *protocol.Settled) {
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
