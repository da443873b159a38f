package workload

import (
	"math/rand/v2"
	"sync"
	"time"
)

// slowProxy now and then holds what a process sends. It delivers that later, even if the process has left meanwhile.
type slowProxy struct {
	env     *Env
	name    string
	holding sync.WaitGroup

	mu  sync.Mutex
	rng *rand.Rand
}

// handshakeWrites covers TLS, HELLO and the login. Holding those would only delay the connection.
const handshakeWrites = 5

// nextDelay returns for how long to hold a write; usually 0.
func (p *slowProxy) nextDelay() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.rng.IntN(8) > 0 || !p.env.Loaded() {
		return 0
	}
	return Between(p.rng, 0, OneOf(p.rng, time.Second, 5*time.Second, 5*time.Second, 12*time.Second))
}

// beforeWrite may hold the next write of a connection, and those that follow it.
func (p *slowProxy) beforeWrite(c *DelayingConn) {
	if c.writes.Add(1) <= handshakeWrites {
		return
	}
	delay := p.nextDelay()
	if delay == 0 || !c.Hold() {
		return
	}
	p.env.Note(p.name, "holds what goes to %v for %v", c.RemoteAddr(), delay)
	p.holding.Go(func() {
		Sleep(p.env.running, delay)
		left := c.isClosed()
		p.env.Note(p.name, "delivers what it held, client left %v", left)
		if left {
			p.env.Reach("request delivered after its client has left")
		}
		c.Release(p.env.running)
	})
}
