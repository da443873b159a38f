package server

import (
	"errors"
	"net"
	"runtime"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/server/socket"
	"github.com/millrace-mq/millrace/storage"
)

// stallTime is how long a pass may keep its loop from polling. Only tests change it.
var stallTime = 5 * time.Millisecond

const (
	// A pass takes no further connection once it has this many bytes of runs, or this many runs.
	maxPassBytes = 1 << 20
	maxPassRuns  = 2048
	// maxLoops limits the loops of one kind.
	maxLoops = 16
)

// publishLoop serves many connections that only publish, in place of their readers. With a goroutine for each, every
// small publish would cost wake-ups and a write of its own. A pass of the loop reads each ready connection once,
// appends, flushes and writes the acks, all on one goroutine. Meanwhile new input collects in the sockets, which gives
// group commit without a timer.
//
// On a cluster node, a commitWait replaces the flush. If the disk is slow or others flush too, the flush runs in the
// background, and the loop goes on reading.
//
// Any step before the acks may block on the disk, which would delay every connection of the loop. So after stallTime
// the pass is handed off: its connections return to their readers, which complete their own parts of it, and a new
// goroutine continues the loop.
type publishLoop struct {
	// immutable
	server *Server
	kind   traffic // durableRuns or writtenRuns
	caller storage.FlushCaller

	mu      sync.Mutex      // never held across disk I/O
	set     *socket.PollSet // nil until the first connection joins
	ended   bool            // polling has failed, or the server has closed
	members map[uint64]*conn
	ready   []uint64 // members that the last poll reported and no pass has read

	// guarded by mu: what the timer needs to hand off a pass
	running  *pass // nil while the loop polls, waits for a commit or writes acks
	since    time.Time
	reading  *conn // the member that running is reading; may be nil
	flushing bool  // running has been written
	stalled  int   // goroutines that are still in a pass that was handed off
	timer    *time.Timer
	timing   bool // timer is set
}

// loopKind says which connections a loop serves.
type loopKind struct {
	runs  traffic
	pipes bool // those of a gateway in this process, which cannot share a PollSet with sockets
}

// newLoops returns the loops of every kind. One loop keeps about one core busy; the rest is left to consumers.
func newLoops(s *Server) map[loopKind][]*publishLoop {
	loops := make(map[loopKind][]*publishLoop)
	var caller storage.FlushCaller
	for _, kind := range []loopKind{{durableRuns, false}, {durableRuns, true}, {writtenRuns, false}, {writtenRuns, true}} {
		for range min(max(runtime.GOMAXPROCS(0)/2, 1), maxLoops) {
			caller++
			loops[kind] = append(loops[kind], &publishLoop{server: s, kind: kind.runs, caller: caller, members: make(map[uint64]*conn)})
		}
	}
	return loops
}

// join takes over c from its reader, which must then wait for a handBack. The first join starts the loop's goroutine.
// After an error the reader keeps the connection.
func (l *publishLoop) join(c *conn) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ended {
		return net.ErrClosed
	}
	if l.set == nil {
		set, err := socket.NewPollSet(c.loop.source)
		if err != nil {
			return err
		}
		l.set = set
		l.timer = time.AfterFunc(stallTime, l.checkStall)
		l.server.background.Add(1)
		go l.run()
	}
	if err := l.set.Add(c.loop.source, c.id); err != nil {
		return err
	}
	l.members[c.id] = c
	l.server.counts.loopConns.Add(1)
	c.loop.idle.Store(true)
	return nil
}

// remove stops polling c and takes it out of the loop, without waking its reader; mu is held.
func (l *publishLoop) remove(c *conn) {
	l.set.Remove(c.loop.source)
	delete(l.members, c.id)
	l.server.counts.loopConns.Add(-1)
	c.loop.idle.Store(false)
}

// release returns c to its reader; mu is held.
func (l *publishLoop) release(c *conn, how handBack) {
	l.remove(c)
	c.loop.back <- how
}

// run is the loop's goroutine. Each iteration is one pass: it waits for input, reads the ready connections, appends
// their runs, flushes or waits for the commit, and sends the acks. It exits if the pass has stalled and was handed off.
// Its successor then inherits its count in Server.background, so that a hung flush does not keep the server from
// closing.
func (l *publishLoop) run() {
	var polled []uint64
	var logs []*storage.Log
	var commits commitWait
	p := l.server.spares.pass()
	for {
		// Wait for input, unless connections are still ready. Only this goroutine changes l.ready between passes.
		if len(l.ready) == 0 {
			var err error
			if polled, err = l.set.Wait(polled[:0]); err != nil {
				l.end(err)
				return
			}
			l.ready = polled
		}
		if !l.gather(p) {
			return
		}
		// Append the runs. waits says that the pass has replicated runs, whose commit the loop will wait for.
		waits := p.replicated && commits.begin(p)
		p.storeAll()
		if p.flushes && l.startFlush(p) {
			logs = logsToFlush(logs[:0], p.batches)
			storage.FlushAs(l.caller, logs)
			clear(logs)
		}
		if !l.endPass(p) {
			return
		}
		// Confirming the leadership waits for other nodes, which the loop must not do.
		if p.unconfirmed() {
			l.leaveToReaders(p)
			p = new(pass)
			continue
		}
		committed := waits && commits.await()
		l.answer(p)
		p.reset()
		if committed && len(l.ready) == 0 {
			commits.pause()
		}
		if p.capacity > maxKeptRuns { // do not keep the memory of an unusually large pass
			p = new(pass)
		}
	}
}

// gather starts a pass, and adds one read of each connection that has input, up to the limits of a pass. A connection
// that has sent anything but this loop's kind of publishes returns to its own reader. It returns false if the pass took
// so long that checkStall handed it off.
func (l *publishLoop) gather(p *pass) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	// After a stall this pass would wait for the same disk. Replicas request their own flushes.
	p.flushes = l.kind == durableRuns && l.stalled == 0 && l.server.router == nil
	l.running, l.since, l.flushing = p, time.Now(), false
	// The timer calls checkStall. If it is still running from an earlier pass, checkStall sets it again.
	if !l.timing {
		l.timing = true
		l.timer.Reset(stallTime)
	}
	for runs := 0; len(l.ready) > 0 && p.bytes < maxPassBytes && runs < maxPassRuns; {
		c := l.members[l.ready[0]]
		l.ready = l.ready[1:]
		// The connection has left the loop, or is in this pass already.
		if c == nil || !c.loop.idle.Swap(false) {
			continue
		}
		l.reading = c
		l.mu.Unlock()
		stays, err := c.readInLoop(l.kind)
		l.mu.Lock()
		// checkStall has handed the pass off during the read. This goroutine is no longer the loop, and returns the
		// connection to its reader.
		if l.running != p {
			l.stalled--
			c.loop.back <- handBack{err: err}
			return false
		}
		l.reading = nil
		if stays {
			runs += len(c.runs)
			p.add(c)
		} else {
			l.release(c, handBack{err: err})
		}
	}
	p.findPreparations()
	return true
}

// startFlush reports whether the caller must flush p. It returns false if p was handed off, because the readers then
// request the flushes.
func (l *publishLoop) startFlush(p *pass) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.running != p {
		return false
	}
	l.flushing = true
	return true
}

// endPass marks the end of the steps that may block, after which checkStall leaves p alone. It returns false if p was
// already handed off, and the calling goroutine must then exit.
func (l *publishLoop) endPass(p *pass) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.running != p {
		l.stalled--
		return false
	}
	l.running = nil
	return true
}

// leaveToReaders has the readers acknowledge a stored pass, which then belongs to them.
func (l *publishLoop) leaveToReaders(p *pass) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range p.conns {
		l.release(c, handBack{pass: p})
	}
}

// answer queues the acks of a stored pass and writes the ones that are due. The others wait in their handles' queues. A
// connection that needs backpressure returns to its reader, because the loop cannot wait for one client.
func (l *publishLoop) answer(p *pass) {
	counts := &l.server.counts
	if len(p.batches) > 0 {
		counts.loopPasses.Add(1)
	}
	for _, b := range p.batches {
		if b.sync {
			b.durable, _ = b.part.PartLog().DurableIndex() // sendDue refuses what a failed log has not flushed
		}
	}
	for _, c := range p.conns {
		counts.loopRuns.Add(uint64(len(c.runs)))
		c.queueAcks()
		c.in.Idle()
		c.flushNow()
		if c.hasRoom() {
			c.loop.idle.Store(true)
			continue
		}
		l.mu.Lock()
		l.release(c, handBack{})
		l.mu.Unlock()
	}
}

// checkStall is the timer's function. It hands off a pass that has run for stallTime. The timer is not stopped after
// each pass, because setting it can wake a thread.
func (l *publishLoop) checkStall() {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.running
	left := stallTime - time.Since(l.since)
	l.timing = p != nil && left > 0
	if l.timing {
		l.timer.Reset(left)
	}
	if p == nil || left > 0 {
		return
	}
	l.server.counts.loopStalls.Add(1)
	for _, c := range p.conns {
		l.release(c, handBack{pass: p, unflushed: p.flushes && !l.flushing})
	}
	if l.reading != nil {
		l.remove(l.reading) // gather hands it back
	}
	l.running, l.reading = nil, nil
	// This pass's goroutine is stuck, so a new one continues the loop. stalled counts the stuck ones.
	l.stalled++
	go l.run()
}

// end is called when the loop can no longer poll, normally because the server is closing. It returns all connections to
// their own readers, and no connection can join afterwards.
func (l *publishLoop) end(why error) {
	defer l.server.background.Done()
	if !errors.Is(why, net.ErrClosed) {
		l.server.log.Warn("a publish loop cannot poll; its connections are served separately", "error", why)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ended = true
	l.timer.Stop()
	for _, c := range l.members {
		l.release(c, handBack{})
	}
}

// close stops the loop's polling, which makes its goroutine exit. The server calls it after all readers have ended. A
// loop that no connection ever joined has nothing to close.
func (l *publishLoop) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.set == nil {
		return
	}
	if err := l.set.Close(); err != nil {
		l.server.log.Warn("cannot close a publish loop", "error", err)
	}
}
