package faultnet

import (
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"time"
)

// pieceSize is the most bytes read at once.
const pieceSize = 32 << 10

// socket is a connection that can be half-closed: a TCP socket, or its in-memory equivalent.
type socket interface {
	net.Conn
	CloseWrite() error
}

// abort makes the peer see a reset when nc is closed.
func abort(nc socket) {
	switch nc := nc.(type) {
	case *net.TCPConn:
		_ = nc.SetLinger(0) // fails only if the connection has ended already
	case interface{ Reset() error }:
		_ = nc.Reset() // as above
	}
}

// pair is a client's connection together with the proxy's matching connection to the broker.
type pair struct {
	proxy    *Proxy
	up, down flow
	over     chan struct{} // closed by end

	mu     sync.Mutex
	ended  bool
	client socket
	broker socket // nil until it is connected
}

// flow is one direction of a pair.
type flow struct {
	rnd *rand.Rand // used only by the goroutine that carries the flow

	mu      sync.Mutex
	stream  Stream
	left    int64         // bytes before End
	changed chan struct{} // closed and replaced by set
}

// set replaces the faults of this direction, and restarts the count of bytes before its End. It wakes the goroutine
// that may be waiting in a Stall.
func (f *flow) set(s Stream) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.stream, f.left = s, s.After
	close(f.changed)
	f.changed = make(chan struct{})
}

// now returns the flow's current faults, the bytes left before its End, and a channel that the next set closes.
func (f *flow) now() (s Stream, left int64, changed chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.stream, f.left, f.changed
}

// passed counts n forwarded bytes toward the flow's End.
func (f *flow) passed(n int) {
	f.mu.Lock()
	f.left -= int64(n)
	f.mu.Unlock()
}

// newPair returns the state of a newly accepted connection with the faults f. Each direction gets its own random
// generator from seed, so that the timing of one does not change the choices of the other.
func newPair(p *Proxy, nc socket, f Faults, seed uint64) *pair {
	c := &pair{proxy: p, client: nc, over: make(chan struct{})}
	for i, one := range []*flow{&c.up, &c.down} {
		one.rnd, one.changed = rand.New(rand.NewPCG(seed, uint64(i))), make(chan struct{})
		one.set([]Stream{f.Up, f.Down}[i])
	}
	return c
}

// run connects to the broker, and copies both directions until they have ended. If the broker cannot be reached, the
// client's connection is reset.
func (c *pair) run() {
	defer c.proxy.leave(c)
	defer c.end(false)
	nc, err := c.proxy.dial()
	if err != nil {
		c.reset()
		return
	}
	c.mu.Lock()
	c.broker = nc.(socket)
	ended := c.ended
	c.mu.Unlock()
	if ended { // the pair ended during the dial
		nc.Close()
		return
	}
	var both sync.WaitGroup
	both.Go(func() { c.carry(&c.up, c.broker, c.client) })
	c.carry(&c.down, c.client, c.broker)
	both.Wait()
}

// reset ends both connections with a RST.
func (c *pair) reset() { c.end(true) }

// end closes both connections, with a reset if hard is set. Only the first call has an effect.
func (c *pair) end(hard bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ended {
		return
	}
	c.ended = true
	close(c.over)
	for _, nc := range []socket{c.client, c.broker} {
		if nc == nil {
			continue
		}
		if hard {
			abort(nc)
		}
		nc.Close()
	}
}

// carry copies one direction until it ends, and forwards its close or reset.
func (c *pair) carry(f *flow, to, from socket) {
	buf := make([]byte, pieceSize)
	for c.mayContinue(f, to, from) {
		n, err := from.Read(buf)
		if n > 0 && !c.forward(f, to, from, buf[:n]) {
			return
		}
		if err == nil {
			continue
		}
		if !c.mayContinue(f, to, from) { // after a Hole or during a Stall, the close is not forwarded
			return
		}
		if !errors.Is(err, io.EOF) {
			c.reset()
		} else if to.CloseWrite() != nil {
			c.end(false)
		}
		return
	}
}

// mayContinue reports whether a direction may carry more bytes. If the direction has reached its End, it applies the
// End first, which may block.
func (c *pair) mayContinue(f *flow, to, from socket) bool {
	for {
		s, left, changed := f.now()
		if s.End == Never || left > 0 {
			return true
		}
		if !c.applyEnd(s.End, to, from, changed) {
			return false
		}
	}
}

// forward writes b with the flow's current fragmentation, delay and rate. It reports whether the direction continues.
func (c *pair) forward(f *flow, to, from socket, b []byte) bool {
	for len(b) > 0 {
		if !c.mayContinue(f, to, from) {
			return false
		}
		s, left, _ := f.now()
		n := len(b)
		if s.Pieces > 0 {
			n = min(n, 1+f.rnd.IntN(s.Pieces))
		}
		// Stop at the byte after which the End applies.
		if s.End != Never {
			n = int(max(1, min(int64(n), left)))
		}
		pause := s.Delay
		// Write at most 10 ms worth of bytes at once, so that the rate is even.
		if s.Rate > 0 {
			n = min(n, max(1, s.Rate/100))
			pause += time.Duration(n) * time.Second / time.Duration(s.Rate)
		}
		if !c.wait(pause) {
			return false
		}
		if _, err := to.Write(b[:n]); err != nil {
			c.reset()
			return false
		}
		f.passed(n)
		b = b[n:]
	}
	return true
}

// wait sleeps for d, and returns false if the pair ends first.
func (c *pair) wait(d time.Duration) bool {
	if d <= 0 {
		return true
	}
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-c.over:
		return false
	}
}

// applyEnd does to the connection what e says. It returns true only for a Stall that a later Set has lifted.
func (c *pair) applyEnd(e End, to, from socket, changed chan struct{}) bool {
	c.proxy.ended.Add(1)
	switch e {
	case Reset:
		c.reset()
		return false
	case Close:
		c.end(false)
		return false
	case HalfClose:
		if to.CloseWrite() != nil {
			c.end(false)
		}
		return false
	case Stall:
		select {
		case <-changed:
			return true
		case <-c.over:
			return false
		}
	}
	return c.discard(from, changed)
}

// discard reads and drops bytes, for Hole. A stream that has lost bytes cannot resume, so once the faults have changed,
// the next read resets the connection. It always returns false.
func (c *pair) discard(from socket, changed chan struct{}) bool {
	buf := make([]byte, pieceSize)
	for {
		if _, err := from.Read(buf); err != nil {
			select {
			case <-changed:
				c.reset()
			case <-c.over:
			}
			return false
		}
		select {
		case <-changed:
			c.reset()
			return false
		default:
		}
	}
}
