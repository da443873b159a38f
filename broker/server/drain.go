package server

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// A server drains in this order:
//
//	Shutdown ──▶ refuses new connections and runs, stops leases and deliveries
//	watchdog ──▶ sends GOAWAY to each client
//	client   ──▶ releases prefetched messages, settles and commits those in progress, disconnects
//	watchdog ──▶ closes idle connections, unless their HELLO promised that they disconnect
//	ctx      ──▶ aborts the remaining connections

const (
	// drainIdleChecks is the number of consecutive checks that must find a connection idle before the drain closes it.
	// One is not enough, because input that has just arrived may not have woken the reader yet.
	drainIdleChecks = 5
	// goAwayGrace is how long an idle client with closesAfterGoAway has to disconnect. Requests that it sent before it
	// saw the GOAWAY are answered in this time. A client that may hold messages has until the drain's deadline.
	goAwayGrace = time.Second
)

// Shutdown stops the server gracefully. It refuses new connections and runs, and sends GOAWAY to all clients. What
// was read is appended and made durable as requested, and pending acknowledgements and deliveries are sent. Clients
// can settle messages and commit offsets until they disconnect. Other idle connections are closed, and the rest when
// ctx ends.
//
// Errors: that of ctx, if connections were closed forcibly.
func (s *Server) Shutdown(ctx context.Context) error {
	s.drainStart.Store(s.tick.Load())
	if deadline, ok := ctx.Deadline(); ok {
		s.drainDeadline.Store(int64(deadline.Sub(s.start)))
	}
	s.draining.Store(true)
	for _, c := range s.stopAccepting() {
		c.out.mu.Lock()
		c.out.stopDeliveries()
		c.out.mu.Unlock()
	}
	concurrent.Wake(s.drainStarted)
	var err error
	select {
	case <-s.empty:
	case <-ctx.Done():
		err = fmt.Errorf("server: %s closed forcibly: %w", display.Count(s.connections(), "connection"), ctx.Err())
	}
	return errors.Join(err, s.Close())
}

// announceDrain sends the drain's GOAWAY to a client, once, with the time that is left to finish. It skips HermitMQ
// clients, whose protocol has no GOAWAY, and clients that follow the drain's progress. The watchdog calls it.
func (c *conn) announceDrain(now int64) {
	if c.goAwaySent || c.observesDrain.Load() || !c.native.Load() {
		return
	}
	c.goAwaySent = true
	left := uint32(0)
	if to := c.server.drainDeadline.Load(); to != 0 {
		left = uint32(min(max(0, (to-now)/int64(time.Millisecond)), math.MaxUint32))
	}
	var away protocol.Header
	away.PutGoAway(protocol.ShuttingDown, left, c.lastRun.Load(), 0)
	c.out.mu.Lock()
	c.out.stopDeliveries() // the connection may have been accepted while Shutdown stopped the others
	c.out.add(&away)
	c.out.mu.Unlock()
	c.interruptBackground()
	c.kick()
}

// closeIfDrained is the watchdog's check of one connection during a graceful shutdown (drain). It first stops the
// deliveries that other nodes send through this one, and then tells the client to leave. It closes the connection once
// the client's grace period is over, drainIdleChecks checks in a row have found it idle, and nothing is left to send.
func (c *conn) closeIfDrained(now int64) {
	// No delivery may follow GOAWAY, so wait until the other nodes have stopped theirs.
	if c.mayForward() && !c.cluster.Quiesce() {
		return
	}
	c.announceDrain(now)
	if c.busy() || c.inDrainGrace(now) {
		c.idleChecks = 0
		return
	}
	if c.idleChecks++; c.idleChecks < drainIdleChecks {
		return
	}
	o := &c.out
	o.mu.Lock()
	done := o.unacked == 0 && len(o.pending) == 0 && !o.owned && !o.closed && !o.finishing
	o.mu.Unlock()
	if done {
		// From now on, the watchdog limits how long the peer may take to disconnect.
		c.lingerSince.Store(now)
		c.finish()
	}
}

// inDrainGrace reports whether the drain still waits for the client to disconnect by itself. A client that follows the
// drain's progress stays until all others have gone. A client that promised to disconnect stays while it may hold
// messages, and otherwise for goAwayGrace.
func (c *conn) inDrainGrace(now int64) bool {
	s := c.server
	switch {
	case c.observesDrain.Load():
		return s.connections() > int(s.observers.Load())
	case c.mayForward() && c.cluster.Settling():
		// A leader has yet to answer a SETTLE that this node has forwarded.
		return true
	case !c.closesAfterGoAway.Load():
		return false
	case c.numConsumers.Load()+c.numMemberships.Load() > 0, c.mayForward() && c.cluster.Consuming():
		return true
	}
	return now-s.drainStart.Load() < int64(goAwayGrace)
}
