package clienttest

import (
	"time"

	"github.com/millrace-mq/millrace/broker/group"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// memoryGroup is a consumer group: the real coordinator's state machine, and the state that a real broker keeps in its
// logs.
type memoryGroup struct {
	machine *group.Group
	told    map[string]int           // partitions of topics that the machine knows
	members map[uint64]*memoryMember // by connection, as the machine names it
	state   map[group.Partition]*memoryOwned
}

// memoryOwned is a group's owner epoch and committed offset in one partition.
type memoryOwned struct {
	epoch     uint32
	committed uint64
}

// memoryMember is a membership on a connection.
type memoryMember struct {
	conn        *memoryConn
	id          uint64
	correlation uint64 // of its GROUP_JOIN
	begun       bool   // its GROUP_JOIN is answered
	early       []byte // pushes that must wait for that answer
}

const (
	groupTick  = 5 * time.Millisecond
	groupGrace = int64(200 * time.Millisecond) // for a member whose connection ended
	groupNever = ^uint64(0)                    // the committed offset of a group that has never committed
)

// Committed returns a group's committed offset in a partition; ok is false if it never committed.
func (m *Memory) Committed(groupName, topic string, partition int) (offset uint64, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if g := m.groups[groupName]; g != nil {
		offset = g.at(group.Partition{Topic: topic, Number: uint32(partition)}).committed
		return offset, offset != groupNever
	}
	return 0, false
}

// keepGroups is the goroutine that advances the groups' state machines, so that their timeouts expire.
func (m *Memory) keepGroups() {
	defer m.wg.Done()
	tick := time.NewTicker(groupTick)
	defer tick.Stop()
	for {
		select {
		case <-m.over:
			return
		case now := <-tick.C:
			m.mu.Lock()
			for _, g := range m.groups {
				m.review(g, now.UnixNano())
				m.carryOut(g, g.machine.Tick(now.UnixNano()))
			}
			m.mu.Unlock()
			m.tellMembers()
		}
	}
}

// review tells a group's state machine about topics whose number of partitions has changed. The caller holds mu.
func (m *Memory) review(g *memoryGroup, now int64) {
	for name, told := range g.told {
		count := 0
		if t := m.topics[name]; t != nil {
			count = len(t.parts)
		}
		if count == told {
			continue
		}
		if events, err := g.machine.Topic(now, name, count, g.owners(name, count)); err == nil {
			g.told[name] = count
			m.carryOut(g, events)
		}
	}
}

// owners are the newest epochs of a topic's partitions. The caller holds mu.
func (g *memoryGroup) owners(topic string, count int) []group.Owner {
	list := make([]group.Owner, count)
	for i := range list {
		list[i].Epoch = g.at(group.Partition{Topic: topic, Number: uint32(i)}).epoch
	}
	return list
}

func (g *memoryGroup) at(p group.Partition) *memoryOwned {
	o := g.state[p]
	if o == nil {
		o = &memoryOwned{committed: groupNever}
		g.state[p] = o
	}
	return o
}

// obtainGroup finds or makes a group. The caller holds mu.
func (m *Memory) obtainGroup(name string) *memoryGroup {
	g := m.groups[name]
	if g == nil {
		c := group.DefaultConfig()
		c.Grace, c.Gather = groupGrace, int64(groupTick)
		g = &memoryGroup{machine: group.New(name, c), told: make(map[string]int),
			members: make(map[uint64]*memoryMember), state: make(map[group.Partition]*memoryOwned)}
		m.groups[name] = g
	}
	return g
}

// join answers GROUP_JOIN. The caller holds mu.
func (c *memoryConn) join(h *protocol.Header, name string, args []byte) (Message, func(), error) {
	var j protocol.GroupJoin
	if err := j.Decode(args); err != nil {
		return nil, nil, err
	}
	details, err := kafkawire.GroupDetailsOf(&j)
	if err != nil {
		return nil, nil, err
	}
	g, now := c.m.obtainGroup(name), time.Now().UnixNano()
	for _, topic := range j.Topics {
		t, err := c.m.obtain(topic, true, c.m.o.Partitions)
		if err != nil {
			return nil, nil, err
		}
		if g.told[topic] == len(t.parts) && g.machine.Knows(topic) {
			continue
		}
		events, err := g.machine.Topic(now, topic, len(t.parts), g.owners(topic, len(t.parts)))
		if err != nil {
			return nil, nil, err
		}
		g.told[topic] = len(t.parts)
		c.m.carryOut(g, events)
	}
	c.m.joins++
	number, k := c.m.joins, &memoryMember{conn: c, id: j.Member, correlation: h.Correlation()}
	g.members[number] = k
	events, err := g.machine.Join(now, group.Join{Member: j.Member, Connection: number, Instance: j.Instance,
		Client: details.Client, Topics: j.Topics,
		Session: int64(j.SessionMillis) * int64(time.Millisecond), Patient: j.Flags&protocol.GroupPatient != 0, Returns: j.Flags&protocol.GroupReturns != 0, Held: grantsOf(j.Held)})
	if err != nil {
		delete(g.members, number)
		return nil, nil, err
	}
	c.m.carryOut(g, events)
	reply := groupTimes()
	reply.Epoch = g.machine.Epoch()
	return &reply, func() {
		c.m.mu.Lock()
		k.begun = true
		c.pushes = append(c.pushes, k.early...)
		k.early = nil
		c.m.mu.Unlock()
	}, nil
}

// groupTimes returns a push with only the session, heartbeat and handoff times set.
func groupTimes() protocol.GroupPush {
	return protocol.GroupPush{SessionMillis: 6000, HeartbeatMillis: 2000, GraceMillis: 300, HandoffMillis: 300_000}
}

// member handles a member's GROUP_HEARTBEAT, GROUP_RELEASED or GROUP_LEAVE. The caller holds mu.
func (c *memoryConn) member(op protocol.Opcode, name string, args []byte) error {
	var beat protocol.GroupHeartbeat
	var released protocol.GroupReleased
	var err error
	if op == protocol.OpGroupHeartbeat {
		err = beat.Decode(args)
	} else if err = released.Decode(args); err == nil {
		beat.Member = released.Member
	}
	if err != nil {
		return err
	}
	g, number := c.m.groups[name], uint64(0)
	if g != nil {
		for n, k := range g.members {
			if k.conn == c && k.id == beat.Member {
				number = max(number, n)
			}
		}
	}
	if number == 0 {
		return &protocol.Error{Code: protocol.Fenced, Detail: "no member of group " + name, Hint: "join again"}
	}
	now := time.Now().UnixNano()
	var events []group.Event
	switch op {
	case protocol.OpGroupHeartbeat:
		events, err = g.machine.Heartbeat(now, group.Heartbeat{Member: beat.Member, Connection: number, Sequence: beat.Sequence, Told: beat.Told, Held: grantsOf(beat.Held)})
	case protocol.OpGroupReleased:
		events, err = g.machine.Released(now, group.Released{Member: beat.Member, Connection: number, Items: grantsOf(released.Items)})
	default:
		delete(g.members, number)
		events, err = g.machine.Leave(now, beat.Member, number)
	}
	c.m.carryOut(g, events)
	return err
}

// leaveGroups tells groups that a connection ended. The caller holds mu.
func (c *memoryConn) leaveGroups() {
	for _, g := range c.m.groups {
		for n, k := range g.members {
			if k.conn == c {
				delete(g.members, n)
				c.m.carryOut(g, g.machine.Disconnected(time.Now().UnixNano(), k.id, n))
			}
		}
	}
}

// carryOut performs the events that a group's state machine has returned: it records new owners, and queues pushes and
// errors for members. Recording an owner can cause further events. The caller holds mu.
func (m *Memory) carryOut(g *memoryGroup, events []group.Event) {
	for len(events) > 0 {
		e := &events[0]
		events = events[1:]
		k := g.members[e.Connection]
		switch {
		case e.Kind == group.EventWrite:
			g.at(e.Grant.Partition).epoch = e.Grant.Epoch
			m.fence(g, e.Grant)
			events = append(events, g.machine.Owned(time.Now().UnixNano(), e.Grant)...)
		case k == nil:
		case e.Kind == group.EventPush:
			p := groupTimes()
			p.Sequence, p.Epoch, p.Lost, p.Revoke = e.Push.Sequence, e.Push.Epoch, heldOf(e.Push.Lost), heldOf(e.Push.Revoke)
			for _, a := range e.Push.Assign {
				p.Assign = append(p.Assign, protocol.GroupAssigned{Topic: a.Topic,
					Items: []protocol.GroupStart{{Partition: a.Number, Epoch: a.Epoch, Committed: g.at(a.Partition).committed}}})
			}
			k.tell(protocol.OK, p.AppendTo(nil))
		case e.Kind == group.EventEnd:
			delete(g.members, e.Connection)
			k.tell(e.Err.Code, e.Err.AppendTo(nil))
		}
	}
}

// tell queues a response to the GROUP_JOIN. The caller holds mu.
func (k *memoryMember) tell(status protocol.Code, payload []byte) {
	to := &k.conn.pushes
	if !k.begun {
		to = &k.early
	}
	*to = appendResponse(*to, protocol.OpGroupJoin, status, k.correlation, payload)
}

func appendResponse(dst []byte, op protocol.Opcode, status protocol.Code, correlation uint64, payload []byte) []byte {
	var h protocol.Header
	h.PutResponse(op, status, 0, correlation, 0, len(payload))
	return append(append(dst, h[:]...), payload...)
}

// tellMembers writes the queued responses to the connections of all members.
func (m *Memory) tellMembers() {
	var list []*memoryConn
	m.mu.Lock()
	for _, g := range m.groups {
		for _, k := range g.members {
			if len(k.conn.pushes) > 0 {
				list = append(list, k.conn)
			}
		}
	}
	m.mu.Unlock()
	for _, c := range list {
		c.writeMu.Lock() // before they are taken, so that they go in their order
		m.mu.Lock()
		b := c.pushes
		c.pushes = nil
		m.mu.Unlock()
		_, _ = c.nc.Write(b) // serve notices a broken connection
		c.writeMu.Unlock()
	}
}

// fence ends the subscriptions of earlier owners. The caller holds mu.
func (m *Memory) fence(g *memoryGroup, now group.Grant) {
	for _, k := range g.members {
		for id, s := range k.conn.subs {
			if s.group == g && s.at == now.Partition && s.epoch < now.Epoch && !s.end {
				s.end = true
				delete(k.conn.subs, id)
				e := protocol.Error{Code: protocol.Fenced, Detail: now.String()}
				k.conn.pushes = appendResponse(k.conn.pushes, protocol.OpGroupSubscribe, e.Code, s.correlation, e.AppendTo(nil))
			}
		}
	}
	m.wake()
}

// subscribeGroup answers GROUP_SUBSCRIBE. The caller holds mu.
func (c *memoryConn) subscribeGroup(h *protocol.Header, args []byte) (Message, func(), error) {
	var sub protocol.GroupSubscribe
	if err := sub.Decode(args); err != nil {
		return nil, nil, err
	}
	s := &memorySub{group: c.m.obtainGroup(sub.Group), at: c.m.nameOf(c.handles[h.RequestHandle()]), epoch: sub.Epoch, correlation: h.Correlation()}
	if newest := s.group.at(s.at).epoch; newest != sub.Epoch {
		return nil, nil, &protocol.Error{Code: protocol.Fenced, Epoch: newest}
	}
	return c.follow(h, &sub.Subscribe, s)
}

// nameOf finds the name of a partition. The caller holds mu.
func (m *Memory) nameOf(part *memoryPart) group.Partition {
	for name, t := range m.topics {
		for n, p := range t.parts {
			if p == part {
				return group.Partition{Topic: name, Number: uint32(n)}
			}
		}
	}
	return group.Partition{}
}

// commit answers COMMIT. The caller holds mu.
func (m *Memory) commit(topic string, args []byte) (Message, error) {
	var c protocol.Commit
	if err := c.Decode(args); err != nil {
		return nil, err
	}
	t, err := m.obtain(topic, false, 0)
	if err != nil {
		return nil, err
	}
	g, reply := m.obtainGroup(c.Group), new(protocol.SettleReply)
	for i, it := range c.Items {
		code := protocol.OK
		switch o := g.at(group.Partition{Topic: topic, Number: it.Partition}); {
		case int(it.Partition) >= len(t.parts):
			code = protocol.UnknownPartition
		case o.epoch != it.Epoch:
			code = protocol.Fenced
		case it.Committed > t.parts[it.Partition].end:
			code = protocol.OffsetOutOfRange
		default:
			o.committed = it.Committed
		}
		if code != protocol.OK {
			reply.Refused = append(reply.Refused, protocol.SettleRefusal{Item: uint32(i), Status: code})
		}
	}
	return reply, nil
}

// committed answers COMMITTED. The caller holds mu.
func (m *Memory) committed(topic string, args []byte) (Message, error) {
	var ask protocol.Committed
	if err := ask.Decode(args); err != nil {
		return nil, err
	}
	t, err := m.obtain(topic, false, 0)
	if err != nil {
		return nil, err
	}
	list := ask.Partitions
	for n := 0; len(ask.Partitions) == 0 && n < len(t.parts); n++ {
		list = append(list, uint32(n))
	}
	g, reply := m.obtainGroup(ask.Group), new(protocol.CommittedReply)
	for _, n := range list {
		o := g.at(group.Partition{Topic: topic, Number: n})
		reply.Items = append(reply.Items, protocol.GroupStart{Partition: n, Epoch: o.epoch, Committed: o.committed})
	}
	return reply, nil
}

// heldOf converts grants to the form of the protocol.
func heldOf(list []group.Grant) (all []protocol.GroupHeld) {
	for _, g := range list {
		all = append(all, protocol.GroupHeld{Topic: g.Topic, Items: []protocol.GroupPartition{{Partition: g.Number, Epoch: g.Epoch}}})
	}
	return all
}

// grantsOf converts grants from the form of the protocol.
func grantsOf(list []protocol.GroupHeld) (all []group.Grant) {
	for i := range list {
		for _, it := range list[i].Items {
			all = append(all, group.Grant{Partition: group.Partition{Topic: list[i].Topic, Number: it.Partition}, Epoch: it.Epoch})
		}
	}
	return all
}
