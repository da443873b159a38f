package queue

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// pool shares a consumer's window among its partitions. It lives in the client because the partitions may be on
// different brokers. Each partition reports what is ready in it; when the window has room, the pool picks a lane, picks
// a partition that has that lane, and requests messages. A partition has at most one request at a time.
//
//	CREDIT n ──▶ runs with up to n messages ──▶ status: what is left
//	                          status ◀── a higher lane became ready
//
// A consumer of one partition has nothing to choose, so its request waits in the broker when nothing is ready.
//
// A request is immediate when an idle worker is reserved for each of its messages. Only immediate requests get messages
// on their last attempt, and while one is unanswered the window is one message for each worker.
//
// A suspect is a message on its last attempt after a lost lease. Messages that were lost with one process come back
// together, and the one that killed it could do so again before the others start. So suspects are requested singly,
// each when no handler is running or jobwire.SuspectGap after the previous one.
//
// Ownership: guarded by the consumer's mu.
type pool struct {
	on          bool // off for a redrive and with a test double; each partition has a fixed share of credit
	strict      bool
	fair        bool  // rounds chooses the partition, instead of next
	waitsInTurn bool  // a timer will clear blocked; see pickFairly
	blocked     bool  // no request is possible until the next status
	requested   int   // credit of unanswered requests
	immediate   int   // unanswered immediate requests
	unknown     int   // partitions whose first status is due
	suspect     bool  // a request with protocol.CreditSuspect is unanswered
	suspectAt   int64 // earliest time for the next suspect: the last one's arrival plus jobwire.SuspectGap
	turns       []*queuePart
	probes      []*queuePart // partitions whose ready counts need refreshing

	next   [protocol.Lanes]int // per lane, the partition to try first
	lanes  jobwire.LaneScheduler
	rounds jobwire.Rounds

	outside     int                 // like requested, for the requests outside the window
	distantRoom int                 // valid during choose
	nextDistant [protocol.Lanes]int // like next
}

// poolPart is the pool's state for one partition on the current connection.
type poolPart struct {
	ready    [protocol.Lanes]uint32   // ready messages by lane; only a hint
	statusAt int64                    // when the last status arrived
	heads    [protocol.Lanes + 1]head // indexed by the lane of a request
	unknown  bool                     // it has not reported since the set of partitions changed
	asking   bool
	request  request // valid while asking

	took     jobwire.AnswerTimes // of requests for messages, if measured
	measured bool
	distant  bool
}

// head describes a lane's next message, according to the response to the last request for that lane.
type head struct {
	last    bool // probably on its last attempt, or near it
	suspect bool // also a suspect
}

// request is a CREDIT of the pool.
type request struct {
	n     int
	flags uint32
	lane  protocol.Lane // protocol.Lanes = any
	asked int64         // when it was sent
	sent  int64         // the same, or -1 if its answer does not measure a round trip
	first bool          // the response clears poolPart.unknown

	outside bool // it does not count in the window; see distant.go
}

func (r *request) immediate() bool { return r.n > 0 && r.flags&protocol.CreditPrefetch == 0 }

// position is a place in the order in which a partition leased messages to the consumer.
type position struct{ lease, offset uint64 }

// requireStatuses suspends requests for messages until every partition has reported its status. The caller holds mu.
func (c *consumer) requireStatuses() {
	c.pool.unknown = 0
	for _, p := range c.parts {
		if p.subscribed { // otherwise its leader is missing or slow
			c.pool.unknown++
			p.unknown, p.request.first = true, false
		}
	}
}

// plan appends the requests that are due. The caller holds mu. The pool shares the consumer's window among its
// partitions, and each request is a CREDIT frame for one partition. Messages are requested only once every partition
// has reported what is ready in it.
func (c *consumer) plan(list []credit) []credit {
	o := &c.pool
	if c.sendConn == nil || c.stopping || c.goAway {
		return list
	}
	for _, p := range o.probes { // a request for no messages only refreshes the partition's counts of ready messages
		if !p.asking {
			list = c.ask(list, p, request{lane: protocol.Lanes})
		}
	}
	o.probes = o.probes[:0]
	if o.unknown > 0 {
		list = c.askUnknown(list)
	}
	// Once every partition has reported, request messages until the window is full or no partition can be asked.
	for o.unknown == 0 && !o.blocked {
		p, r := c.choose()
		if r.n <= 0 {
			break
		}
		list = c.ask(list, p, r)
		c.urgent = true // settles go first, so that the broker sees them before it leases
	}
	// These partitions have notified only this consumer of ready messages. Unless it has asked for them, it passes the
	// turn, so that another consumer is notified.
	for _, p := range o.turns {
		if !p.asking {
			list = append(list, credit{conn: p.conn, sub: p.sub, flags: protocol.CreditCancel})
		}
	}
	o.turns = o.turns[:0]
	return list
}

// askUnknown requests the statuses that requireStatuses waits for. The caller holds mu. A status tells which messages
// are ready in a partition. A request that waits in the broker for messages would delay that status, so it is
// cancelled.
func (c *consumer) askUnknown(list []credit) []credit {
	for _, p := range c.parts {
		switch {
		case p.unknown && !p.asking:
			list = c.ask(list, p, request{lane: protocol.Lanes, first: true})
		case p.asking && p.request.flags&protocol.CreditWait != 0: // from when it was the only partition
			p.request.flags &^= protocol.CreditWait
			p.request.sent = -1 // it has waited, so its answer does not measure a round trip
			list = append(list, credit{conn: p.conn, sub: p.sub, flags: protocol.CreditCancel})
		}
	}
	return list
}

// room returns how many messages may be requested under a window of that size. The caller holds mu.
func (c *consumer) room(size int) int {
	return min(size-c.busy-c.ready.Len(), c.window.unconfirmed()-len(c.held)-c.pool.outside) - c.pool.requested
}

// choose returns the next request and its partition. n is not positive if nothing can be requested. The caller holds
// mu.
func (c *consumer) choose() (*queuePart, request) {
	o, w := &c.pool, &c.window
	if c.ending.workers > 0 { // more room is about to become free
		return nil, request{}
	}
	// While messages still wait for a worker, let room accumulate for a larger request.
	if room := c.room(w.size); room <= 0 || c.ready.Len() > 0 && room < (w.size-w.workers)/2 {
		return nil, request{}
	}
	// Choose the lane and the partition. protocol.Lanes stands for any lane.
	p, lane, partitionLimit := c.parts[0], protocol.Lanes, math.MaxInt
	onlyLane := true
	if len(c.parts) > 1 {
		o.distantRoom = c.distantRoom()
		lane, onlyLane = c.pickLane()
		p, partitionLimit = c.pickPartition(lane)
	}
	if o.blocked = p == nil || p.asking; o.blocked { // nothing can be requested until a partition reports again
		return nil, request{}
	}
	if c.now()-c.progress > int64(w.waitLimit()+2*w.roundTrip) {
		w.reset() // handlers or messages have become slow
	}
	// Choose the kind of request. The default is a prefetch that fills the window.
	r := request{n: c.room(w.size), lane: lane, flags: protocol.CreditPrefetch}
	wait := c.batchWait() // positive while the loop has an unsettled retry, which could fail a last attempt too
	switch {
	case p.ready == [protocol.Lanes]uint32{}: // nothing is ready, so the request waits in the broker
		r.flags |= protocol.CreditWait // it may wait on a dead connection, so it never gets a last attempt
		if w.adaptive {
			r.n = min(r.n, w.workers)
		}
	case wait > 0 && p.heads[lane].last:
		c.refillAfterBatchWait(wait)
		return nil, request{}
	case wait > 0:
		// Keep the default, because a prefetch stops before a message on its last attempt.
	case p.heads[lane].suspect: // a last attempt after a lost lease may have killed a process, so it is requested alone
		if o.suspect || c.busy+c.ready.Len() > 0 && c.now() < o.suspectAt {
			return nil, request{}
		}
		r.n, r.flags = min(1, c.room(w.workers)), protocol.CreditSuspect
	// A partition with slow answers has an allowance outside the window.
	case p.distant && !p.heads[lane].last && w.distantAhead() > 0:
		r.n, r.outside = c.room(math.MaxInt), true
	// Ask only for idle workers, without prefetch, which allows last attempts.
	case p.heads[lane].last || w.size == w.workers:
		r.n, r.flags = c.room(w.workers), 0
	case o.immediate > 0:
		// A request for idle workers is still unanswered, and this prefetch must not take the workers that it counts
		// on.
		r.n = c.room(w.workers)
	}
	if lane == protocol.Lanes || r.n <= 0 {
		return p, r
	}
	// Limit the request to what the lane has ready, and to the shares of the lane and the partition.
	r.n = min(r.n, int(p.ready[lane]), partitionLimit)
	if !onlyLane && !o.strict { // other lanes have messages too, and must get their shares
		r.n = min(r.n, jobwire.LaneShare(lane, w.size))
	}
	if p.distant {
		r.n = min(r.n, o.distantRoom)
		o.nextDistant[lane] = int(p.number) + 1
	}
	r.flags |= jobwire.OnlyLane(lane)
	// Charge the request, so that the next choice turns to other lanes and partitions.
	p.ready[lane] -= uint32(r.n)
	o.next[lane] = int(p.number) + 1
	o.lanes.Charge(lane, r.n)
	if o.fair {
		o.rounds.Charge(lane, int(p.number), r.n)
	}
	return p, r
}

// pickLane returns the lane whose turn it is. alone reports that no other lane has messages. With strict lanes a lane
// also keeps its turn while a request for it is unanswered, since that answer could be overtaken. The caller holds mu.
func (c *consumer) pickLane() (lane protocol.Lane, alone bool) {
	o := &c.pool
	var present [protocol.Lanes + 1]bool
	for _, p := range c.parts {
		if o.passedOver(p) {
			continue
		}
		for l, n := range p.ready {
			present[l] = present[l] || n > 0
		}
		if o.strict && p.asking {
			present[p.request.lane] = true
		}
	}
	return o.lanes.Pick([protocol.Lanes]bool(present[:]), o.strict)
}

// pickPartition returns the next partition of a lane, nil if there is none, and for how many
// messages at most. The caller holds mu.
func (c *consumer) pickPartition(lane protocol.Lane) (*queuePart, int) {
	o := &c.pool
	if lane == protocol.Lanes {
		return nil, 0
	}
	if o.fair {
		return c.pickFairly(lane)
	}
	for i := range c.parts {
		switch p := c.parts[(o.next[lane]+i)%len(c.parts)]; {
		case p.ready[lane] == 0 || p.asking || o.passedOver(p):
		case p.distant: // partitions with slow answers take turns among themselves
			return c.pickDistant(lane), math.MaxInt
		default:
			return p, math.MaxInt
		}
	}
	return nil, 0
}

// ask records r as the request of p, and appends its CREDIT to list. The caller holds mu.
func (c *consumer) ask(list []credit, p *queuePart, r request) []credit {
	if len(c.parts) > 1 { // the partition must report higher priorities, which change the choice among partitions
		r.flags |= protocol.CreditWatch
	}
	r.asked = c.now()
	r.sent = r.asked
	p.asking, p.request, p.credit = true, r, int64(r.n)
	if r.outside { // for a partition with slow answers; it does not count in the window
		c.pool.outside += r.n
	} else {
		c.pool.requested += r.n
	}
	// Only one last attempt after a lost lease is requested at a time.
	c.pool.suspect = c.pool.suspect || r.flags&protocol.CreditSuspect != 0
	if r.immediate() { // an idle worker is reserved for each message
		c.pool.immediate++
	}
	return append(list, credit{conn: p.conn, sub: p.sub, n: uint32(r.n), flags: r.flags})
}

// handleStatus processes a protocol.PoolStatus. The runs before it have been published. The status tells what is ready
// in a partition, from which the pool chooses its next requests, and may also end the partition's request.
//
// Errors: BadFrame.
func (c *consumer) handleStatus(pc *wire.Piece) error {
	var m protocol.PoolStatus
	if err := m.Decode(pc.Table); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	o, p, answer := &c.pool, c.partOf(pc.Sub), m.Flags&protocol.PoolAnswer != 0
	// A status is a protocol error without a pool, for an unknown subscription, as the answer to no request, or in the
	// middle of a run.
	if !o.on || p == nil || answer && !p.asking || c.granted[pc.Via].inProgress {
		return &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("unexpected pool status for subscription %d", pc.Sub)}
	}
	p.ready, p.statusAt = m.Ready, c.now()
	o.fair = m.Flags&protocol.PoolFair != 0
	if o.fair { // in a fair queue, partitions take turns in proportion to their keys
		p.ready = o.rounds.Report(int(p.number), &m)
	}
	o.strict, o.blocked = m.Flags&protocol.PoolStrict != 0, false // new counts may allow a request again
	// No other consumer was notified, so plan must ask or pass the turn.
	if m.Flags&protocol.PoolTurn != 0 && !slices.Contains(o.turns, p) {
		o.turns = append(o.turns, p)
	}
	if answer {
		c.endRequest(p, m.Flags&protocol.PoolLastAttempt != 0, m.Flags&protocol.PoolSuspect != 0)
	}
	return nil
}

// endRequest accounts for the answer to p's request. The caller holds mu. last says that the request met a message on
// or near its last attempt, and suspect that this message has lost a lease before, perhaps by killing its process.
func (c *consumer) endRequest(p *queuePart, last, suspect bool) {
	o, r := &c.pool, &p.request
	leased := r.n - int(p.credit)
	// Remove the request from the pool's counts.
	p.asking, p.credit = false, 0
	if r.outside {
		o.outside -= r.n
	} else {
		o.requested -= r.n
	}
	if r.immediate() {
		o.immediate--
	}
	if r.flags&protocol.CreditSuspect != 0 {
		o.suspect = false
	}
	if r.flags&protocol.CreditSuspect != 0 && suspect {
		o.suspectAt = p.statusAt + int64(jobwire.SuspectGap) // such messages start one at a time, with a gap
		time.AfterFunc(jobwire.SuspectGap, c.refill)
	}
	if r.first { // the partition has now reported its status; see requireStatuses
		p.unknown = false
		o.unknown--
	}
	// A request that waited for messages does not measure a round trip.
	if r.flags&protocol.CreditWait == 0 && r.sent >= 0 {
		c.noteRoundTrip(p, time.Duration(p.statusAt-r.sent))
	}
	if last || leased > 0 {
		p.heads[r.lane] = head{last, suspect} // decides how the next request for the lane is made
		c.window.adapt()
		return
	}
	if r.n == 0 { // it only asked for a status, so getting no message says nothing
		return
	}
	// The request got nothing, so the partition's count of ready messages was stale. Older counts probably are too, and
	// are refreshed together instead of one per round trip.
	for _, other := range c.parts {
		if other != p && !other.asking && other.statusAt <= r.sent && other.ready != [protocol.Lanes]uint32{} {
			o.probes = append(o.probes, other)
		}
	}
}

// watchWaiting starts the timer that releases messages that wait too long for a worker. The caller holds mu. Only an
// adaptive window with a pool gives messages back, and only if more are waiting than idle workers will take.
func (c *consumer) watchWaiting(d time.Duration) {
	if c.timerSet || !c.pool.on || !c.window.adaptive || c.ready.Len() <= c.window.workers-c.busy {
		return
	}
	c.timerSet = true
	if c.timer == nil {
		c.timer = time.AfterFunc(d, c.returnWaiting)
	} else {
		c.timer.Reset(d)
	}
}

// returnWaiting releases all unseen deliveries if the oldest has waited for the window's waitLimit. These were
// prefetched for handlers that have since become slow, and other consumers may be idle. An unseen delivery is one that
// the application has not received yet.
func (c *consumer) returnWaiting() {
	c.mu.Lock()
	c.timerSet = false
	if c.ready.Len() > 0 && !c.closed && !c.stopping {
		if left := c.window.waitLimit() - time.Duration(c.now()-c.ready.All()[0].at); left > 0 {
			c.watchWaiting(left) // the delivery for which the timer was set has been taken
		} else {
			c.window.reset()   // stop prefetching, or the released messages would be requested again
			c.window.burst = 0 // also from distant partitions, which have their own allowance
			c.releaseUnseen()
			c.urgent = true // send the releases without waiting for the answers to earlier settles
		}
	}
	c.mu.Unlock()
	c.send()
	c.refill()
}

// releaseUnseen releases the deliveries that wait for a worker. The caller holds mu, and calls send afterwards.
func (c *consumer) releaseUnseen() {
	for range c.ready.Len() {
		switch a := c.ready.Pop(); {
		case a.d == nil: // an error for the application, which stays queued
			c.ready.Push(a)
		case a.d.state == unseen:
			c.releaseDelivery(a.d)
		}
	}
}
