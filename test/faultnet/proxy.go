// Package faultnet is a TCP proxy for tests. It delays, fragments, throttles, drops, stalls and cuts traffic, on
// command or from a seed.
//
//	client ⇄ Proxy ⇄ broker
//	  Up: client → broker      Down: broker → client
//
// Ownership: a Proxy is safe for concurrent use. Close joins every goroutine and closes every
// file descriptor.
package faultnet

import (
	"errors"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// End is what happens to a connection, or one direction of it, once After bytes have passed.
type End uint8

// The ends.
const (
	Never     End = iota
	Reset         // both sides get a RST; what the kernels hold is lost
	Close         // both sides get a FIN
	HalfClose     // the reading side of this direction gets a FIN; the other direction continues
	Hole          // further bytes are read and discarded, and a close is not forwarded
	Stall         // nothing more is read, so the sender's window fills
)

// Stream is what happens to the bytes of one direction. The zero value passes them on.
type Stream struct {
	Delay  time.Duration // each piece is held for so long
	Pieces int           // each write has between 1 and this many bytes; 0 = as they arrive
	Rate   int           // bytes/s; 0 = no bound
	After  int64         // bytes that pass before End
	End    End
}

// Faults are what happens to a connection.
type Faults struct {
	Up, Down Stream
	Refuse   bool // it is reset as soon as it is accepted
}

// Plan decides what happens to the n-th connection, counted from 0. It is called by one goroutine.
type Plan func(n int, r *rand.Rand) Faults

// Always is the plan of the same faults for every connection.
func Always(f Faults) Plan { return func(int, *rand.Rand) Faults { return f } }

// Proxy forwards connections to one address. See the package documentation.
type Proxy struct {
	// immutable
	dial     func() (net.Conn, error) // connects to the target
	listener net.Listener
	joined   sync.WaitGroup // the accept loop, and two for each connection

	ended atomic.Int64 // directions that have reached their End

	// guarded by mu
	mu     sync.Mutex
	rnd    *rand.Rand
	plan   Plan
	pairs  map[*pair]struct{}
	taken  int
	closed bool
}

// Start listens on a loopback port and forwards to target. A nil plan injects no faults.
func Start(target string, seed uint64, plan Plan) (*Proxy, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	return Serve(l, func() (net.Conn, error) { return net.Dial("tcp", target) }, seed, plan), nil
}

// Serve is Start for any listener and target. Their connections must have CloseWrite, as those of TCP and memnet do.
func Serve(l net.Listener, dial func() (net.Conn, error), seed uint64, plan Plan) *Proxy {
	if plan == nil {
		plan = Always(Faults{})
	}
	p := &Proxy{dial: dial, listener: l, rnd: rand.New(rand.NewPCG(seed, 0)), plan: plan, pairs: make(map[*pair]struct{})}
	p.joined.Go(p.accept)
	return p
}

// Addr is where clients connect.
func (p *Proxy) Addr() string { return p.listener.Addr().String() }

// Taken counts the connections accepted so far.
func (p *Proxy) Taken() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.taken
}

// Ended counts the directions that have reached their End.
func (p *Proxy) Ended() int { return int(p.ended.Load()) }

// Live counts the open connections.
func (p *Proxy) Live() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.pairs)
}

// Use replaces the plan for future connections.
func (p *Proxy) Use(plan Plan) {
	p.mu.Lock()
	p.plan = plan
	p.mu.Unlock()
}

// Set replaces the faults of all current and future connections. A stalled direction resumes without loss. A
// connection that discarded bytes is reset when more arrive. After counts from this call.
func (p *Proxy) Set(f Faults) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.plan = Always(f)
	for c := range p.pairs {
		c.up.set(f.Up)
		c.down.set(f.Down)
	}
}

// Cut resets all open connections.
func (p *Proxy) Cut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.pairs {
		c.reset()
	}
}

// Close closes all connections and waits for their goroutines. A second call does nothing.
func (p *Proxy) Close() error {
	p.mu.Lock()
	first := !p.closed
	p.closed = true
	for c := range p.pairs {
		c.reset()
	}
	p.mu.Unlock()
	var err error
	if first {
		err = p.listener.Close()
	}
	p.joined.Wait()
	return err
}

// accept starts a pair for each new connection, with the faults that the plan gives it, until the listener is closed.
func (p *Proxy) accept() {
	for {
		nc, err := p.listener.Accept()
		if err != nil {
			if errors.Is(err, net.ErrClosed) {
				return
			}
			time.Sleep(time.Millisecond) // the process may be out of file descriptors
			continue
		}
		p.mu.Lock()
		f := p.plan(p.taken, p.rnd)
		p.taken++
		c := newPair(p, nc.(socket), f, p.rnd.Uint64())
		closed := p.closed
		if !closed && !f.Refuse {
			p.pairs[c] = struct{}{}
			p.joined.Go(c.run)
		}
		p.mu.Unlock()
		if closed || f.Refuse {
			c.reset()
		}
	}
}

func (p *Proxy) leave(c *pair) {
	p.mu.Lock()
	delete(p.pairs, c)
	p.mu.Unlock()
}
