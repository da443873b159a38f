package server

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/broker/server/gate"
	"github.com/millrace-mq/millrace/broker/server/service"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/nodeop"
	"github.com/millrace-mq/millrace/protocol/operation"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// ServeForwarded serves a connection that another node of the cluster opened for one of its clients. The caller has
// authenticated that node. ServeForwarded takes ownership of nc and returns at once. Such connections do not count
// against Options.Connections, because their clients count on the node they are connected to.
func (s *Server) ServeForwarded(nc net.Conn) {
	s.mu.Lock()
	if s.closing || s.router == nil {
		s.mu.Unlock()
		nc.Close()
		return
	}
	s.lastConnID++
	s.forwarded++
	c := newConn(s, nc, s.lastConnID)
	c.cluster.forwarded = true
	s.conns[c.id], s.active[c.id] = c, c
	s.numConns.Add(1)
	s.handshaking.Add(1)
	s.readers.Add(1)
	s.mu.Unlock()
	go s.serveConn(c)
}

// serveForwarded serves a connection that another node has opened on behalf of one of its clients. That node has
// already done HELLO and AUTH, so the first frame gives the client's name, features and user instead. The connection is
// then served as if it were the client's own, in the native protocol or as a HermitMQ consumer.
func (c *conn) serveForwarded() error {
	origin, err := c.readOrigin()
	if err != nil {
		return err
	}
	name := service.Printable(origin.Client) + " (forwarded)"
	c.clientName.Store(&name)
	c.remoteAddr.Store(&origin.Addr)
	c.helloDone, c.maxFrame = true, origin.MaxFrame
	c.closesAfterGoAway.Store(origin.Leaves)
	c.decompresses.Store(origin.Decompresses)
	c.readsLZ4.Store(origin.ReadsLZ4)
	c.readsKafka.Store(origin.ReadsKafka)
	c.native.Store(origin.Legacy == nil)
	if c.gate != nil {
		c.gate.SetHost(origin.Host)
		if err := c.server.assumeUser(c.server.lifetime, c.gate, cmp.Or(origin.Principal, origin.User)); err != nil {
			return err
		}
	}
	c.markEstablished()
	if origin.Legacy == nil {
		return c.serveNative()
	}
	// The client is a HermitMQ consumer.
	t, err := c.server.broker.Topic(origin.Legacy.Topic)
	if err != nil {
		return err
	}
	p, err := t.Partition(origin.Legacy.Partition)
	if err != nil {
		return err
	}
	return c.legacyConsume(p, origin.Legacy.Group, origin.Resume)
}

// readOrigin reads the first frame of a forwarded connection, in which the other node describes its client.
func (c *conn) readOrigin() (origin forward.Origin, err error) {
	for {
		b := c.in.Bytes()
		n, err := protocol.Bounds{}.Size(b)
		if err != nil {
			return origin, err
		}
		if n > 0 && n <= len(b) {
			if h := protocol.HeaderOf(b); h.Magic() != protocol.MagicRequest || h.Opcode() != nodeop.Attach {
				return origin, errors.New("server: a forwarded connection does not name its client")
			}
			c.in.Discard(n)
			err = origin.Decode(b[protocol.HeaderSize:n])
			return origin, err
		}
		if err := c.fill(); err != nil {
			return origin, err
		}
	}
}

// assumeUser gives g the rights of a user whom another node has authenticated. If the user is unknown, it refreshes the
// metadata and tries once more.
func (s *Server) assumeUser(ctx context.Context, g *gate.Gate, user string) error {
	if err := g.Assume(user); err == nil || s.options.Cluster == nil {
		return err
	}
	if !forward.Refresh(ctx, s.options.Cluster) {
		return errUnconfirmedLogin
	}
	return g.Assume(user)
}

// linkRequest serves the requests by which another node controls a connection that it forwards. Open opens a partition,
// Quiesce stops deliveries for a drain, and Retire removes the handles whose 4-byte ids are in the arguments. Every
// request but Open is answered only after all earlier publishes and SETTLEs are, so the other node can also use it to
// wait for those.
func (c *conn) linkRequest(r *request) (message, error) {
	switch r.opcode {
	case nodeop.Open:
		return c.openForwarded(r)
	case nodeop.Quiesce:
		c.out.mu.Lock()
		c.out.stopDeliveries()
		c.out.mu.Unlock()
	}
	c.flush()
	c.awaitReplies()
	for ids := r.args; r.opcode == nodeop.Retire && len(ids) >= 4; ids = ids[4:] {
		if d := c.handles[binary.BigEndian.Uint32(ids)]; d != nil {
			c.retire(d)
		}
	}
	return nil, nil
}

// openForwarded is OPEN under a handle number that the other node chose. That node has checked the user's rights and
// created the topic.
func (c *conn) openForwarded(r *request) (message, error) {
	var m forward.Open
	if err := m.Decode(r.args); err != nil {
		return nil, err
	}
	if r.handle == 0 || c.handles[r.handle] != nil {
		return nil, &protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("handle %d", r.handle)}
	}
	if err := c.mayOpen(); err != nil {
		return nil, err
	}
	t, err := c.server.topicWithID(c.server.lifetime, string(r.key), m.Topic)
	if err != nil {
		return nil, err
	}
	p, err := t.Partition(m.Partition)
	if err != nil {
		return nil, err
	}
	return c.openReply(c.addHandle(r.handle, p).id, p), nil
}

// topicWithID returns the topic that another node names by name and id. If the ids differ, this node may be behind, so
// it refreshes its metadata first. If the topic has really been deleted or replaced, the error is NOT_LEADER, which
// makes the other node resolve the name again.
func (s *Server) topicWithID(ctx context.Context, name string, id uint64) (*broker.Topic, error) {
	t, err := s.broker.Topic(name)
	if err == nil && t.ID() != id {
		forward.Refresh(ctx, s.options.Cluster)
		t, err = s.broker.Topic(name)
	}
	if errors.Is(err, code.ErrUnknownTopic) || err == nil && t.ID() != id {
		return nil, &protocol.Error{Code: protocol.NotLeader, Detail: fmt.Sprintf("topic %s was deleted", name)}
	}
	return t, err
}

// serveExecution is the handler of nodeop.Execute, by which a node has a client's request run where the data is. It
// decodes the request, runs it, and encodes the result. The sender has authorized the request, and may be this node
// itself.
func (s *Server) serveExecution(ctx context.Context, payload []byte) ([]byte, error) {
	var e forward.Execution
	if err := e.Decode(payload); err != nil {
		return nil, err
	}
	result, err := s.runExecution(ctx, &e)
	if err != nil {
		return nil, code.Of(service.Interrupted(ctx, err))
	}
	return result.Encode(), nil
}

// runExecution runs a request that another node has received and authorized, with the rights of that node's user. A
// node may have lost its leadership without knowing it yet, and would then answer from stale state. So the opcode
// decides whether the leadership is confirmed before the request, after it, or not at all.
func (s *Server) runExecution(ctx context.Context, e *forward.Execution) (result forward.Result, err error) {
	if !forward.Routes(e.Opcode) {
		return result, &protocol.Error{Code: protocol.Unsupported, Detail: e.Opcode.String() + " from another node"}
	}
	if c := s.options.Cluster; e.Coordinator && c.MetaLeader() != c.Self() {
		return result, &protocol.Error{Code: protocol.NotLeader, Detail: "this node is not the metadata leader"}
	}
	scope, err := binding.Parse(e.Opcode, e.Scope)
	// This process was suspended a moment ago, so the request may be very late. Refuse it if it could then do harm.
	if err == nil && binding.HarmfulIfLate(e.Opcode, e.Flags, e.Args) && s.checkResumed() != nil {
		err = binding.ErrLeaderResumed
	}
	if err != nil {
		return result, err
	}
	// The leaders of a merged request only read, and the node that asks them makes the change.
	if e.Attempt.Request != 0 && operation.Of(e.Opcode).Route != operation.Merged && binding.Numbered(e.Opcode, e.Flags, e.Args) {
		// Another leader may have executed a repeat of this request, so the metadata is brought up to date first.
		forward.Refresh(ctx, s.options.Cluster)
		scope = scope.WithAttempt(e.Attempt)
	}
	ctx = binding.With(ctx, scope)
	var g *gate.Gate
	if s.options.Auth {
		g = gate.New(s.options.Guard, remoteSite{s}, &s.counts.authHashes)
		g.SetHost(e.Host)
		if err := s.assumeUser(ctx, g, cmp.Or(e.Principal, e.User)); err != nil {
			return result, err
		}
	}
	led, err := s.ledPartitions(ctx, e)
	if err != nil {
		return result, err
	}
	// confirm checks that this node still leads a partition. For requests that only read, a read barrier is enough.
	confirm := func(p *broker.Partition) error { return barrier(ctx, p) }
	switch e.Opcode {
	case protocol.OpOffsets, protocol.OpTrace, protocol.OpPeek, protocol.OpDeadLetterList, protocol.OpProducerList:
		confirm = func(p *broker.Partition) error { _, err := readBarrier(ctx, p); return err }
	}
	// Before the request: make sure that it sees everything that is committed.
	switch e.Opcode {
	case protocol.OpOffsets:
		if e.Flags&protocol.OffsetsUnconfirmed != 0 {
			break
		}
		if err := forward.Concurrently(led, confirm); err != nil {
			return result, err
		}
	// A former leader would show an operator no transaction to end.
	case protocol.OpProducerList:
		if err := forward.Concurrently(led, confirm); err != nil {
			return result, err
		}
	// These requests may name a message that was just acknowledged and is not visible yet. Only the partitions that may
	// have such messages need the barrier.
	case protocol.OpTrace, protocol.OpPeek, protocol.OpDeadLetterList, protocol.OpSeek:
		ahead := slices.DeleteFunc(slices.Clone(led), func(p *broker.Partition) bool { return !p.LeaderAcks().MayBeAhead() })
		if err := forward.Concurrently(ahead, confirm); err != nil {
			return result, err
		}
	// These replies also show settings, which come from the metadata.
	case protocol.OpSubscriptionShow, protocol.OpSubscriptionList, protocol.OpTopicDescribe:
		forward.Refresh(ctx, s.options.Cluster) // they show settings too
	// The asking node makes the change. A leader only checks its partitions, and confirms the leadership because a former
	// leader lacks the newest message IDs.
	case protocol.OpTopicAlter:
		var changes protocol.TopicSettings
		if err := changes.Decode(e.Args); err != nil || len(led) == 0 {
			return result, err
		}
		if err := led[0].Topic().CheckRerouting(changes, settingrules.Reordering(e.Flags)); err != nil {
			return result, err
		}
		return result, forward.Concurrently(led, confirm) // a former leader lacks the newest IDs
	}
	result, err = encodeResult(s.service.Session(g).Execute(ctx, service.Request{Opcode: e.Opcode, Flags: e.Flags, Key: e.Key, Args: e.Args}))
	if err != nil {
		return result, err
	}
	// After the request: make sure that the answer still holds.
	switch e.Opcode {
	// "No longer waiting" is answered from local state, so confirm the leadership.
	case protocol.OpScheduleCancel, protocol.OpScheduleMove, protocol.OpScheduleFireNow,
		protocol.OpScheduleCancelMany, protocol.OpScheduleMoveMany, protocol.OpScheduleCancelJob:
		if forward.Concurrently(led, confirm) != nil {
			return result, &protocol.Error{Code: protocol.UnknownOutcome, Detail: "the partition's leader changed during the request"}
		}
	case protocol.OpCommitted: // afterwards, because memory also has the commits that are not replicated yet
		return result, forward.Concurrently(led, confirm)
	default:
		// A request with an effect has committed its change, and NOT_LEADER would claim that it had none, so the answer
		// stands. A compaction is the exception, because it ends with the leadership.
		if e.Opcode != protocol.OpTopicCompact && rpc.HasEffect(e.Opcode, e.Flags, e.Args) {
			break // the change is committed, and NOT_LEADER would say that it had no effect
		}
		// If this node has lost a partition during the request, the reply may lack that partition's data.
		for _, p := range led {
			if notLeader(p.PartLog().Gone()) { // the reply may lack this partition's data
				return result, errLeaderChanged
			}
		}
	}
	return result, nil
}

// ledPartitions returns the partitions for which another node has sent a request here. If this node no longer leads one
// of them, the error is NOT_LEADER, so that the sender looks for the leader again.
//
// Errors: NOT_LEADER unless this node leads them all.
func (s *Server) ledPartitions(ctx context.Context, e *forward.Execution) (led []*broker.Partition, err error) {
	if len(e.Partitions) == 0 {
		return nil, nil
	}
	t, err := s.topicWithID(ctx, string(e.Key), e.Topic)
	if err != nil {
		return nil, err
	}
	for _, n := range e.Partitions {
		p, err := t.Partition(n)
		if notLeader(err) {
			return nil, err
		}
		if err == nil { // the request reports other failures in its own way
			led = append(led, p)
		}
	}
	return led, nil
}

// encodeResult converts a reply of the service to the form in which it travels between nodes.
func encodeResult(reply service.Reply, err error) (result forward.Result, _ error) {
	if err != nil {
		return result, code.Of(err)
	}
	if counted, ok := reply.(service.Counted); ok {
		result.Items = counted.Items
	}
	if reply != nil {
		result.Payload = reply.AppendTo(nil)
	}
	return result, nil
}

// remoteSite is the gate.Site of an execution, whose gate only filters the reply.
type remoteSite struct{ server *Server }

// TopicOf refuses: an execution has no handles.
func (remoteSite) TopicOf(uint32) (string, error) { return "", protocol.UnknownHandle }

// Exists reports whether there is a topic of that name.
func (r remoteSite) Exists(topic string) bool { return r.server.service.TopicExists(topic) }

// Subscribed is needed only to authorize a request, which the other node has done.
func (remoteSite) Subscribed(_, _ string) bool { return false }

// From is the peer of audit events.
func (remoteSite) From() (netip.Addr, string) { return netip.Addr{}, "another node" }

// Clock is the broker's time in nanoseconds since 1970.
func (r remoteSite) Clock() int64 { return r.server.now() }
