package queue

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// errStopped is what take returns when nothing more is to be handed out.
var errStopped = errors.New("client: consumer was stopped")

const (
	tickMin      = 10 * time.Millisecond
	tickMax      = 5 * time.Second
	maxFaults    = 100 // errors that wait for the loop
	leaveMin     = time.Second
	movePatience = 5 * time.Second // for the answers to settles, before a consumer goes to other leaders
)

// consumer is one running Deliveries or Work. Its goroutine, run, keeps the connection up, cuts
// what comes into deliveries and extends leases; whoever settles sends the request himself, and
// the connection that reads the answer tells him.
//
//	inbox → run → ready → take → loop or worker → settle → pending → request → broker
//	                                                  ↑ refused for now ↓        ↓
//	                                                  pending ← lost ← answered ←┘
type consumer struct {
	// immutable
	peer   *wire.Peer
	cfg    *Config
	number uint64 // of the consumer, over all its connections
	limit  int    // messages leased and unsettled, where the broker has no pools
	life   context.Context
	end    context.CancelFunc
	wake   chan struct{} // capacity 1: run has something to look at
	over   chan struct{} // closed when run returned

	waiters sync.Pool // see waiter

	// owned by run
	conn      *wire.Conn // nil = not connected
	fan       *wire.Fan  // conn, and the connections to other leaders
	inbox     *wire.Inbox
	pieces    []wire.Piece
	granted   []grantRun   // by wire.Piece.Via
	parked    []*wire.Conn // earlier connections that keep the leases until the consumer has subscribed again
	lastSub   uint32
	pause     wire.Backoff
	told      []telling
	growth    wire.Growth
	topic     wire.Identity
	recreated bool // the topic was created after the consumer began
	begun     bool // it was subscribed once
	partial   bool // the last attempt met a partition without a leader, so the next does not wait for such partitions
	asItIs    bool // the next subscribe names no settings, as those of the subscription are others by now

	// guarded by mu
	mu         sync.Mutex
	some       sync.Cond  // there is something to take, or the reason why not
	line       *wire.Conn // conn, while settles and credit can be sent; else nil
	parts      []*queuePart
	pool       pool
	window     window
	busy       int         // workers that have a message
	timer      *time.Timer // of returnWaiting
	timing     bool        // it is running
	urgent     bool        // pending settles do not wait for the answers to earlier ones
	unsent     int         // pending settles
	turn       int         // the part that settles next
	ready      wire.Fifo[arrival]
	faults     int         // errors in ready
	held       []*Delivery // not freed
	leases     []*lease    // of those
	flights    int         // unanswered SETTLE requests
	flying     int         // bytes of those
	spare      []*settleRequest
	open       int // settles that are not through
	asked      int // of those, the ones that somebody asked for
	tells      []telling
	unfinished []*Delivery // settles of Work that had no answer at the end
	progress   int64       // when something was handed over last
	stopped    int64       // when stopping began
	stopping   bool        // nothing is handed out any more
	left       bool        // and UNSUBSCRIBE was said: what nobody saw is given back
	leaving    bool        // nobody will settle any more
	away       bool        // the broker said GOAWAY on this connection
	deposed    error       // a partition's leader changed on this connection, which ends when the settles are answered
	impatient  *time.Timer // ends the connection if those answers do not come
	closed     bool        // settles are refused
	err        error       // why it is over
}

// queuePart is one partition of a consumer.
type queuePart struct {
	number uint32

	// owned by run
	handle uint32

	// guarded by the consumer's mu
	poolPart
	lastLease  uint64     // of the last grant that came
	started    position   // after the last message that was handed over
	conn       *wire.Conn // of sub
	sub        uint32     // subscription on the present connection; 0 = none
	visibility time.Duration
	window     int64              // messages that may be unsettled, without a pool
	unsettled  int64              // messages leased and not freed
	credit     int64              // messages that the broker may still lease
	deleted    bool               // with its topic: nothing is sent for it
	idle       bool               // sub is there for settling alone
	leave      *wire.Call         // the UNSUBSCRIBE of sub; nil = not said
	pending    wire.Fifo[*settle] // not sent
	flights    int                // unanswered SETTLE requests
}

// arrival is what the loop takes: a delivery or an error.
type arrival struct {
	d   *Delivery
	err error
	at  int64 // when it came
}

// worker is the state of one caller of take.
type worker struct {
	busy  bool
	since int64
	bytes int // of its message
}

// telling is what run has to tell somebody with no lock held.
type telling struct {
	d      *Delivery
	err    error
	then   func(error)             // nil = the hook
	cancel context.CancelCauseFunc // of the handler, before
}

// start begins a consumer. leave ends and joins it.
func start(peer *wire.Peer, cfg *Config, w window) *consumer {
	c := &consumer{
		peer: peer, cfg: cfg, number: rand.Uint64() | 1, limit: max(w.size, w.limit), window: w,
		wake: make(chan struct{}, 1), over: make(chan struct{}), pause: peer.NewBackoff(),
	}
	c.some.L = &c.mu
	c.progress = c.now()
	c.life, c.end = context.WithCancel(peer.Life)
	go c.run()
	return c
}

func (c *consumer) now() int64 { return c.peer.Now() }

// take ends the job of w and waits for its next delivery. A *wire.CorruptError is no end.
//
// Errors: errStopped; *wire.CorruptError; why the consumer is over.
func (c *consumer) take(w *worker) (*Delivery, error) {
	var scratch [4]credit
	now := c.now()
	c.mu.Lock()
	if w.busy {
		w.busy = false
		c.busy--
		c.window.finished(time.Duration(now-w.since), w.bytes)
	}
	for ; ; now = c.now() {
		switch {
		case c.err != nil:
			defer c.mu.Unlock()
			return nil, c.err
		case c.stopping:
			defer c.mu.Unlock()
			return nil, errStopped
		}
		var a arrival
		if c.ready.Len() > 0 {
			a = c.ready.Pop()
			c.handOver(&a, w, now)
		}
		credits, line := c.credits(scratch[:0]), c.line
		if !w.busy && len(credits) == 0 {
			if c.ready.Len() == 0 {
				c.some.Wait()
			}
			continue
		}
		c.mu.Unlock()
		c.post(line, credits)
		if w.busy {
			return a.d, a.err
		}
		c.mu.Lock()
	}
}

// handOver gives a to w, unless its lease was lost meanwhile. With mu.
func (c *consumer) handOver(a *arrival, w *worker, now int64) {
	switch d := a.d; {
	case d == nil:
		c.faults--
	case d.state != unseen:
		return
	default:
		d.state = seen
		d.handed, c.progress = now, now
		d.lease.part.started = position{d.lease.id, d.base + uint64(d.n)}
		w.bytes = len(d.Key) + len(d.Headers) + len(d.Value)
	}
	w.busy, w.since = true, now
	c.busy++
}

// stop ends the handing out: what nobody saw is released, but before that UNSUBSCRIBE is said, for
// else it could come back here. Any goroutine may call it, again too.
func (c *consumer) stop() {
	c.mu.Lock()
	if c.stopping {
		c.mu.Unlock()
		return
	}
	c.stopping, c.stopped = true, c.now()
	var list []departure
	if c.line != nil { // else begin says it
		list = c.departures()
	}
	c.some.Broadcast()
	c.mu.Unlock()
	depart(list)
	c.mu.Lock()
	c.left = true
	for c.ready.Len() > 0 {
		if a := c.ready.Pop(); a.d != nil && a.d.state == unseen {
			c.giveBack(a.d)
		}
	}
	c.mu.Unlock()
	c.send()
	wire.Signal(c.wake)
}

// leave ends the consumer when its settles are answered or its drain time is over, and joins run.
func (c *consumer) leave() {
	c.stop()
	c.mu.Lock()
	c.leaving = true
	left := max(time.Duration(c.stopped-c.now())+c.cfg.Drain, leaveMin)
	idle := c.asked == 0 && c.line == nil
	c.mu.Unlock()
	if idle {
		c.end() // a dial or a pause may be under way
	}
	defer time.AfterFunc(left, c.end).Stop()
	wire.Signal(c.wake)
	<-c.over
	c.end()
}

// run is the consumer's goroutine.
func (c *consumer) run() {
	defer close(c.over)
	tick := time.NewTicker(tickMax)
	defer tick.Stop()
	unsubscribed := false
	for c.life.Err() == nil {
		c.tell()
		last := c.finished()
		if last && (unsubscribed || c.conn == nil) {
			break
		}
		if last {
			unsubscribed = true
			c.departed() // and then look at what had come before
		}
		if c.conn == nil && !unsubscribed {
			if err := c.prepare(); err != nil {
				c.fail(err)
				break
			}
			tick.Reset(c.tick())
			continue
		}
		if c.conn == nil {
			break
		}
		away := c.fan.Leaving() // then all that it delivered is in the inbox
		some, err := c.receive()
		if err != nil {
			c.fail(err)
			break
		}
		if away && c.conn != nil {
			c.retreat()
		}
		if c.conn != nil && c.reroute(away) || some || last {
			continue
		}
		select {
		case <-c.inbox.Wake:
		case <-c.wake:
		case <-tick.C:
			c.upkeep()
			c.grow()
		case <-c.life.Done():
		}
	}
	c.disconnect()
	c.unpark(0)
	if c.peer.Life.Err() != nil {
		c.fail(wire.ErrClosed)
	}
	c.close()
	c.tell()
}

// receive handles what the inbox has.
//
// Errors: those that end the consumer.
func (c *consumer) receive() (some bool, err error) {
	pieces, err := c.inbox.Take(c.pieces)
	c.pieces = pieces
	if err != nil {
		c.lost(err)
		return true, nil
	}
	for i := range pieces {
		if c.inbox == nil { // disconnected meanwhile; the rest was never looked at
			pieces[i].Drop()
			continue
		}
		in, ended := c.inbox, pieces[i].Err != nil
		err := c.digest(&pieces[i])
		in.Done(&pieces[i])
		if err != nil && ended && !wire.Retriable(err) {
			return true, err
		}
		if ended && errors.Is(err, protocol.NotLeader) {
			c.mu.Lock()
			c.depose(err)
			c.mu.Unlock()
		} else if err != nil { // what a broker cannot say: with the next connection it may be well
			c.lost(err)
		}
	}
	if len(pieces) > 0 {
		c.pause.Reset()
		c.refill()
	}
	return len(pieces) > 0, nil
}

// retreat gives back what nobody saw, behind a GOAWAY: the broker may be gone for longer than the leases last.
// What is in hand may still be settled; then the connection ends.
func (c *consumer) retreat() {
	c.mu.Lock()
	c.away = true
	c.giveBackUnseen()
	done := len(c.held) == 0 && c.open == 0
	c.mu.Unlock()
	c.send()
	if done {
		c.fan.Keep(false)
	}
}

// finished tells that nothing is left to wait for. Without a connection only what somebody asked
// for is worth one.
func (c *consumer) finished() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.leaving && c.left && (c.open == 0 || c.line == nil && c.asked == 0)
}

// fail says why the consumer is over. The first reason counts.
func (c *consumer) fail(err error) {
	c.mu.Lock()
	if c.err == nil {
		c.err = err
	}
	c.mu.Unlock()
}

// close refuses all further settles and resolves those that are left.
func (c *consumer) close() {
	c.mu.Lock()
	for c.flights > 0 { // the connection is dead, so each of them is being told
		c.some.Wait()
	}
	reason := c.err
	if reason == nil {
		reason = wire.ErrClosed
	}
	c.closed = true
	if c.timer != nil {
		c.timer.Stop()
	}
	var outs []settleOutcome
	for _, p := range c.parts {
		for p.pending.Len() > 0 {
			s := c.popPending(p)
			if s.d != nil && s.extends == nil && s.asked && s.wait == nil && s.then == nil {
				c.unfinished = append(c.unfinished, s.d)
			}
			outs = c.through(outs, s, s.failure(reason))
		}
	}
	for _, d := range c.held {
		if d.state == seen && d.cancel != nil && c.err != nil {
			c.tells = append(c.tells, telling{d: d, err: reason, cancel: d.cancel, then: func(error) {}})
		}
	}
	c.some.Broadcast()
	c.mu.Unlock()
	c.resolve(outs)
}

// tell calls callbacks and hooks.
func (c *consumer) tell() {
	c.mu.Lock()
	c.told, c.tells = c.tells, c.told[:0]
	c.mu.Unlock()
	for i := range c.told {
		t := &c.told[i]
		if t.cancel != nil {
			t.cancel(t.err)
		}
		switch {
		case t.then != nil:
			t.then(t.err)
		case t.err != nil:
			c.peer.Log.Warn("delivery was not settled", "message", t.d.String(), "attempt", t.d.Attempt, "err", t.err)
			doubt := errors.Is(t.err, protocol.UnknownOutcome) && errors.Is(t.err, protocol.LeaseLost) // the lease may be over because the first SETTLE ended it
			if h := c.cfg.Lost; h != nil && !doubt {
				h(t.d, t.err)
			}
		}
		*t = telling{}
	}
}

// tick is how often leases are looked at: often enough that one is extended soon after half of
// its visibility.
func (c *consumer) tick() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := tickMax
	for _, p := range c.parts {
		if p.visibility > 0 {
			d = min(d, p.visibility/8)
		}
	}
	return max(d, tickMin)
}
