package server

import (
	"net"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/broker/server/socket"
)

const (
	// maxLoopRead is the most input of one connection that a pass takes, in bytes. A larger read is cheap per message
	// anyway, and its reader can verify it on another core.
	maxLoopRead = 64 << 10

	// waitingRequests is how many requests a Kafka producer sends while its first is flushed; it has five in flight.
	waitingRequests = 4

	// Moving a connection into a loop and back costs several system calls. A connection that leaves a loop within
	// shortStay reads must wait twice as many reads before it joins again, up to maxJoinDelay.
	shortStay    = 16
	maxJoinDelay = 255
)

// traffic is a set of the kinds of input in one read. It decides who may serve the connection: a publish loop takes one
// kind of runs, and everything else needs the connection's own reader.
type traffic uint8

const (
	writtenRuns  traffic = 1 << iota // runs that wait for no flush
	durableRuns                      // runs that wait for a flush or a commit
	otherTraffic                     // anything that needs the reader

	anyTraffic = writtenRuns | durableRuns | otherTraffic
)

// loopState moves a connection between its reader and the publish loops. While a loop has the connection, it owns
// everything that the reader owns otherwise. Only one of them reads at a time, and both use the same ack queues, so runs
// and acks keep their order.
type loopState struct {
	source  socket.PollSource // immutable; nil = the connection stays with its reader
	maxRead int               // immutable; see maxLoopRead
	back    chan handBack     // capacity 1; made at the first join
	idle    atomic.Bool       // a loop has the connection, and all that was read is processed

	// owned by the reader
	seen      traffic // of the current read
	last      traffic // of the reads that streak counts
	streak    int     // consecutive reads with the same traffic
	joinDelay int     // length that streak must exceed before the connection joins a loop
}

// init decides whether a loop may serve nc, and up to which size of a read.
func (s *loopState) init(nc net.Conn) {
	s.maxRead = maxLoopRead
	if httpOrigin(nc) != nil { // the HTTP API joins the publishes of its clients itself
		return
	}
	s.source, _ = nc.(socket.PollSource)
	// While a loop flushes, a socket collects a producer's next requests, but a pipe only what fits into its buffer. Any
	// further request would wait for a flush of its own.
	if _, isPipe := nc.(*inproc.Conn); isPipe {
		s.maxRead = inproc.PipeBuffer / waitingRequests
	}
}

// handBack is a loop's message to a reader that gets its connection back.
type handBack struct {
	err       error // ends the connection, after the runs before it are appended
	pass      *pass // an unfinished pass that holds the connection's runs; may be nil
	unflushed bool  // no flush was requested for that pass
}

// chooseLoop is called after each read. It returns the publish loop that should serve the connection from now on, or
// nil if the reader continues. A connection joins a loop if it consumes nothing, and its recent reads held only one
// kind of runs.
func (c *conn) chooseLoop() *publishLoop {
	s := &c.loop
	seen := s.seen
	s.seen = 0
	// Nothing was read, or the socket cannot be polled by a loop.
	if seen == 0 || s.source == nil {
		return nil
	}
	if seen != s.last {
		s.last, s.streak = seen, 0
	}
	s.streak++
	loops := c.server.loops[loopKind{runs: seen, pipes: c.gatewayPipe() != nil}]
	// streak counts consecutive reads of one kind. joinDelay grows after short stays in a loop; see stayIn.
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

// stayIn hands the connection to l, and blocks the reader until l hands it back. After a short stay the connection must
// wait longer before it joins again, unless the loop itself gave up its pass.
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

// completePass finishes the connection's part of a pass that a loop has handed off, and queues the acks. It waits only
// for the partitions that this connection has published to. unflushed says that the loop did not get to its flush, so
// the reader must request one.
func (c *conn) completePass(p *pass, unflushed bool) {
	var own []*runBatch
	for i := range c.runs {
		if b := c.runs[i].batch; b != nil {
			own = append(own, b)
		}
	}
	p.store(own)
	if unflushed {
		for _, log := range logsToFlush(nil, own) {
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
	// Only the reader may wait for memory.
	if !c.in.Room() {
		return false, nil
	}
	n, err := s.source.ReadNow(c.in.Space())
	if n == 0 {
		return err == nil, err
	}
	// In a loop, streak counts the reads of this stay, by which stayIn judges whether it was short.
	s.streak++
	c.filled(n)
	err = c.process(kind)
	return err == nil && s.seen&^kind == 0, err
}

// busy reports whether the connection has input that was read and may still be unprocessed. The socket's flag is
// cleared only when the reader waits in Read, so a connection that is idle in a publish loop is recognized by the
// loop's own flag.
func (c *conn) busy() bool { return c.sock.Busy() && !c.loop.idle.Load() }
