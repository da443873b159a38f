package workload

import (
	"context"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// DelayingConn is a connection whose outgoing bytes the network can hold back. They arrive later, even if the client
// has closed the connection and repeated its requests on another one.
type DelayingConn struct {
	net.Conn
	BeforeWrite func(c *DelayingConn, b []byte) // it may call Hold

	beforeRead func() // nil = nothing

	writes atomic.Int64 // through a slowProxy

	mu      sync.Mutex
	holding bool
	held    []byte
	closed  bool

	answersHeldUntil time.Time // guarded by mu; see holdAnswer
}

// Write implements net.Conn.
func (c *DelayingConn) Write(b []byte) (int, error) {
	c.BeforeWrite(c, b)
	c.mu.Lock()
	closed, holding := c.closed, c.holding
	if holding && !closed {
		c.held = append(c.held, b...)
	}
	c.mu.Unlock()
	switch {
	case closed:
		return 0, net.ErrClosed
	case holding:
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// Read implements net.Conn.
func (c *DelayingConn) Read(b []byte) (n int, err error) {
	if c.beforeRead != nil {
		c.beforeRead()
	}
	if !c.isClosed() {
		n, err = c.Conn.Read(b)
	}
	if n > 0 {
		c.holdAnswer()
	}
	if c.isClosed() {
		return 0, net.ErrClosed
	}
	return n, err
}

func (c *DelayingConn) isClosed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.closed
}

// Close implements net.Conn. The broker notices it after the bytes that are held.
func (c *DelayingConn) Close() error {
	c.mu.Lock()
	c.closed = true
	holding := c.holding
	c.mu.Unlock()
	if holding {
		return c.SetReadDeadline(time.Now()) // ends a Read in progress
	}
	return c.Conn.Close()
}

// Hold begins to hold bytes back, and reports false if the connection does so already, or is closed.
func (c *DelayingConn) Hold() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.holding || c.closed {
		return false
	}
	c.holding = true
	return true
}

// Release delivers the bytes that are held.
func (c *DelayingConn) Release(ctx context.Context) {
	defer context.AfterFunc(ctx, func() { _ = c.Conn.Close() })() // the run has ended
	for {
		c.mu.Lock()
		held, closed := c.held, c.closed
		c.held, c.holding = nil, len(held) > 0
		c.mu.Unlock()
		if len(held) == 0 {
			if closed {
				Sleep(ctx, 100*time.Millisecond) // the broker may still act on what has arrived
				_ = c.Conn.Close()               // the client has had its answer
			}
			return
		}
		_ = c.SetWriteDeadline(time.Time{}) // it fails only if the write does
		_, _ = c.Conn.Write(held)           // the client's next read fails too
	}
}

// Delay holds back what the process sends on its present connections, and returns when that has arrived. With
// unreachable, it cannot connect meanwhile.
func (p *Process) Delay(ctx context.Context, d time.Duration, unreachable bool) {
	p.env.Disturb()
	p.env.Note(p.Name, "is delayed for %v, unreachable %v", d, unreachable)
	p.env.Reach("requests delayed")
	if unreachable {
		p.mu.Lock()
		p.unreachableUntil = time.Now().Add(d)
		p.mu.Unlock()
	}
	deliver := p.hold()
	Sleep(ctx, d)
	deliver(ctx)
}

// hold holds back what the process sends on its present connections. deliver returns when that has arrived.
func (p *Process) hold() (deliver func(context.Context)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	var held []*DelayingConn
	for _, c := range p.conns {
		if c.Hold() {
			held = append(held, c)
		}
	}
	return func(ctx context.Context) {
		var released sync.WaitGroup
		for _, c := range held {
			released.Go(func() { c.Release(ctx) })
		}
		released.Wait()
	}
}

// troubleNetwork ends or delays the connections of the process.
func (p *Process) troubleNetwork(ctx context.Context, rng *rand.Rand) {
	if rng.IntN(3) == 0 {
		p.Disconnect()
		return
	}
	p.Delay(ctx, Between(rng, 200*time.Millisecond, 4*time.Second), rng.IntN(3) == 0)
}
