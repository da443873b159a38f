package server

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/broker/poll"
)

const (
	// maxLoopRead is the most input of one connection that a pass takes, in bytes. A larger read is cheap per message
	// anyway, and its reader can verify it on another core.
	maxLoopRead = 64 << 10

	// Moving costs several system calls. A connection that leaves a loop within shortStay reads must wait twice as many
	// reads before it joins again, up to maxJoinDelay.
	shortStay    = 16
	maxJoinDelay = 255
)

// traffic is a set of kinds of input.
type traffic uint8

const (
	writtenRuns traffic = 1 << iota // runs that wait for no flush
	durableRuns
	otherTraffic // anything that needs the reader

	anyTraffic = writtenRuns | durableRuns | otherTraffic
)

// loopState moves a connection between its reader and the publish loops. While a loop has the connection, it owns
// everything that the reader owns otherwise. Only one of them reads at a time, and both use the same ack queues, so runs
// and acks keep their order.
type loopState struct {
	source poll.Source   // immutable; nil = the connection stays with its reader
	back   chan handBack // capacity 1; made at the first join
	idle   atomic.Bool   // a loop has the connection, and all that was read is processed

	// owned by the reader
	seen      traffic // of the current read
	last      traffic // of the reads that streak counts
	streak    int     // consecutive reads with the same traffic
	joinDelay int     // such reads that pass before the connection joins
}

// handBack is a loop's message to a reader that gets its connection back.
type handBack struct {
	err       error // ends the connection, after the runs before it are appended
	pass      *pass // an unfinished pass that holds the connection's runs; may be nil
	unflushed bool  // no flush was requested for that pass
}

// chooseLoop ends the current read, and returns the loop that should serve the connection, or nil.
func (c *conn) chooseLoop() *publishLoop {
	s := &c.loop
	seen := s.seen
	s.seen = 0
	if seen == 0 || s.source == nil {
		return nil
	}
	if seen != s.last {
		s.last, s.streak = seen, 0
	}
	s.streak++
	loops := c.server.loops[seen]
	if len(loops) == 0 || s.streak <= s.joinDelay || c.consumes() {
		return nil
	}
	return loops[c.id%uint64(len(loops))]
}

// consumes reports whether the connection has a subscription, a lease or a group membership.
func (c *conn) consumes() bool {
	if c.mayForward() && c.cluster.Consuming() {
		return true
	}
	c.out.mu.Lock()
	defer c.out.mu.Unlock()
	return len(c.out.subs) > 0 || c.numConsumers.Load()+c.numMemberships.Load() > 0
}

// stayIn lets l serve the connection until the reader is needed again.
func (c *conn) stayIn(l *publishLoop) error {
	s := &c.loop
	if s.back == nil {
		s.back = make(chan handBack, 1)
	}
	s.streak = 0
	c.in.Idle()
	var back handBack
	if l.join(c) == nil { // otherwise the reader goes on, and tries again later
		back = <-s.back
	}
	if back.pass != nil {
		c.completePass(back.pass, back.unflushed)
	}
	if back.pass != nil || s.streak >= shortStay {
		s.joinDelay = 0
	} else {
		s.joinDelay = min(2*s.joinDelay+1, maxJoinDelay)
	}
	s.streak = 0
	return back.err
}

// completePass stores the connection's part of a stalled pass and queues its acks. It waits only for the partitions
// that the connection has published to.
func (c *conn) completePass(p *pass, unflushed bool) {
	var own []*runBatch
	for i := range c.runs {
		if b := c.runs[i].batch; b != nil {
			own = append(own, b)
		}
	}
	p.store(own)
	if unflushed {
		for _, log := range appendLogs(nil, own) {
			log.RequestSync()
		}
	}
	c.queueAcks()
}

// readInLoop reads once without waiting, and verifies the runs. It reports whether the connection stays in a loop of
// that kind. If not, the reader continues where this call has stopped.
func (c *conn) readInLoop(kind traffic) (stays bool, err error) {
	s := &c.loop
	s.seen = 0
	if !c.in.Room() {
		return false, nil
	}
	n, err := s.source.ReadNow(c.in.Space())
	if n == 0 {
		return err == nil, err
	}
	s.streak++
	c.filled(n)
	err = c.process(kind)
	return err == nil && s.seen&^kind == 0, err
}

// busy reports whether input was read that may still be unprocessed.
func (c *conn) busy() bool { return c.sock.Busy() && !c.loop.idle.Load() }
