package server

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/millrace-mq/millrace/internal/base/plural"
	"github.com/millrace-mq/millrace/protocol"
)

// A server drains in this order:
//
//	Shutdown ──▶ no new connection, runs that arrive are refused, nothing more is leased or delivered
//	watch    ──▶ GOAWAY to each client
//	client   ──▶ gives back what nobody saw, settles and commits what it has in hand, hangs up
//	watch    ──▶ ends who has nothing to be answered, unless it said in HELLO that it hangs up
//	ctx      ──▶ cuts who is left

const (
	// quietLooks is how often in a row a draining connection must be found idle: what arrived just
	// before may not have woken its reader yet.
	quietLooks = 5
	// farewellTime is how long an idle client that said it hangs up has to do so. Whatever it sent before it knew
	// is answered then. One that may have something in hand has until ctx ends.
	farewellTime = time.Second
)

// Shutdown stops the server gracefully. It refuses new connections and runs, and sends GOAWAY to all clients. What
// was read is appended and made durable as requested, and pending acknowledgements and deliveries are sent. Clients
// can settle messages and commit offsets until they disconnect. Other idle connections are closed, and the rest when
// ctx ends.
//
// Errors: that of ctx, if connections were closed forcibly.
func (s *Server) Shutdown(ctx context.Context) error {
	s.drainFrom.Store(s.tick.Load())
	if deadline, ok := ctx.Deadline(); ok {
		s.drainTo.Store(int64(deadline.Sub(s.start)))
	}
	s.draining.Store(true)
	for _, c := range s.stopAccepting() {
		c.out.mu.Lock()
		c.out.idleSubscriptions()
		c.out.mu.Unlock()
	}
	select {
	case s.hurry <- struct{}{}:
	default:
	}
	var err error
	select {
	case <-s.empty:
	case <-ctx.Done():
		err = fmt.Errorf("server: %s closed forcibly: %w", plural.Count(s.connections(), "connection"), ctx.Err())
	}
	return errors.Join(err, s.Close())
}

// announceDrain tells a client, once, that the broker is stopping. The watch calls it.
func (c *conn) announceDrain(now int64) {
	if c.announced || c.observes.Load() || !c.native.Load() {
		return
	}
	c.announced = true
	left := uint32(0)
	if to := c.server.drainTo.Load(); to != 0 {
		left = uint32(min(max(0, (to-now)/int64(time.Millisecond)), math.MaxUint32))
	}
	var away protocol.Header
	away.PutGoAway(protocol.ShuttingDown, left, c.lastRun.Load(), 0)
	c.out.mu.Lock()
	c.out.idleSubscriptions() // it may have come while others were told
	c.out.add(&away)
	c.out.mu.Unlock()
	c.kick()
}

// endIfDone ends a connection that has nothing left to say while the server drains.
func (c *conn) endIfDone(now int64) {
	if c.relaying() && !c.member.Quiesce() { // no delivery follows GOAWAY
		return
	}
	c.announceDrain(now)
	if c.sock.Busy() || c.expects(now) {
		c.quiet = 0
		return
	}
	if c.quiet++; c.quiet < quietLooks {
		return
	}
	o := &c.out
	o.mu.Lock()
	done := o.unacked == 0 && len(o.pending) == 0 && !o.owned && !o.closed && !o.finishing
	o.mu.Unlock()
	if done {
		c.lingers.Store(now)
		c.finish()
	}
}

// expects reports whether a client that was told to leave is given time to hang up.
func (c *conn) expects(now int64) bool {
	s := c.server
	switch {
	case c.observes.Load():
		return s.connections() > int(s.observers.Load())
	case c.relaying() && c.member.Settling():
		return true
	case !c.leaves.Load():
		return false
	case c.consumes.Load()+c.joined.Load() > 0, c.relaying() && c.member.Consuming():
		return true
	}
	return now-s.drainFrom.Load() < int64(farewellTime)
}
