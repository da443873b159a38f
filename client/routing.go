package client

import (
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// Routing sets whether the client connects to the addresses that the nodes of a cluster advertise. With routing,
// producers, readers and queue consumers talk to each partition's leader, and the client fails over to nodes that Open was
// not given. Without it, or where an advertised address is unreachable, the client's node forwards its traffic.
//
// Routing is on by default, and off by default with Dialer. It has no effect on a standalone broker.
func Routing(on bool) Option {
	return func(c *config) error {
		c.routing = &on
		return nil
	}
}

// Rerouted is of wire.Line.
func (l *pipeline) Rerouted() {
	l.mu.Lock()
	was := l.moving
	if l.moving = l.better() != nil; !l.moving && !was {
		l.mu.Unlock()
		return
	}
	l.leaveWith(false)
}

// better returns the connection that the pipeline should change to, or nil. With mu.
func (l *pipeline) better() *wire.Conn {
	if c := l.p.c.link.Route(l.topic.name, l.partition); c != l.conn && !l.aborted {
		return c
	}
	return nil
}

// move changes the connection once the old one has answered everything, so that nothing can be overtaken. It reports
// whether a fence must be sent first. With mu.
func (l *pipeline) move() (fence bool) {
	if l.flight.Len() > 0 || l.opening || l.num.asking || l.fencing {
		return false
	}
	c := l.better()
	if c != nil && l.unfenced {
		l.fencing = true
		return true
	}
	if l.moving = false; c == nil {
		return false
	}
	l.dropHandle()
	l.conn, l.pulled, l.runBytes = c, false, protocol.MaxRun
	if n := c.Hello.MaxRun; n > 0 {
		l.runBytes = min(l.runBytes, int(n))
	}
	return false
}

// askFence waits for the runs of level none that were written to c, which have no answers. A node executes a request
// about a topic only after the leaders have taken the runs before it.
func (l *pipeline) askFence(c *wire.Conn) {
	c.Start(&wire.Call{Flags: protocol.DescribeIdentity, Then: func(*wire.Call) {
		l.mu.Lock()
		if l.conn == c {
			l.fencing, l.unfenced = false, false
		}
		l.leave()
	}}, protocol.OpTopicDescribe, 0, l.topic.name, nil)
}

// shunFor is how long messages without a key avoid a partition after it was found to have no leader.
const shunFor = 10 * time.Second

// shun notes that the pipeline's partition has no leader.
func (l *pipeline) shun() {
	l.shunUntil.Store(l.p.now() + int64(shunFor))
	l.topic.turn(l.partition)
}

// shunned reports whether messages without a key should avoid a partition.
func (t *topic) shunned(partition uint32) bool {
	lines := t.lines.Load()
	if lines == nil || int(partition) >= len(*lines) || (*lines)[partition] == nil {
		return false
	}
	until := (*lines)[partition].shunUntil.Load()
	return until != 0 && t.p.now() < until
}

// nextLed returns the first partition from start on, among n, that is not shunned; start if all are.
func (t *topic) nextLed(start, n uint32) uint32 {
	for i := range n {
		if partition := (start + i) % n; !t.shunned(partition) {
			return partition
		}
	}
	return start
}

// probeElsewhere learns the number of partitions from one that c's node can serve, while partition 0 has no leader.
func (t *topic) probeElsewhere(c *wire.Conn) {
	if t.known.Load() != 0 || !t.shunned(0) {
		return
	}
	c.AskLed(t.name, func(led wire.Led) {
		if led.First() != 0 && t.known.Load() == 0 {
			t.probe(led.First())
		}
	})
}
