package server

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/broker/server/service"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/operation"
)

// This file passes a client's requests on to the cluster node that must serve them. A handle is a partition that the
// connection has opened, and a run is the batch of messages in one publish. A link is the connection to another node
// that carries one client's traffic, and a forwarder is a goroutine that writes that node's replies to the client.

// route replaces handle.part for a partition that this node did not lead at OPEN.
type route struct {
	topic *broker.Topic
	done  chan struct{} // closed when OPEN has finished; the fields below are set before

	remote *forward.Handle   // the partition is open on another node
	local  *broker.Partition // this node became the leader meanwhile; if both are nil, OPEN failed
}

// finished reports, without waiting, whether the OPEN of the remote partition has succeeded or failed.
func (r *route) finished() bool {
	select {
	case <-r.done:
		return true
	default:
		return false
	}
}

// topic returns the handle's topic, whichever node leads the partition.
func (d *handle) topic() *broker.Topic {
	if d.route != nil {
		return d.route.topic
	}
	return d.part.Topic()
}

// openRemote serves OPEN for a partition that this node does not lead. It registers the handle at once, and has another
// goroutine open the partition at its leader and send the response, so that waiting for a leader does not block the
// connection. If this node becomes the leader meanwhile, the callback opens the partition locally.
func (c *conn) openRemote(r *request, t *broker.Topic, partition uint32) {
	d := c.addHandle(c.freeHandle(), nil)
	to := &route{topic: t, done: make(chan struct{})}
	d.route, r.async = to, true
	c.cluster.opening = append(c.cluster.opening, d)
	answer := request{opcode: r.opcode, correlation: r.correlation}
	c.cluster.Go(func(ctx context.Context) {
		var reply message
		remote, encoded, err := c.cluster.Open(ctx, d.id, topicRef(t), partition, func() error {
			p, err := t.Partition(partition)
			if err != nil {
				return code.Of(err)
			}
			to.local, reply = p, c.openReply(d.id, p)
			return nil
		})
		to.remote = remote
		if remote != nil {
			reply = forward.Encoded(encoded)
		}
		// Requests that use the handle wait for this signal; see awaitRoute.
		close(to.done)
		if err == nil {
			err = c.respond(&answer, c.withSettings(t, reply))
		}
		if err != nil {
			c.server.counts.refusedRequests.Add(1)
			c.out.mu.Lock()
			c.out.putError(answer.opcode, answer.correlation, code.Of(err))
			c.out.mu.Unlock()
		}
		c.kick()
	})
}

// awaitRoute waits until the handle's OPEN has finished, after which the handle is local or remote. If OPEN failed, it
// drops the handle and returns false.
func (c *conn) awaitRoute(d *handle) bool {
	to := d.route
	if to == nil {
		return true
	}
	<-to.done
	switch {
	case to.local != nil:
		d.part, d.route = to.local, nil
	case to.remote == nil:
		c.dropHandle(d)
		return false
	}
	return true
}

// forwardRun is produce for a partition that another node leads. It checks only the run's header, and passes the whole
// run to the leader, which verifies and acknowledges it. used is 0 if the run is still incomplete. A refusal is sent
// from here, after the acks of earlier runs, and the run's bytes are discarded as they arrive.
func (c *conn) forwardRun(d *handle, h *protocol.Header, b []byte) (used int, err error) {
	refused := c.checkRunHeader(d, h, b, d.topic().Settings())
	if refused == nil && d.route.remote.Retired() {
		refused = errStaleHandle
	}
	total := protocol.HeaderSize + int(h.RunBytes())
	if refused == nil && len(b) < total {
		return 0, nil
	}
	if refused == nil {
		refused = c.mayRedriveRun(d, h, b[:total])
	}
	c.lastRun.Store(h.Offset())
	if refused == nil {
		c.sealForLeader(b[protocol.HeaderSize:total])
		c.cluster.Produce(d.route.remote, b[:total])
		return total, nil
	}
	// Wait for the leader's acks of earlier runs, so that the refusal does not overtake them.
	if err := c.cluster.Fence(); err != nil {
		return 0, err
	}
	c.server.service.Monitor.NoteRefusal(d.topic().Name(), 1, refused)
	c.refuseRunNow(d.id, producedRun{sequence: h.Offset(), refused: refused})
	return c.skipFrames(h), nil
}

// forwardSettle forwards a SETTLE to the subscription's leader, and returns false if the subscription is local. In both
// cases it first waits until the earlier runs are acknowledged, so that a job's ack cannot outlive the result that was
// published before it.
func (c *conn) forwardSettle(frame, args []byte) (forwarded bool, err error) {
	if err := c.fence(); err != nil {
		return false, err
	}
	return len(args) >= 4 && c.cluster.Settle(binary.BigEndian.Uint32(args), frame), nil
}

// subscriptionOf returns the id that the client has chosen for the subscription that r starts. ok is false for any
// other request, and for malformed arguments. Most such requests begin with the id, and need no decoding.
func subscriptionOf(r *request) (id uint32, ok bool) {
	switch r.opcode {
	case protocol.OpGroupSubscribe:
		var m protocol.GroupSubscribe
		err := m.Decode(r.args)
		return m.Subscribe.Subscription, err == nil
	case protocol.OpSubscribe, protocol.OpQueueSubscribe, protocol.OpPoolSubscribe:
		if len(r.args) >= 4 {
			return binary.BigEndian.Uint32(r.args), true
		}
	}
	return 0, false
}

// dispatchInCluster runs an authorized request on a cluster node: locally with do, or on the nodes that it concerns. A
// request that is forwarded as it is sets r.async, because the other node's response is passed on later.
func (c *conn) dispatchInCluster(r *request, do handler) (message, error) {
	m := c.cluster
	var err error
	switch op := r.opcode; {
	case operation.Of(op).Route == operation.ByHandle:
		return c.dispatchByHandle(r, do)
	case m.forwarded: // it has reached its node, and runs here
	case forward.Routes(op):
		return c.execute(r)
	case op == protocol.OpUnsubscribe:
		// The methods of m pass a request on if another node has the subscription or coordinates the group, and report
		// whether they did.
		r.async = len(r.args) == 4 && m.Unsubscribe(binary.BigEndian.Uint32(r.args), r.frame)
	case op == protocol.OpGroupJoin, op == protocol.OpGroupCall, op == protocol.OpGroupInspect:
		r.async, err = m.Join(r.frame)
	case op == protocol.OpGroupHeartbeat, op == protocol.OpGroupReleased, op == protocol.OpGroupLeave,
		op == protocol.OpGroupFailing:
		r.async = m.Member(r.frame)
	}
	if r.async || err != nil {
		return nil, err
	}
	return do(c, r)
}

// dispatchByHandle runs a request that names a handle: with do if this node leads the partition, and otherwise by
// forwarding it to the leader. A few requests for a remote handle are answered here: those whose leader is gone, and
// subscriptions that a local follower can serve.
func (c *conn) dispatchByHandle(r *request, do handler) (message, error) {
	m := c.cluster
	d, err := c.lookupHandle(r)
	if err != nil {
		return nil, err
	}
	id, subscribes := subscriptionOf(r)
	// The id may be in use by a forwarded subscription, which this node's own table does not show.
	if subscribes && !m.Vacate(id) {
		return nil, &protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("subscription %d of the connection", id)}
	}
	// A handle without a route belongs to a partition that this node leads.
	if d.route == nil {
		reply, err := do(c, r)
		if err != nil {
			return nil, c.confirmRefusal(d, err)
		}
		return reply, nil
	}
	switch remote := d.route.remote; {
	case r.opcode == protocol.OpClose && len(r.args) == 0:
		c.dropMatching(func(s *subscription) bool { return s.handle == d }) // subscriptions that read this node's replica
		c.dropHandle(d)
		if remote.Retired() {
			return nil, nil
		}
		m.CloseHandle(remote, r.frame)
	case remote.Retired():
		return nil, errStaleHandle
	case subscribes:
		if err := c.maySubscribe(id); err != nil {
			return nil, err
		}
		if err := c.admitGrowth(); err != nil {
			return nil, err
		}
		// The id is reused, so it no longer settles the leases of an earlier local subscription.
		c.endUnsubscribed(func(old *subscription) bool { return old.id == id })
		if reply := c.subscribeAtFollower(r, d); reply != nil {
			return reply, nil
		}
		m.Subscribe(remote, id, r.frame)
	default:
		m.Request(remote, r.frame)
	}
	r.async = true
	return nil, nil
}

// execute runs a request that names a topic or a group on a cluster node. The router sends it to the nodes that have
// the data, together with the user's identity, and combines their replies. The callback runs the request on this node,
// if the router decides so.
func (c *conn) execute(r *request) (message, error) {
	if err := c.cluster.Fence(); err != nil { // a request must observe the runs that preceded it
		return nil, err
	}
	if err := service.CheckArgs(r.forService()); err != nil {
		return nil, err
	}
	ctx, done := c.waitContext(r)
	defer done()
	e := forward.Execution{User: c.user(), Principal: c.principal(), Host: c.host(),
		Opcode: r.opcode, Flags: r.flags, Key: r.key, Args: r.args, Scope: r.scope.String()}
	e.Attempt = binding.AttemptOf(ctx)
	result, err := c.cluster.Execute(ctx, e, func() (forward.Result, error) {
		return encodeResult(c.session().Execute(ctx, r.forService()))
	})
	if err != nil {
		return nil, service.Interrupted(ctx, err)
	}
	return service.Counted{Reply: result.Payload, Items: result.Items}, nil
}

// user returns the name of the connection's user, or "" with auth = off.
func (c *conn) user() string {
	if c.gate == nil {
		return ""
	}
	return c.gate.User()
}

// commitInCluster starts the items of a COMMIT: locally for the partitions that this node leads, and with one call to
// each other leader. An item whose partition has no leader fails at once, because waiting would delay the group
// member's heartbeats on the same connection.
func (c *conn) commitInCluster(t *broker.Topic, m *protocol.Commit, k *commitCall) {
	var elsewhere map[uint64][]int // items by node
	cluster := c.server.options.Cluster
	for i, it := range m.Items {
		p, err := t.Partition(it.Partition)
		// The item has a wrong owner epoch or an offset beyond the end, and will be refused from memory. That memory must
		// not be stale, so the leadership is confirmed first.
		if err == nil && (p.Groups().State(m.Group).Owner.Epoch != it.Epoch || it.Committed > p.PartLog().Visible().Offset) {
			err = c.barrier(p) // the item will be refused from memory, which must not be stale
		}
		if err == nil {
			k.start(p, m, i)
			continue
		}
		switch node := cluster.Leader(t.ID(), it.Partition); {
		case !notLeader(err) || c.cluster.forwarded || node == cluster.Self():
			// The error is final if it has another cause, or if there is no other node to which the item may be sent.
			k.Committed(i, err)
		case node == 0:
			k.Committed(i, forward.Leaderless(topicRef(t), it.Partition))
		case elsewhere == nil:
			elsewhere = map[uint64][]int{node: {i}}
		default:
			elsewhere[node] = append(elsewhere[node], i)
		}
	}
	// Send each leader its items. Its reply lists the refused ones in order, by their index in that share.
	for node, items := range elsewhere {
		share := protocol.Commit{Group: m.Group}
		for _, i := range items {
			share.Items = append(share.Items, m.Items[i])
		}
		c.cluster.Commit(node, t.Name(), k.flags, &share, func(reply *protocol.SettleReply, err error) {
			for at, i := range items {
				outcome := err
				if err == nil && len(reply.Refused) > 0 && int(reply.Refused[0].Item) == at {
					outcome, reply.Refused = reply.Refused[0].Err(), reply.Refused[1:]
				}
				k.Committed(i, outcome)
			}
		})
	}
}

// leaderless returns the error of an item that was refused because its partition has no leader, or nil.
func (k *commitCall) leaderless() *protocol.Error {
	for i := range k.refused {
		if e := k.refused[i].Err(); leadercall.NotSent(e) {
			return e
		}
	}
	return nil
}

// downstream adapts a client's connection to its forward.Session.
type downstream struct{ *conn }

// Origin describes the client to a leader to which its requests are forwarded. The leader uses it in place of HELLO and
// AUTH.
func (c downstream) Origin() forward.Origin {
	return forward.Origin{User: c.user(), Principal: c.principal(), Host: c.host(),
		Addr: *c.remoteAddr.Load(), Client: *c.clientName.Load(), MaxFrame: c.maxFrame, Leaves: c.closesAfterGoAway.Load(),
		Decompresses: c.decompresses.Load(), ReadsLZ4: c.readsLZ4.Load(), ReadsKafka: c.readsKafka.Load(), ObeysKeyHash: true}
}

// Acquire gives a forwarder exclusive use of the client's socket, and waits if another goroutine is writing. It first
// sends the frames that this node has queued, so that they keep their order. It returns false if the connection is
// closing; otherwise the caller must call Release.
func (c downstream) Acquire() bool {
	o := &c.out
	o.mu.Lock()
	if o.owned {
		c.cluster.waitingForwarders++
		o.mu.Unlock()
		<-c.cluster.writeTurn
		o.mu.Lock()
	}
	o.owned = true
	if o.closed || o.finishing {
		c.releaseWriteSide()
		o.mu.Unlock()
		return false
	}
	buf := o.takePending()
	o.room.Signal()
	o.mu.Unlock()
	err := c.sock.Write(buf)
	o.spares.keepFrameBuffer(buf)
	if err != nil {
		c.abort(err)
		c.Release()
	}
	return err == nil
}

// Write sends forwarded bytes.
func (c downstream) Write(b []byte) error {
	err := c.sock.Write(b)
	if len(b) > copyBelow { // a client that reads deliveries is alive; a forwarded ping does not prove that
		c.sock.NoteTaken()
	}
	return err
}

// Release gives up the write side.
func (c downstream) Release() {
	c.out.mu.Lock()
	c.releaseWriteSide()
	c.out.mu.Unlock()
}

// LastRun is the sequence of the client's last run.
func (c downstream) LastRun() uint64 { return c.lastRun.Load() }

// Abort closes the connection.
func (c downstream) Abort(err error) { c.abort(errors.Join(errForwarding, err)) }

var errForwarding = errors.New("server: forwarding failed")

// handOverToForwarder passes the write side from the caller to a waiting forwarder, and reports whether there was one;
// sendBuffer.mu is held.
func (c *conn) handOverToForwarder() bool {
	m := c.cluster
	if m == nil || m.waitingForwarders == 0 {
		return false
	}
	m.waitingForwarders--
	m.writeTurn <- struct{}{}
	return true
}

// manyLinks is the number of links above which their pings become a large part of an idle node's work.
const manyLinks = 256

// forwardKeepAlive tells the client's leaders of its PING or PONG. Clients ping every two seconds to check this node, so
// a node with many links passes on only as many pings as the leaders need.
func (c *conn) forwardKeepAlive(m protocol.Magic) {
	s := c.server
	now := s.tick.Load()
	recent := now-c.cluster.aliveAt < int64(s.options.Ping)*3/4
	if m == protocol.MagicPing && recent && s.router.Links() > manyLinks {
		return
	}
	c.cluster.aliveAt = now
	c.cluster.Alive()
}
