package queue

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// errStopped is returned by take once the consumer is stopping.
var errStopped = errors.New("client: consumer was stopped")

const (
	tickMin          = 10 * time.Millisecond
	tickMax          = 5 * time.Second
	maxFaults        = 100 // errors that may be queued for the application
	minShutdownWait  = time.Second
	leaderChangeWait = 5 * time.Second // the longest wait for responses to SETTLE before switching to new leaders
)

// consumer is one running Deliveries or Work. Its goroutine, run, maintains the connection, splits incoming frames into
// deliveries, and extends leases. A goroutine that settles a delivery sends the request itself, and the connection's
// reader passes it the response.
//
//	inbox → run → ready → take → loop or worker → settle → pending → request → broker
//	                                                         ↑                   │
//	                                                         └─ retriable error ─┘
type consumer struct {
	// immutable
	peer  *wire.Peer
	cfg   *Config
	id    uint64 // the consumer's id, the same on all its connections
	limit int    // limit on leased, unsettled messages if the broker has no pools
	life  context.Context
	end   context.CancelFunc
	wake  chan struct{} // capacity 1: wakes run
	done  chan struct{} // closed when run returns

	cancelled func() // called after contexts of handlers were cancelled; nil without handlers

	waiters sync.Pool // see waiter

	// owned by run
	conn           *wire.Conn    // nil = not connected
	connSet        *wire.ConnSet // conn, and the connections to other leaders
	inbox          *wire.Inbox
	pieces         []wire.Piece
	granted        []grantRun   // by wire.Piece.Via
	parked         []*wire.Conn // earlier connections, kept open to preserve the leases until the consumer has resubscribed
	lastSub        uint32
	responses      uint32 // counts the runs
	backoff        wire.Backoff
	spareCallbacks []callback // the previous callbacks slice, for reuse
	growth         wire.Growth
	topic          wire.Identity
	recreated      bool // the topic was created after the consumer began
	everSubscribed bool // the consumer has subscribed at least once
	partial        bool // the last attempt met a partition without a leader, so the next does not wait for such partitions
	omitSettings   bool // the next subscribe sends no settings, because the subscription's have been changed

	// guarded by mu
	mu                 sync.Mutex
	changed            sync.Cond  // signaled when ready grows, a lease is confirmed, the consumer stops, or the last request on a dead connection ends
	sendConn           *wire.Conn // conn while settles and credit can be sent, otherwise nil
	parts              []*queuePart
	pool               pool
	window             window
	batch              loopBatch
	throttle           throttle
	ending             endingSets
	confirming         bool        // workers may be waiting for an extension; see confirmNext
	busy               int         // workers that have a message
	timer              *time.Timer // runs returnWaiting
	timerSet           bool        // timer is running
	urgent             bool        // send pending settles without waiting for earlier responses
	unsent             int         // number of pending settles
	turn               int         // round-robin position in parts, for settles
	ready              wire.Fifo[arrival]
	faults             int         // number of errors in ready
	held               []*Delivery // deliveries that are not freed
	leases             []*lease    // leases of the deliveries in held
	settleRequests     int         // unanswered SETTLE requests
	settleRequestBytes int         // size of those requests
	spare              []*settleRequest
	openSettles        int         // settles without an outcome
	appSettles         int         // how many of those the application requested
	callbacks          []callback  // queued for run to call
	unfinished         []*Delivery // deliveries of Work whose settles were unanswered at close
	progress           int64       // when a delivery was last handed to the application
	stopped            int64       // when stopping began
	stopping           bool        // no more deliveries are handed to the application
	unsubscribed       bool        // stop has sent UNSUBSCRIBE; unseen deliveries are now released
	shuttingDown       bool        // the application will not settle any more
	goAway             bool        // the broker sent GOAWAY on this connection
	moving             bool        // after a GOAWAY, the connection ends once the settles are answered
	leaderErr          error       // set when a partition's leader changed; the connection ends once the settles are answered
	leaderTimer        *time.Timer // ends the connection if those responses do not arrive
	closed             bool        // settles are refused
	err                error       // the error that ended the consumer

	// Constant. A direct reference to pickAgain would make credits recursive, and move its callers' scratch to the heap.
	pickAgainFunc func()
}

// queuePart is one partition of a consumer.
type queuePart struct {
	number uint32

	// owned by run
	handle uint32

	// guarded by the consumer's mu
	poolPart
	lastLease      uint64     // id of the last lease received
	started        position   // just after the last message that the application received
	conn           *wire.Conn // the connection that carries sub
	sub            uint32     // subscription id on the current connection; 0 = none
	subscribed     bool       // the broker has accepted sub
	visibility     time.Duration
	window         int64              // messages that may be unsettled, without a pool
	unsettled      int64              // messages leased and not freed
	credit         int64              // messages that the broker may still lease
	deleted        bool               // the topic was deleted, so nothing is sent for this partition
	settleOnly     bool               // sub exists only to settle earlier deliveries
	unsubscribe    *wire.Call         // the UNSUBSCRIBE of sub; nil = not sent
	pending        wire.Fifo[*settle] // settles not yet sent
	settleRequests int                // unanswered SETTLE requests

	settlesPaused bool // see pauseSettles
}

// arrival is an entry of the ready queue: a delivery or an error.
type arrival struct {
	d   *Delivery
	err error
	at  int64 // when it was received
}

// worker is the state of one caller of take.
type worker struct {
	busy  bool
	since int64
	bytes int // size of its message
}

// callback is a notification that run delivers to the application with no lock held.
type callback struct {
	d      *Delivery
	err    error
	then   func(error)             // nil = log err and call Config.Lost
	cancel context.CancelCauseFunc // if not nil, cancels the handler's context first
}

// start starts a consumer. shutdown stops it and waits for its goroutine.
func start(peer *wire.Peer, cfg *Config, w window, cancelled func()) *consumer {
	c := &consumer{
		peer: peer, cfg: cfg, id: rand.Uint64() | 1, limit: max(w.size, w.limit), window: w,
		wake: make(chan struct{}, 1), done: make(chan struct{}), backoff: peer.NewBackoff(), cancelled: cancelled,
	}
	c.changed.L = &c.mu
	c.pickAgainFunc = c.pickAgain
	c.batch.end = c.endBatchWait
	c.progress = c.now()
	c.life, c.end = context.WithCancel(peer.Life)
	go c.run()
	return c
}

func (c *consumer) now() int64 { return c.peer.Now() }

// take records the end of w's job and waits for its next delivery. The consumer continues after a *wire.CorruptError.
// It also requests more messages from the broker, because taking one makes room in the window.
//
// Errors: errStopped; *wire.CorruptError; the error that ended the consumer.
func (c *consumer) take(w *worker) (*Delivery, error) {
	var scratch [4]credit
	now := c.now()
	c.mu.Lock()
	if w.busy {
		w.busy = false
		c.busy--
		c.window.recordJob(time.Duration(now-w.since), w.bytes)
		if c.ending.lastReturns() {
			c.mu.Unlock()
			c.send()
			c.mu.Lock()
		}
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
		// Take the next ready delivery, unless there is none or its lease must be confirmed first. handOver sets w.busy
		// if the worker got something.
		var a arrival
		mustSend, mustWait := false, c.ready.Len() == 0
		if !mustWait {
			mustSend, mustWait = c.confirmNext(now)
		}
		if !mustWait {
			a = c.ready.Pop()
			mustSend = c.handOver(&a, w, now) || mustSend
		}
		credits, conn := c.credits(scratch[:0]), c.sendConn
		// Nothing to return and nothing to send, so mu need not be released.
		if !w.busy && !mustSend && len(credits) == 0 {
			if mustWait {
				c.changed.Wait()
			}
			continue
		}
		c.mu.Unlock()
		if mustSend {
			c.send()
		}
		c.post(conn, credits)
		if w.busy {
			return a.d, a.err
		}
		c.mu.Lock()
	}
}

// handOver gives the arrival a to the worker w, and marks w as busy. It skips a delivery whose lease has been lost. If
// the lease may have ended already, it releases the delivery instead, which costs no attempt while the lease lasts. The
// caller holds mu, and then calls send.
func (c *consumer) handOver(a *arrival, w *worker, now int64) (released bool) {
	switch d := a.d; {
	case d == nil: // a is an error about unreadable messages
		c.faults--
	case d.state != unseen: // it was released or lost while it waited
		return false
	case d.lease.assured <= now:
		c.releaseDelivery(d)
		return true
	default:
		d.state = seen
		d.handed, c.progress = now, now
		d.lease.part.started = position{d.lease.id, d.base + uint64(d.n)}
		w.bytes = len(d.Key) + len(d.Headers) + len(d.Value)
		if d.Attempt > 1 {
			c.noteRetry(d)
		}
	}
	w.busy, w.since = true, now
	c.busy++
	return false
}

// stop stops handing out deliveries and releases the unseen ones. It sends UNSUBSCRIBE first, because otherwise the
// broker could lease them to this consumer again. It is idempotent, and any goroutine may call it.
func (c *consumer) stop() {
	c.mu.Lock()
	if c.stopping {
		c.mu.Unlock()
		return
	}
	c.stopping, c.stopped = true, c.now()
	var list []unsubscribeRequest
	if c.sendConn != nil { // otherwise activate sends it
		list = c.takeUnsubscribes()
	}
	c.changed.Broadcast()
	c.mu.Unlock()
	sendUnsubscribes(list)
	c.mu.Lock()
	c.unsubscribed = true // from now on, acceptRun releases whatever still arrives
	for c.ready.Len() > 0 {
		if a := c.ready.Pop(); a.d != nil && a.d.state == unseen {
			c.releaseDelivery(a.d)
		}
	}
	c.mu.Unlock()
	c.send()
	concurrent.Wake(c.wake)
}

// shutdown ends the consumer once its settles are answered or the drain time has passed, and waits for run to return.
func (c *consumer) shutdown() {
	c.stop()
	c.mu.Lock()
	c.shuttingDown = true
	c.snoozeAbandoned(c.now())
	left := max(time.Duration(c.stopped-c.now())+c.cfg.Drain, minShutdownWait)
	idle := c.appSettles == 0 && c.sendConn == nil
	c.mu.Unlock()
	c.send()
	if idle {
		c.end() // interrupt a dial or a backoff
	}
	defer time.AfterFunc(left, c.end).Stop()
	concurrent.Wake(c.wake)
	<-c.done
	c.end()
}

// run is the consumer's goroutine. Each iteration runs the queued callbacks, connects if necessary, processes what has
// arrived, and waits if nothing has. On shutdown it makes one more iteration after UNSUBSCRIBE is answered, so that
// deliveries that were still on their way are released.
func (c *consumer) run() {
	defer close(c.done)
	tick := time.NewTicker(tickMax)
	defer tick.Stop()
	unsubscribed := false
	for c.life.Err() == nil {
		c.runCallbacks()
		finished := c.finished()
		if finished && (unsubscribed || c.conn == nil) {
			break
		}
		if finished {
			unsubscribed = true
			c.awaitUnsubscribed() // receive then handles the deliveries that arrived before the responses
		}
		if c.conn == nil && !unsubscribed {
			if err := c.prepare(); err != nil {
				c.fail(err)
				break
			}
			tick.Reset(c.tickInterval())
			continue
		}
		if c.conn == nil {
			break
		}
		// A stopping broker has sent GOAWAY. This is checked before receive, because everything that the broker
		// delivered is then already in the inbox.
		brokerStopping := c.connSet.Leaving() // if so, everything that the broker delivered is already in the inbox
		received, err := c.receive()
		if err == nil && c.conn != nil && c.connSet.Pending() && !unsubscribed { // some partitions are not subscribed yet
			err = c.subscribeLate()
			// subscribeLate may have dropped the connection, which also calls for another iteration.
			received = received || c.conn == nil
		}
		if err != nil {
			c.fail(err)
			break
		}
		if brokerStopping && c.conn != nil {
			c.handleGoAway()
		}
		// If the consumer was rerouted, has received something or is finishing, look for more work without sleeping.
		if c.conn != nil && c.reroute(brokerStopping) || received || finished {
			continue
		}
		select {
		case <-c.inbox.Wake:
		case <-c.wake:
		case <-tick.C:
			c.maintainLeases()
			c.grow()
		case <-c.life.Done():
		}
	}
	c.disconnect()
	c.unpark(0) // close the earlier connections that were left open to preserve leases
	if c.peer.Life.Err() != nil {
		c.fail(wire.ErrClosed)
	}
	c.close()
	c.runCallbacks()
}

// receive processes the pieces in the inbox, and reports whether anything happened.
//
// Errors: those that end the consumer.
func (c *consumer) receive() (some bool, err error) {
	pieces, err := c.inbox.Take(c.pieces)
	c.pieces = pieces
	if err != nil {
		c.dropAndWait(err)
		return true, nil
	}
	for i := range pieces {
		if c.inbox == nil { // an earlier piece caused a disconnect; drop the rest
			pieces[i].Drop()
			continue
		}
		in, endsSubscription := c.inbox, pieces[i].Err != nil
		err := c.processPiece(&pieces[i])
		in.Done(&pieces[i])
		if err != nil && endsSubscription && !wire.Retriable(err) {
			return true, err
		}
		if endsSubscription && errors.Is(err, protocol.NotLeader) { // reroute reconnects once the settles in flight are answered
			c.mu.Lock()
			c.noteLeaderChange(err)
			c.mu.Unlock()
		} else if err != nil { // a protocol violation or a retriable error: try a new connection
			c.dropAndWait(err)
		}
	}
	if len(pieces) > 0 {
		c.backoff.Reset()
		c.refill()
	}
	return len(pieces) > 0, nil
}

// handleGoAway releases the unseen deliveries after a GOAWAY, because the broker may be down for longer than the leases
// last. The application may still settle its deliveries; then the connection ends. If other nodes can take the settles,
// it ends at once, because no job starts meanwhile.
func (c *consumer) handleGoAway() {
	c.mu.Lock()
	first := !c.goAway
	c.goAway = true
	c.releaseUnseen()
	done := len(c.held) == 0 && c.openSettles == 0
	c.mu.Unlock()
	c.send()
	if done {
		c.connSet.Keep(false)
	} else if conn := c.conn; first {
		c.connSet.AskToMove(func() { c.move(conn) })
	}
}

// finished reports whether shutdown has nothing left to wait for. A disconnected consumer reconnects only for settles
// that the application requested.
func (c *consumer) finished() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.shuttingDown && c.unsubscribed && (c.openSettles == 0 || c.sendConn == nil && c.appSettles == 0)
}

// fail records the error that ends the consumer. The first error wins.
func (c *consumer) fail(err error) {
	c.mu.Lock()
	if c.err == nil {
		c.err = err
	}
	c.mu.Unlock()
}

// close refuses all further settles and fails the pending ones.
func (c *consumer) close() {
	c.mu.Lock()
	for c.settleRequests > 0 { // the connection is closed, so each request is about to fail
		c.changed.Wait()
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
			// Nobody waits for this settlement of the application, so Work must report it as unfinished.
			if s.d != nil && s.extends == nil && s.byApp && s.wait == nil && s.then == nil {
				c.unfinished = append(c.unfinished, s.d)
			}
			outs = c.complete(outs, s, s.failure(reason))
		}
	}
	for _, d := range c.held {
		// After a failure, cancel the running handlers. The empty then keeps runCallbacks from reporting a lost lease.
		if d.state == seen && d.cancel != nil && c.err != nil {
			c.callbacks = append(c.callbacks, callback{d: d, err: reason, cancel: d.cancel, then: func(error) {}})
		}
	}
	c.changed.Broadcast()
	c.mu.Unlock()
	c.resolve(outs)
}

// runCallbacks runs the queued callbacks and hooks. They are application code, so they run with no lock held.
func (c *consumer) runCallbacks() {
	c.mu.Lock()
	c.spareCallbacks, c.callbacks = c.callbacks, c.spareCallbacks[:0]
	c.mu.Unlock()
	cancelled := false
	for i := range c.spareCallbacks {
		t := &c.spareCallbacks[i]
		if t.cancel != nil {
			t.cancel(t.err)
			cancelled = true
		}
		switch {
		case t.then != nil:
			t.then(t.err)
		case t.err != nil:
			c.peer.Log.Warn("delivery was not settled", "message", t.d.String(), "attempt", t.d.Attempt, "err", t.err)
			// If the first SETTLE had an unknown outcome, it may be what ended the lease. The Lost hook is not called
			// then.
			mayBeSettled := errors.Is(t.err, protocol.UnknownOutcome) && errors.Is(t.err, protocol.LeaseLost)
			if h := c.cfg.Lost; h != nil && !mayBeSettled {
				h(t.d, t.err)
			}
		}
		*t = callback{}
	}
	if cancelled {
		c.cancelled() // lets Work start the grace periods of the cancelled handlers
	}
}

// tickInterval returns how often leases are checked: often enough to extend one soon after half of its visibility
// timeout.
func (c *consumer) tickInterval() time.Duration {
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
