package server

import (
	"fmt"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/protocol"
)

// Times in this file are ticks: ns since the server started, which the watchdog publishes at each check.

const (
	lingerTime         = time.Second          // how long a refused peer has to disconnect
	drainCheckInterval = 2 * time.Millisecond // replaces the normal interval during a drain
	minCheckInterval   = 2 * time.Millisecond
	maxCheckInterval   = 250 * time.Millisecond
)

// watchdog is the goroutine that enforces the timeouts of all connections, so that none needs its own timer. It aborts
// connections that do not complete the handshake, are silent, or stop reading. During a drain it closes the idle ones.
func (s *Server) watchdog() {
	defer s.background.Done()
	interval := min(max(min(s.options.Handshake, s.options.Ping, s.options.Write)/20, minCheckInterval), maxCheckInterval)
	tick := time.NewTicker(interval)
	defer tick.Stop()
	var list []*conn
	var cluster clusterWatch
	// announced is the count of topic growths that clients have been told of.
	var announced uint64
	var sweptAt int64
	// Ticks are not exact, so half an interval is subtracted to keep a sweep from slipping to the next tick.
	sweepAfter := int64(min(s.options.Ping/5, maxSweepInterval) - interval/2)
	for {
		select {
		case <-s.lifetime.Done():
			return
		case <-s.drainStarted:
			tick.Reset(drainCheckInterval)
		case <-tick.C:
		}
		now := s.setTick()
		// Read the count before the list of connections. A connection that opens later sees the new partitions anyway.
		growths := s.broker.Growths()
		// Most ticks check only the active connections. A sweep also checks the quiet ones: periodically, and whenever
		// there is an event that concerns them too.
		clusterNeedsAll := s.router != nil && cluster.observe(s, now)
		sweep := now-sweptAt >= sweepAfter || clusterNeedsAll || growths != announced || s.draining.Load()
		if sweep {
			sweptAt, list = now, s.snapshot(list[:0])
		} else {
			list = s.appendConns(list[:0], s.active)
		}
		for _, c := range list {
			c.checkTimeouts(now)
			// A topic has gained partitions. A ping with the new count tells the clients that have asked to know.
			if growths != announced && c.wantsGrowth.Load() && c.established.Load() {
				c.ping(now, growths)
			}
		}
		announced = growths
		if s.router != nil {
			cluster.check(s, list, now)
		}
		if s.options.Auth {
			s.closeExpired(list)
			s.noteTokens(list...)
		}
		if sweep {
			for _, c := range list {
				c.reviewQuiet(now)
			}
		}
		clear(list)
		if s.options.Guard != nil {
			s.options.Guard.Tell()
		}
		s.maintainBuffers()
	}
}

// setTick publishes the time, ns since the server started. It is never 0.
func (s *Server) setTick() int64 {
	now := max(1, int64(time.Since(s.start)))
	s.tick.Store(now)
	return now
}

// snapshot appends all open connections to list, so that the caller can visit them without holding mu.
func (s *Server) snapshot(list []*conn) []*conn { return s.appendConns(list, s.conns) }

// appendConns appends the connections of a table that mu guards.
func (s *Server) appendConns(list []*conn, table map[uint64]*conn) []*conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range table {
		list = append(list, c)
	}
	return list
}

// abortOnTimeout closes a connection that has exceeded a timeout. It increments count, the statistic for that timeout,
// and records as, the reason for the metrics. timedOut keeps the watchdog from counting the connection again before its
// reader has exited.
func (c *conn) abortOnTimeout(count *atomic.Uint64, as metrics.Closing, why error) {
	c.timedOut = true
	count.Add(1)
	c.setCloseReason(as)
	c.abort(why)
}

// checkTimeouts is the watchdog's periodic check of one connection. It closes a connection whose peer has stopped
// reading, lingers too long, or is late with its handshake. It pings a silent peer, and closes the connection if the
// silence lasts for 2.5 ping intervals.
func (c *conn) checkTimeouts(now int64) {
	// A connection that has timed out stays in Server.conns until its reader exits, and must not be counted again.
	if c.timedOut {
		return
	}
	o := &c.server.options
	c.sock.Look()
	// The peer has stopped reading.
	if since := c.sock.Stalled(); since != 0 && now-since > int64(o.Write) && !c.mayStall(now) {
		c.abortOnTimeout(&c.server.counts.cutStalled, metrics.ClosedSlow, fmt.Errorf("server: the peer read nothing for %s", o.Write))
		return
	}
	// The connection is closing, and lingers so that the peer can read the last frames.
	if since := c.lingerSince.Load(); since != 0 {
		if now-since > int64(lingerTime) {
			c.closeSocket()
		}
		return
	}
	if c.server.draining.Load() {
		c.closeIfDrained(now)
		return
	}
	if !c.established.Load() {
		if err := c.checkLoginTime(now); err != nil {
			c.abortOnTimeout(&c.server.counts.cutSilent, metrics.ClosedIdle, err)
		}
		return
	}
	// The interval is read before lastReadAt. A resting client has a longer interval, and the read that ends its rest has
	// updated lastReadAt by the time that the interval is short again.
	interval := c.pingInterval()
	silent, pingAfter := now-c.lastReadAt.Load(), interval
	// A client that waits for an answer does not rest, and gets the normal interval.
	if c.busy() {
		pingAfter = int64(o.Ping)
	}
	switch {
	case !c.native.Load(): // the legacy protocol has no ping; TCP keepalive detects dead peers
	// The peer has sent nothing for too long, and has read no deliveries either, which would show that it is alive.
	case silent > interval*5/2 && now-c.sock.Taken() > interval*5/2:
		// A frozen consumer is cut here before Options.Write has passed, so it is also counted as stalled.
		if c.consumes() {
			c.server.counts.cutStalled.Add(1)
		}
		c.abortOnTimeout(&c.server.counts.cutSilent, metrics.ClosedIdle, fmt.Errorf("server: nothing received for %s", time.Duration(silent)))
	// No ping is due yet. The margin of 1% keeps a sweep that is slightly early from leaving the ping to the next one.
	case silent <= pingAfter-int64(o.Ping)/100:
		c.pinged = false
	case !c.pinged:
		c.pinged = true
		c.ping(now, 0)
	}
}

// pingInterval is the silence after which the peer is pinged, ns. It is longer for a resting connection: one that has
// nothing open, and whose client announced protocol.FeatureRest.
func (c *conn) pingInterval() int64 {
	if c.mayRest.Load() && c.numHandles.Load()+c.numMemberships.Load() == 0 && (!c.mayForward() || !c.cluster.Consuming()) {
		return int64(c.server.options.Ping) * protocol.RestFactor
	}
	return int64(c.server.options.Ping)
}

// ping sends a PING without waiting for the peer, so that the watchdog can call it. id is 0, or the number of times
// that topics have gained partitions, which tells a client to look for new ones. If the socket cannot be written at
// once, a write loop is started for the ping.
func (c *conn) ping(now int64, id uint64) {
	var h protocol.Header
	h.PutPing(protocol.MagicPing, uint64(now), id)
	c.queueHeader(&h)
	c.flushNow()
	if !c.canWriteNow() && int64(time.Since(c.server.start))-now < int64(maxCheckInterval) { // do not yield for so long that Server.tick stops advancing
		runtime.Gosched() // let this write loop finish before the next starts: 10,000 at once took 26 MiB
	}
}

// mayStall reports whether a connection stays open although its peer has read nothing for Options.Write. A slow
// reader's TCP window can stay closed for hours while it works through its receive buffer, and a legacy consumer has no
// other way to show progress.
func (c *conn) mayStall(now int64) bool {
	// A legacy consumer on a cluster node is forwarded, and has no subscription here.
	if m := c.cluster; m != nil && m.consumer.Load() != nil {
		return !c.server.draining.Load() && !m.consumer.Load().unreachable(c, time.Duration(now))
	}
	c.out.mu.Lock()
	s := c.out.subs[0] // a legacy consumer's only subscription
	c.out.mu.Unlock()
	return s != nil && s.legacy != nil && !c.server.draining.Load() && !s.legacy.unreachable(c, time.Duration(now))
}
