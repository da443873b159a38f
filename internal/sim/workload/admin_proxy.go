package workload

import (
	"bytes"
	"context"
	"math/rand/v2"
	"net"
	"sync"
	"time"
)

// slowProxy now and then holds what a client sends. It delivers that later, even if the client has left meanwhile.
type slowProxy struct {
	env     *Env
	name    string
	holding sync.WaitGroup

	mu    sync.Mutex
	rng   *rand.Rand
	dials int
}

func (p *slowProxy) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := p.env.Dial(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dials++
	return &proxiedConn{Conn: conn, proxy: p}, nil
}

// nextDelay returns for how long to hold a write; usually 0.
func (p *slowProxy) nextDelay() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.rng.IntN(8) > 0 || !p.env.Loaded() {
		return 0
	}
	return Between(p.rng, 0, OneOf(p.rng, time.Second, 5*time.Second, 5*time.Second, 12*time.Second))
}

// proxiedConn is a client's connection through a slowProxy.
type proxiedConn struct {
	net.Conn
	proxy *slowProxy

	mu     sync.Mutex
	used   int    // writes so far
	held   []byte // nil = nothing is held
	closed bool
}

// handshakeWrites covers TLS, HELLO and the login. Holding those would only delay the connection.
const handshakeWrites = 5

// Write implements net.Conn.
func (c *proxiedConn) Write(data []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.used++
	switch {
	case c.closed:
		return 0, net.ErrClosed
	case c.held != nil:
		c.held = append(c.held, data...)
		return len(data), nil
	}
	delay := c.proxy.nextDelay()
	if delay == 0 || c.used <= handshakeWrites || len(data) == 0 {
		return c.Conn.Write(data)
	}
	c.held = bytes.Clone(data)
	c.proxy.env.Note(c.proxy.name, "holds what goes to %v for %v", c.RemoteAddr(), delay)
	c.proxy.holding.Go(func() { c.release(delay) })
	return len(data), nil
}

func (c *proxiedConn) release(delay time.Duration) {
	Sleep(c.proxy.env.running, delay)
	c.mu.Lock()
	_, err := c.Conn.Write(c.held)
	closed := c.closed
	c.held = nil
	c.mu.Unlock()
	c.proxy.env.Note(c.proxy.name, "delivers what it held, client left %v, error %v", closed, err)
	if closed {
		c.proxy.env.Reach("request delivered after its client has left")
		Sleep(c.proxy.env.running, 200*time.Millisecond)
		_ = c.Conn.Close() // nobody waits for it
	}
}

// Close implements net.Conn. The broker learns of it after what is held.
func (c *proxiedConn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	wasClosed := c.closed
	c.closed = true
	if c.held != nil || wasClosed {
		return c.SetReadDeadline(time.Now())
	}
	return c.Conn.Close()
}
