package kafka

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

// Producers that send small requests to a standalone broker share a connection to it, so that one system call carries the
// batches or acknowledgements of many. Inside a node, its publish loops serve such producers instead.
const (
	minPooled = 4  // producers for which a pool connects
	maxPooled = 64 // producers of a pool

	maxPooledRequest  = 4 << 10  // bytes of batches
	maxPooledExpanded = 64 << 10 // bytes of their frames without compression
	maxPooledWriters  = 128      // of a producer, which keeps a full pool within the broker's default limit on handles

	// A producer joins after poolStreak small requests in a row. Moving opens its partitions again, so the number doubles
	// each time that it leaves.
	poolStreak    = 16
	maxDepartures = 10
)

// pool is a set of producers that share one connection to the broker, which they can because they have the same rights.
type pool struct {
	as     upstream.Credentials
	link   atomic.Pointer[native.Conn] // nil until it has connected
	failed atomic.Bool                 // it could not connect

	// guarded by pools.mu
	members int
	dialed  bool
}

// retired reports whether the pool's connection has failed or ended, or the broker drains.
func (p *pool) retired() bool {
	link := p.link.Load()
	if link == nil {
		return p.failed.Load()
	}
	select {
	case <-link.Retired():
		return true
	default:
		return false
	}
}

// pools has the pools that take new members. The zero value is empty. It is safe for concurrent use.
type pools struct {
	mu     sync.Mutex
	newest map[upstream.Credentials]*pool
}

// join adds a producer to the newest pool for its credentials, and starts a new pool if that one is full or its
// connection has ended. A shared connection pays only from minPooled producers on, so dial is true once, for the
// producer that reaches this number and must then connect the pool.
func (t *pools) join(as upstream.Credentials) (p *pool, dial bool) {
	// Each client has its own Keys, so that field must not be part of the key.
	as.Keys = nil
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.newest == nil {
		t.newest = map[upstream.Credentials]*pool{}
	}
	p = t.newest[as]
	if p == nil || p.members == maxPooled || p.retired() {
		p = &pool{as: as}
		t.newest[as] = p
	}
	p.members++
	dial = !p.dialed && p.members >= minPooled
	p.dialed = p.dialed || dial
	return p, dial
}

// leave removes a member. The last one closes the connection. p may be nil.
func (t *pools) leave(p *pool) {
	if p == nil {
		return
	}
	t.mu.Lock()
	p.members--
	empty := p.members == 0
	if empty && t.newest[p.as] == p {
		delete(t.newest, p.as)
	}
	t.mu.Unlock()
	if link := p.link.Load(); empty && link != nil {
		link.Close()
	}
}

// pooling is a producer's use of a pool. It belongs to the goroutine that reads the client's connection.
type pooling struct {
	pool       *pool        // nil = it is no member
	link       *native.Conn // on which its writers are opened; nil = its own
	streak     int          // small requests in a row
	departures int

	// Of the last request:
	expanded int  // bytes of its frames without compression
	excluded bool // by a schema or a quota of connections
}

// observe notes a batch's size without compression, and whether its topic or user rules out a shared connection. Both
// are known only after the conversion, so choosePool acts on them at the next request.
func (m *pooling) observe(b *batch) {
	m.excluded = m.excluded || b.Partition.Items&(schemawire.OpenedIsolate|schemawire.OpenedConnectionQuota) != 0
	if b.form == unchanged {
		m.expanded += len(b.records)
		return
	}
	// Counting stops beyond the limit, since choosePool only compares with that.
	for rest := b.Bytes[protocol.HeaderSize:]; len(rest) > 0 && m.expanded <= maxPooledExpanded; {
		f := firstFrame(rest)
		m.expanded += f.DecompressedSize()
		rest = rest[len(f):]
	}
}

// choosePool decides whether a request with size bytes of batches uses a shared connection to the broker. A producer
// joins a pool after a streak of small requests, and moves to the pool's connection once that exists. It leaves at the
// first request that could delay the other members, or when the pool's connection ends.
func (c *conn) choosePool(ctx context.Context, size int) {
	m := &c.producer.pooling
	m.streak++
	// A request without a converted batch has not shown whether the user has a quota.
	unknown := m.pool == nil && m.expanded == 0
	large := size > maxPooledRequest || m.expanded > maxPooledExpanded || len(c.producer.writers) > maxPooledWriters
	if unknown || large || m.excluded || m.pool != nil && m.pool.retired() {
		m.streak = 0
	}
	m.expanded, m.excluded = 0, false
	switch {
	case m.pool == nil:
		// Moving opens all partitions again, so the streak that it takes doubles each time that the producer has left.
		if m.streak == poolStreak<<m.departures {
			m.pool = c.joinPool(ctx)
		}
	// The streak was broken, so the producer leaves the pool and returns to its own connection.
	case m.streak == 0:
		c.moveWriters(nil)
		c.server.pools.leave(m.pool)
		*m = pooling{departures: min(m.departures+1, maxDepartures)}
	default:
		c.moveWriters(m.pool.link.Load())
	}
}

// joinPool adds the producer to the pool for its credentials, and connects the pool if it now has enough members. It
// returns nil if the client needs a connection of its own: after a SCRAM login, in a cluster, or if each connection
// tells the broker its client's address, as it does inside a node.
func (c *conn) joinPool(ctx context.Context) *pool {
	as, target := c.broker.credentials(), c.server.config.Broker
	if as == nil || c.broker.clustered() || target.TellsAddresses(false) {
		return nil
	}
	p, dial := c.server.pools.join(*as)
	if !dial {
		return p
	}
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	var link *native.Conn
	nc, err := target.Open(ctx, upstream.AnyNode, *as)
	if err == nil {
		link, err = native.ConnectShared(ctx, nc, clientName)
	}
	if err != nil {
		p.failed.Store(true)
		c.server.log.Info("cannot open a shared connection, so these producers keep their own", "user", c.user, "error", err)
	}
	p.link.Store(link)
	return p
}

// moveWriters switches the producer to another connection to the broker: a shared one, or its own if link is nil. It
// waits for the requests in flight and closes the open partitions, which the next request opens again on the new
// connection.
func (c *conn) moveWriters(link *native.Conn) {
	if link == c.producer.pooling.link {
		return
	}
	c.unanswered.Wait() // the broker keeps the order of batches only within a connection
	c.producer.pooling.link = link
	c.producer.closePartitions()
}

// closePartitions makes each writer open its partition again. No request is in flight.
func (p *producer) closePartitions() {
	for _, w := range p.writers {
		w.partition.Close()
		w.partition = nil
	}
}

// openPooled opens a partition on pooled, the connection that several producers share. It uses the client's own
// connection instead if pooled is nil, if opening fails there, or if the topic's messages are costly to check and would
// delay the other producers.
func (b *broker) openPooled(ctx context.Context, name partitionName, pooled *native.Conn) (*native.Partition, error) {
	if pooled != nil {
		p, err := pooled.Open(ctx, name.topic, uint32(name.partition))
		if err == nil && p.Items&schemawire.OpenedIsolate == 0 {
			return p, nil
		}
		p.Close()
	}
	return b.open(ctx, name)
}
