package server

import (
	"cmp"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/broker/server/service"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// doConns returns one page of the server's connections, in the order of their ids.
func doConns(c *conn, r *request) (message, error) {
	var m adminwire.ConnsList
	if err := m.Decode(r.args); err != nil {
		return nil, err
	}
	list := slices.DeleteFunc(c.server.snapshot(nil), func(c *conn) bool { return c.id <= m.After })
	slices.SortFunc(list, func(a, b *conn) int { return cmp.Compare(a.id, b.id) })
	n := min(len(list), adminwire.MaxConns)
	reply := adminwire.ConnsReply{More: n < len(list)}
	for _, one := range list[:n] {
		reply.Items = append(reply.Items, one.describe())
	}
	return service.Counted{Reply: &reply, Items: n}, nil
}

// describe returns the connection's entry for CONNS. The byte counts come from the kernel, so only the handle count is
// maintained just for this. Any goroutine may call it.
func (c *conn) describe() adminwire.Conn {
	now := int64(time.Since(c.server.start))
	kernel := c.sock.Kernel()
	d := adminwire.Conn{ID: c.id, Peer: c.peer(), Legacy: c.established.Load() && !c.native.Load(), Opcode: protocol.Opcode(c.lastOpcode.Load()),
		AgeMillis: millisSince(now, c.createdAt), IdleMillis: millisSince(now, c.lastReadAt.Load()), BytesIn: kernel.In, BytesOut: kernel.Out,
		Handles: uint32(c.numHandles.Load()), Consumers: uint32(c.numConsumers.Load()), Memberships: uint32(c.numMemberships.Load())}
	if name := c.clientName.Load(); name != nil {
		d.Client = *name
	}
	if c.gate != nil && c.gate.Identity() != nil {
		d.User = c.gate.Identity().User
	}
	o := &c.out
	o.mu.Lock()
	d.Subscriptions, d.Pending, d.Unanswered = uint32(len(o.subs)), uint64(len(o.pending))+kernel.Unsent, uint32(o.unacked)
	closing := o.closed || o.finishing
	o.mu.Unlock()
	switch {
	case closing:
		d.State = adminwire.ConnClosing
	case !c.established.Load():
		d.State = adminwire.ConnGreeting
	case c.sock.Stalled() != 0 && now-c.sock.Stalled() > int64(time.Second):
		// Stalled is the time since which a write has been waiting for the peer.
		d.State = adminwire.ConnStalled
	default:
		d.State = adminwire.ConnServing
	}
	return d
}

func millisSince(now, then int64) uint64 { return uint64(max(0, now-then) / int64(time.Millisecond)) }

// doKill serves KILL, which closes a connection for an operator. The close happens after the response, because the
// connection may be the operator's own.
func doKill(c *conn, r *request) (message, error) {
	var m adminwire.Kill
	if err := m.Decode(r.args); err != nil {
		return nil, err
	}
	c.server.mu.Lock()
	victim := c.server.conns[m.ID]
	c.server.mu.Unlock()
	if victim == nil {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "no such connection", Actual: m.ID, Setting: "id", Hint: "millrace conns lists the connections"}
	}
	r.afterResponse = victim.kill
	return nil, nil
}

// kill closes a connection for an operator. The client has lingerTime to read the GOAWAY, and may reconnect.
func (c *conn) kill() {
	c.setCloseReason(metrics.ClosedKilled)
	if c.native.Load() {
		c.goAway(&protocol.Error{Code: protocol.ShuttingDown, Detail: "an operator closed the connection"})
	}
	c.lingerSince.Store(c.server.tick.Load())
	c.finish()
}

// Progress returns the progress of the drain, which is the server's graceful shutdown. It counts the connections that
// remain and their unfinished work, leaving out those that only watch the drain.
func (s *Server) Progress() adminwire.DrainReply {
	var d adminwire.DrainReply
	for _, c := range s.snapshot(nil) {
		if c.observesDrain.Load() {
			continue
		}
		d.Connections++
		d.Consumers += uint32(c.numConsumers.Load())
		d.Memberships += uint32(c.numMemberships.Load())
		c.out.mu.Lock()
		d.Unanswered += uint32(c.out.unacked)
		c.out.mu.Unlock()
	}
	switch p := s.options.Process; {
	case s.draining.Load():
		d.State = adminwire.DrainLeaves
		d.LeftMillis = millisSince(s.drainDeadline.Load(), s.tick.Load())
	case p != nil && p.Draining():
		d.State = adminwire.DrainAsked
	}
	return d
}

// doDrain reports the progress of the drain, and starts it if the request says so. The connection is marked as an
// observer, so that the drain closes it last.
func doDrain(c *conn, r *request) (message, error) {
	var m adminwire.Drain
	if err := m.Decode(r.args); err != nil {
		return nil, err
	}
	process := c.server.options.Process
	if err := service.RequireProcess(process, r.opcode); m.Begin && err != nil {
		return nil, err
	}
	if !c.observesDrain.Swap(true) {
		c.server.observers.Add(1)
	}
	if m.Begin {
		c.log().Info("drain requested")
		process.Drain()
	}
	reply := c.server.Progress()
	return &reply, nil
}
