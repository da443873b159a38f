package clienttest

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"sync"

	"github.com/millrace-mq/millrace/broker/group"
	"github.com/millrace-mq/millrace/broker/partition/producers/producerstate"
	"github.com/millrace-mq/millrace/protocol"
)

// Memory is a small in-memory broker. Prefer package brokertest, which runs the real broker, optionally in memory:
// Memory is a separate implementation of part of the protocol. It resolves positions by time to the start, and
// delivers delayed messages at once. It deduplicates the batches of idempotent producers like the real broker, so
// DropConnections causes no duplicates. Consumer groups use the real coordinator's state machine, but a lost member
// is removed sooner.
//
// Bounds: none; messages are never removed.
type Memory struct {
	// immutable
	o    MemoryOptions
	l    net.Listener
	over chan struct{} // closed by Close

	wg sync.WaitGroup

	mu     sync.Mutex
	topics map[string]*memoryTopic // guarded by mu
	conns  map[net.Conn]struct{}   // guarded by mu
	grown  chan struct{}           // guarded by mu: closed and replaced when something was appended
	leases uint64                  // guarded by mu: the ID of the last lease
	groups map[string]*memoryGroup // guarded by mu
	joins  uint64                  // guarded by mu: memberships so far
	clock  uint64                  // guarded by mu: the last append time; it only counts, to order a table's records
	closed bool
}

// MemoryOptions configure a Memory.
type MemoryOptions struct {
	Partitions int  // of topics that are created on demand; 0 = 1
	Discard    bool // acknowledge messages without storing them
}

type memoryTopic struct {
	id    uint64
	parts []*memoryPart
	given map[protocol.SettingID]uint64 // the settings that were named, which have no effect
}

type memoryPart struct {
	frames    []protocol.Frame // stored
	end       uint64
	queues    map[string]*memoryQueue
	producers producerstate.Table
	deleted   bool // with its topic
}

func newMemoryPart() *memoryPart {
	return &memoryPart{producers: producerstate.Table{Limit: protocol.MaxProducers}}
}

// StartMemory starts a Memory on a free loopback port. The caller must close it.
func StartMemory(o MemoryOptions) (*Memory, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	m := &Memory{o: o, l: l, topics: make(map[string]*memoryTopic), conns: make(map[net.Conn]struct{}), grown: make(chan struct{})}
	m.groups, m.over = make(map[string]*memoryGroup), make(chan struct{})
	m.wg.Add(2)
	go m.accept()
	go m.keepGroups()
	return m, nil
}

// Addr is the address that it listens on.
func (m *Memory) Addr() string { return m.l.Addr().String() }

// Close ends all connections and joins all goroutines.
func (m *Memory) Close() {
	m.l.Close()
	m.mu.Lock()
	if !m.closed {
		m.closed = true
		close(m.grown)
		close(m.over)
	}
	m.mu.Unlock()
	m.DropConnections()
	m.wg.Wait()
}

// DropConnections closes all connections; clients may connect again.
func (m *Memory) DropConnections() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for nc := range m.conns {
		nc.Close()
	}
}

// Records counts the records of a topic.
func (m *Memory) Records(topic string) (n uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if t := m.topics[topic]; t != nil {
		for _, p := range t.parts {
			n += p.end
		}
	}
	return n
}

// accept serves each new connection on a goroutine of its own, until the listener is closed.
func (m *Memory) accept() {
	defer m.wg.Done()
	for {
		nc, err := m.l.Accept()
		if err != nil {
			return
		}
		m.mu.Lock()
		if m.closed {
			nc.Close()
		}
		m.conns[nc] = struct{}{}
		m.mu.Unlock()
		c := &memoryConn{m: m, nc: nc, handles: make(map[uint32]*memoryPart), subs: make(map[uint32]*memorySub), gone: make(chan struct{})}
		m.wg.Add(1)
		go c.serve()
	}
}

// obtain returns a topic. With create, it creates a missing one with that many partitions. The caller holds mu.
func (m *Memory) obtain(name string, create bool, partitions int) (*memoryTopic, error) {
	t := m.topics[name]
	if t != nil {
		return t, nil
	}
	if !create {
		return nil, &protocol.Error{Code: protocol.UnknownTopic, Detail: name}
	}
	t = &memoryTopic{id: uint64(len(m.topics) + 1)}
	for range max(1, partitions) {
		t.parts = append(t.parts, newMemoryPart())
	}
	m.topics[name] = t
	return t, nil
}

// resolve converts a position to an offset. A position by time resolves to the start. The caller holds mu.
func (p *memoryPart) resolve(pos protocol.Position) (uint64, error) {
	switch pos.Kind {
	case protocol.PositionEnd:
		return p.end, nil
	case protocol.PositionOffset:
		if pos.Value > p.end {
			return 0, &protocol.Error{Code: protocol.OffsetOutOfRange, Detail: fmt.Sprintf("offset %d", pos.Value), From: 0, To: p.end}
		}
		return pos.Value, nil
	case protocol.PositionLast:
		return p.end - min(p.end, pos.Value), nil
	}
	return 0, nil
}

// memoryConn is one connection.
type memoryConn struct {
	m    *Memory
	nc   net.Conn
	gone chan struct{}

	writeMu sync.Mutex // one frame at a time

	// owned by serve
	handles map[uint32]*memoryPart
	run     protocol.Header
	left    uint32
	frames  []byte // of the run that comes in

	subs   map[uint32]*memorySub // guarded by m.mu
	dead   bool                  // guarded by m.mu: its leases were given back
	pushes []byte                // guarded by m.mu: responses for group members that are not written yet
}

type memorySub struct {
	part   *memoryPart
	handle uint32       // of a queue
	queue  *memoryQueue // nil = a stream
	next   int          // frame
	stop   uint64
	credit int64
	end    bool // nothing more is delivered; what a queue has leased can still be settled

	group       *memoryGroup // of a member; nil = none
	at          group.Partition
	epoch       uint32
	correlation uint64
}

// serve handles the connection's frames until it ends, and then releases its leases and group memberships.
func (c *memoryConn) serve() {
	defer c.m.wg.Done()
	r := protocol.NewReader(c.nc)
	for {
		f, err := r.Next()
		if err == nil {
			err = c.handle(f)
		}
		if err != nil {
			break
		}
	}
	close(c.gone)
	c.nc.Close()
	c.m.mu.Lock()
	delete(c.m.conns, c.nc)
	c.releaseLeases()
	c.leaveGroups()
	c.m.mu.Unlock()
}

func (c *memoryConn) write(b ...[]byte) error {
	c.writeMu.Lock()
	defer c.writeMu.Unlock()
	bufs := net.Buffers(b)
	_, err := bufs.WriteTo(c.nc)
	return err
}

// handle dispatches one frame from the client. An error ends the connection.
func (c *memoryConn) handle(f []byte) error {
	h := protocol.HeaderOf(f)
	switch h.Magic() {
	case protocol.MagicPing:
		var pong protocol.Header
		pong.PutPing(protocol.MagicPong, h.Timestamp(), h.Correlation())
		return c.write(pong[:])
	case protocol.MagicPong:
		return nil
	case protocol.MagicCredit:
		c.m.mu.Lock()
		if s := c.subs[h.Subscription()]; s != nil {
			s.credit += int64(h.RecordCount())
			c.m.wake()
		}
		c.m.mu.Unlock()
		return nil
	case protocol.MagicProduce:
		c.run, c.left, c.frames = *h, h.RunBytes(), c.frames[:0]
		return nil
	case protocol.MagicData:
		return c.data(f)
	case protocol.MagicRequest:
		return c.request(h, f)
	}
	return errors.New("unexpected frame")
}

// wake wakes the goroutines that deliver to subscriptions, because there may be new messages or credit. The caller
// holds mu.
func (m *Memory) wake() {
	if !m.closed {
		close(m.grown)
		m.grown = make(chan struct{})
	}
}

// request answers a REQUEST frame. Deliveries and pushes that the request causes start only after its response is
// written.
func (c *memoryConn) request(h *protocol.Header, f []byte) error {
	end := protocol.HeaderSize + int(h.KeySize())
	m, after, err := c.answer(h, string(f[protocol.HeaderSize:end]), f[end:])
	var payload []byte
	var status protocol.Code
	if err != nil {
		e := protocol.AsError(err)
		status, payload = e.Code, e.AppendTo(nil)
	} else if m != nil {
		payload = m.AppendTo(nil)
	}
	var out protocol.Header
	out.PutResponse(h.Opcode(), status, 0, h.Correlation(), 0, len(payload))
	if err := c.write(out[:], payload); err != nil {
		return err
	}
	if after != nil {
		after()
	}
	c.m.tellMembers()
	return nil
}

// answer carries out a request and returns the payload of its response. after, if not nil, must run once that response
// is written.
func (c *memoryConn) answer(h *protocol.Header, key string, args []byte) (m Message, after func(), err error) {
	c.m.mu.Lock()
	defer c.m.mu.Unlock()
	switch h.Opcode() {
	case protocol.OpHello:
		return &protocol.HelloReply{Version: protocol.Version, Features: protocol.FeatureProducer | protocol.FeatureGroups, MaxRun: protocol.MaxRun, PingMillis: 60_000, Server: "memory"}, nil, nil
	case protocol.OpOpen:
		m, err = c.open(key, args)
	case protocol.OpClose:
		maps.DeleteFunc(c.subs, func(_ uint32, s *memorySub) bool { return s.end && s.handle == h.RequestHandle() })
		delete(c.handles, h.RequestHandle())
	case protocol.OpSubscribe:
		return c.subscribe(h, args)
	case protocol.OpGroupSubscribe:
		return c.subscribeGroup(h, args)
	case protocol.OpGroupJoin:
		return c.join(h, key, args)
	case protocol.OpGroupHeartbeat, protocol.OpGroupReleased, protocol.OpGroupLeave:
		err = c.member(h.Opcode(), key, args)
	case protocol.OpGroupFailing, protocol.OpGroupDeadLetter: // as for queues, it keeps no dead letters
	case protocol.OpCommit:
		m, err = c.m.commit(key, args)
	case protocol.OpCommitted:
		m, err = c.m.committed(key, args)
	case protocol.OpQueueSubscribe:
		return c.consume(h, args)
	case protocol.OpProducerInit:
		m, err = c.initProducer(h.RequestHandle(), args)
	case protocol.OpSettle:
		m, err = c.settle(args)
	case protocol.OpUnsubscribe:
		var u protocol.Unsubscribe
		err = u.Decode(args)
		if s := c.subs[u.Subscription]; s != nil {
			s.end = true
			if s.queue == nil {
				delete(c.subs, u.Subscription)
			}
			c.m.wake()
		}
	case protocol.OpStats:
		m = &protocol.Stats{Items: []protocol.Stat{{Name: "topics", Value: uint64(len(c.m.topics))}}}
	default:
		m, err = c.m.topicRequest(h.Opcode(), key, args)
	}
	return m, nil, err
}

// open answers OPEN with an unused handle, and creates the topic unless the request forbids that.
func (c *memoryConn) open(key string, args []byte) (Message, error) {
	var o protocol.Open
	if err := o.Decode(args); err != nil {
		return nil, err
	}
	t, err := c.m.obtain(key, o.Flags&protocol.OpenNoCreate == 0, c.m.o.Partitions)
	if err != nil {
		return nil, err
	}
	if int(o.Partition) >= len(t.parts) {
		return nil, &protocol.Error{Code: protocol.UnknownPartition, Detail: fmt.Sprintf("%s/%d", key, o.Partition)}
	}
	id := uint32(len(c.handles) + 1)
	for c.handles[id] != nil {
		id++
	}
	p := t.parts[o.Partition]
	c.handles[id] = p
	return &protocol.OpenReply{Handle: id, Partitions: uint32(len(t.parts)), Floor: protocol.LevelNone, MaxMessage: protocol.DefaultMessageBytes, End: p.end}, nil
}

func (c *memoryConn) subscribe(h *protocol.Header, args []byte) (Message, func(), error) {
	var m protocol.Subscribe
	if err := m.Decode(args); err != nil {
		return nil, nil, err
	}
	return c.follow(h, &m, &memorySub{correlation: h.Correlation()})
}

// follow starts a stream subscription s at the position that m asks for. The function that it returns begins the
// deliveries. The caller holds mu.
func (c *memoryConn) follow(h *protocol.Header, m *protocol.Subscribe, s *memorySub) (Message, func(), error) {
	p := c.handles[h.RequestHandle()]
	if p == nil {
		return nil, nil, &protocol.Error{Code: protocol.UnknownHandle}
	}
	start, err := p.resolve(m.From)
	if err != nil {
		return nil, nil, err
	}
	s.part, s.stop, s.credit = p, protocol.NoStop, int64(m.Credit)
	if m.HasTo {
		if s.stop, err = p.resolve(m.To); err != nil {
			return nil, nil, err
		}
	}
	for s.next < len(p.frames) {
		if _, end := p.frames[s.next].Span(); end > start {
			break
		}
		s.next++
	}
	c.subs[m.Subscription] = s
	reply := &protocol.SubscribeReply{Start: start, Stop: s.stop, End: p.end}
	return reply, func() {
		c.m.wg.Add(1)
		go c.pump(m.Subscription, s)
	}, nil
}

// pump is the goroutine of a stream subscription. It sends stored frames as credit allows, until the subscription ends
// or reaches its stop offset.
func (c *memoryConn) pump(id uint32, s *memorySub) {
	defer c.m.wg.Done()
	for {
		var frames []protocol.Frame
		var n int64
		var flags protocol.DeliverFlags
		c.m.mu.Lock()
		over, grown := s.end || c.m.closed, c.m.grown
		for s.next < len(s.part.frames) && n < min(s.credit, protocol.MaxDeliver) {
			f := s.part.frames[s.next]
			if base, _ := f.Span(); base >= s.stop {
				break
			}
			frames, n, s.next = append(frames, f), n+int64(len(f)), s.next+1
		}
		s.credit -= n
		end := s.part.end
		done := s.next == len(s.part.frames) && s.stop <= end
		if s.next < len(s.part.frames) {
			base, _ := s.part.frames[s.next].Span()
			done = base >= s.stop
		}
		lostTopic := s.part.deleted && s.group == nil
		c.m.mu.Unlock()
		if over {
			return
		}
		if lostTopic {
			c.endDeleted(s)
			return
		}
		if done {
			flags |= protocol.DeliverDone
		}
		if len(frames) > 0 || done {
			if err := c.write(DeliverRun(id, flags, end, frames...)); err != nil || done {
				return
			}
			continue
		}
		select {
		case <-grown:
		case <-c.gone:
			return
		}
	}
}

// endDeleted tells a reader that its topic was deleted.
func (c *memoryConn) endDeleted(s *memorySub) {
	payload := (&protocol.Error{Code: protocol.UnknownTopic, Detail: "the topic was deleted"}).AppendTo(nil)
	var h protocol.Header
	h.PutResponse(protocol.OpSubscribe, protocol.UnknownTopic, 0, s.correlation, 0, len(payload))
	_ = c.write(h[:], payload) // serve notices a lost connection
}
