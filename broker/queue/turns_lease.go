package queue

import (
	"math"

	"github.com/millrace-mq/millrace/protocol"
)

const (
	// maxKeys bounds the wait lists of a queue with turns, at about 250 bytes each. At the bound, later messages stay
	// fresh until a list is empty.
	maxKeys = 100_000
	// noKey is the hash under which messages without a key wait. They share one turn, and no other rule applies to them.
	noKey = math.MaxUint64
)

// available returns how many messages of a lane may be leasable.
func (q *Queue) available(lane protocol.Lane) uint64 {
	t, l := q.turns(), &q.lanes[lane]
	if t == nil {
		return l.available()
	}
	n := l.returned + uint64(t.counts[lane][inLine])
	if len(t.outdated) > 0 { // another call must finish superseding
		n += uint64(t.counts[lane][inQuiet] + t.counts[lane][atLimit])
	}
	if !q.listsFull(lane) {
		n += l.fresh
	}
	return n
}

// listsFull reports whether the lane's fresh messages must stay fresh. Each lane may set one aside, so that none
// starves. The bound on unserved lets workers get messages while publishers supersede them faster than they are read.
func (q *Queue) listsFull(lane protocol.Lane) bool {
	o, t := q.ordered, q.ordered.turns
	return (len(o.aside) >= o.limit || t.lists >= maxKeys || t.unserved >= o.limit) && t.counts[lane] != [standings]int{}
}

// grantInTurns leases nothing until it has seen the keys of the backlog, which may take several calls.
func (q *Queue) grantInTurns(g *leaseCall) {
	t := q.turns()
	if !q.readKeys(g) {
		g.met |= MetScanLimit
		return
	}
	if t.unserved >= q.ordered.limit {
		g.met |= MetScanLimit
	}
	t.unserved = 0
	for g.canLease(q) {
		lane, most := q.pickLane(g)
		if lane == protocol.Lanes {
			break
		}
		if len(t.ready[lane]) == 0 && (!q.fillLists(g, lane) || !q.supersede(g)) { // the lists were full
			g.met |= MetScanLimit
			return
		}
		if !q.grantBatch(g, lane, most) {
			q.grantFirst(g, lane)
		}
	}
	for lane := range protocol.Lanes {
		if g.left > 0 && len(g.rec.Grants) == 0 && q.lanes[lane].fresh > 0 && q.listsFull(lane) {
			g.met |= MetWaitingLimit
		}
	}
}

// readKeys sets the ready messages aside and discards the replaced ones. It reports whether it has finished.
func (q *Queue) readKeys(g *leaseCall) bool {
	q.endQuietPeriods(g.now)
	done := q.supersede(g)
	for lane := range protocol.Lanes {
		done = done && q.fillLists(g, lane)
	}
	return q.supersede(g) && done
}

// fillLists sets the lane's ready messages aside, and reports whether it has finished. Returned messages are exempt
// from the bounds, because they must precede the later messages of their keys.
func (q *Queue) fillLists(g *leaseCall, lane protocol.Lane) bool {
	t, l := q.turns(), &q.lanes[lane]
	for l.available() > 0 {
		enough := !t.fair && !t.latest && t.counts[lane][inLine] >= g.left // later messages cannot change the choice
		if l.returned == 0 && (enough || q.listsFull(lane)) {
			break
		}
		if g.setAside >= MaxAside || len(g.settled.Items) >= RecordItems || g.readFailed() {
			return false
		}
		p := piece{lane: lane, state: stateReturned}
		if l.returned > 0 {
			p.base, p.end, p.attempts = q.nextReturned(lane, 0)
			l.low = p.base
		} else {
			p.base, p.end = q.nextFresh(lane, 0, q.end)
			p.state, l.scan = stateFresh, p.base
		}
		if !q.replacesAlthoughStale(g, &p) && q.expireStale(g, &p) {
			continue
		}
		if p.state == stateFresh { // the bounds are checked for each
			p.end = p.base + 1
		}
		for ; p.base < p.end && g.setAside < MaxAside && !g.readFailed(); p.base++ {
			q.enlist(g, p)
		}
	}
	return true
}

// replacesAlthoughStale reports whether p must be set aside even if its time to live has ended, because it has replaced
// older messages. It then expires when its turn comes.
func (q *Queue) replacesAlthoughStale(g *leaseCall, p *piece) bool {
	if !q.c.Latest || g.Fresh == nil || p.state != stateFresh {
		return false
	}
	_, expireAt := g.Fresh(p.base)
	return expireAt != Vanished
}

// enlist sets the first message of p aside, unless its key cannot be read.
func (q *Queue) enlist(g *leaseCall, p piece) {
	t := q.turns()
	p.end = p.base + 1
	hash, keyed := g.Key(p.base)
	if g.readFailed() {
		return
	}
	if !keyed {
		hash = noKey
	}
	k := q.setAside(&p, hash)
	if t.latest && keyed {
		t.noteArrival(g, k, hash, p.base)
	}
	t.place(k)
	t.unserved++
	g.setAside++
}

// grantFirst leases or expires the message whose turn it is, or marks the lane as blocked.
func (q *Queue) grantFirst(g *leaseCall, lane protocol.Lane) {
	lists := q.turns().ready[lane]
	if len(lists) == 0 {
		g.blocked[lane] = true
		return
	}
	l := lists[0]
	p := q.firstOf(l)
	if !q.expireStale(g, &p) && q.admit(g, &p) {
		q.spendShare(lane, 1)
		q.grantWaiting(g, &p, l)
	}
}

// firstOf returns the first message of a wait list.
func (q *Queue) firstOf(l *waitList) piece { return q.pieceOf(l, l.waiting()[0]) }

// pieceOf returns a message of a wait list.
func (q *Queue) pieceOf(l *waitList, offset uint64) piece {
	return piece{base: offset, end: offset + 1, lane: l.lane, state: stateAside, attempts: q.chunkOf(offset).attemptsOf(int(offset % chunkSize))}
}

// grantWaiting leases p, which waits in l.
func (q *Queue) grantWaiting(g *leaseCall, p *piece, l *waitList) {
	q.grantPiece(g, p)
	delete(q.ordered.aside, p.base)
	q.ordered.takeTurn(l, p.base)
}

// takeTurn moves a message from l to the holders of its key.
func (o *ordered) takeTurn(l *waitList, offset uint64) {
	l.remove(offset)
	if l.hash != noKey {
		o.lock(offset, l.hash)
	}
	o.turns.sendToBack(l)
	o.prune(l.hash, o.keys[l.hash])
}

// reletInTurns completes Relet. The message is running already, so it waits for nothing but the limit of its key.
func (q *Queue) reletInTurns(g *leaseCall, p *piece) bool {
	o := q.ordered
	if p.state == stateFresh {
		q.advanceCursor(p.lane, p.base, p.base) // setting it aside must not hide the fresh messages before it
	}
	if p.state != stateAside {
		q.enlist(g, *p)
		p.state = stateAside
	}
	l := o.aside[p.base]
	if l == nil || l.standing == atLimit || q.c.Ordered && l.hash != noKey && l.waiting()[0] != p.base {
		return false
	}
	p.attempts = max(p.attempts, 1) - 1 // grantPiece adds one
	q.grantWaiting(g, p, l)
	return true
}
