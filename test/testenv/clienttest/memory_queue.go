package clienttest

import (
	"cmp"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// Queues of a Memory. Every subscription begins at the start of its partition; a nacked message
// comes again at once, leases never end by time but with their connection, and a dead message is
// counted with the acked ones.

// memoryQueue is one subscription of a partition.
type memoryQueue struct {
	next     uint64          // first offset that was never leased
	again    []memoryMessage // to be leased again, by offset
	leases   map[uint64]*memoryLease
	acked    uint64
	attempts map[uint64]uint16 // of those that come again
}

type memoryMessage struct {
	offset uint64
	frame  int
}

// memoryLease is a message with a consumer; every message has a lease of its own.
type memoryLease struct {
	memoryMessage
	conn *memoryConn
}

// Acked counts the messages of a partition that a subscription has settled.
func (m *Memory) Acked(topic string, partition int, subscription string) uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if q := m.topics[topic].parts[partition].queues[subscription]; q != nil {
		return q.acked
	}
	return 0
}

// consume answers QUEUE_SUBSCRIBE, and creates the queue if it is missing. The caller holds mu.
func (c *memoryConn) consume(h *protocol.Header, args []byte) (Message, func(), error) {
	var m protocol.QueueSubscribe
	if err := m.Decode(args); err != nil {
		return nil, nil, err
	}
	p := c.handles[h.RequestHandle()]
	if p == nil {
		return nil, nil, &protocol.Error{Code: protocol.UnknownHandle}
	}
	if p.queues == nil {
		p.queues = make(map[string]*memoryQueue)
	}
	q := p.queues[m.Spec.Name]
	created := q == nil
	if created {
		q = &memoryQueue{leases: make(map[uint64]*memoryLease), attempts: make(map[uint64]uint16)}
		p.queues[m.Spec.Name] = q
	}
	s := &memorySub{part: p, handle: h.RequestHandle(), queue: q, credit: int64(m.Credit)}
	c.subs[m.Subscription] = s
	visibility := m.Spec.Settings.Get(protocol.SettingVisibility)
	return &protocol.QueueSubscribeReply{Generation: 1, VisibilityMillis: uint32(visibility), Created: created, End: p.end}, func() {
		c.m.wg.Add(1)
		go c.deliverLeases(m.Subscription, s)
	}, nil
}

// deliverLeases is the goroutine of a queue subscription. It leases and sends messages as credit allows, until the subscription
// ends.
func (c *memoryConn) deliverLeases(id uint32, s *memorySub) {
	defer c.m.wg.Done()
	for {
		c.m.mu.Lock()
		over, grown := s.end || c.m.closed, c.m.grown
		var grants []protocol.Grant
		var frames []protocol.Frame
		if !over && !c.dead {
			grants, frames = c.lease(s)
		}
		c.m.mu.Unlock()
		if over {
			return
		}
		if len(grants) > 0 {
			if err := c.write(LeaseRun(id, grants, frames...)); err != nil {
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

// lease leases as many messages as the credit allows, and returns their grants and frames. Returned messages go first,
// as long as the frames stay in order. The caller holds mu.
func (c *memoryConn) lease(s *memorySub) (grants []protocol.Grant, frames []protocol.Frame) {
	q, p := s.queue, s.part
	last := -1
	for s.credit > 0 {
		m := memoryMessage{offset: q.next, frame: s.next}
		if len(q.again) > 0 && last <= q.again[0].frame {
			m, q.again = q.again[0], q.again[1:]
		} else {
			for s.next < len(p.frames) {
				if _, end := p.frames[s.next].Span(); end > q.next {
					break
				}
				s.next++
			}
			if m.frame = s.next; m.frame == len(p.frames) {
				break
			}
			q.next++
		}
		s.credit--
		attempt := q.attempts[m.offset] + 1
		q.attempts[m.offset] = attempt
		c.m.leases++
		q.leases[c.m.leases] = &memoryLease{memoryMessage: m, conn: c}
		grants = append(grants, protocol.Grant{Lease: c.m.leases, Base: m.offset, Records: 1, Attempt: attempt})
		if m.frame != last {
			frames = append(frames, p.frames[m.frame])
			last = m.frame
		}
	}
	return grants, frames
}

// settle answers SETTLE. The caller holds mu.
func (c *memoryConn) settle(args []byte) (Message, error) {
	var m protocol.Settle
	if err := m.Decode(args); err != nil {
		return nil, err
	}
	s := c.subs[m.Subscription]
	if s == nil || s.queue == nil {
		return nil, &protocol.Error{Code: protocol.UnknownSubscription}
	}
	q := s.queue
	reply := new(protocol.SettleReply)
	for i, it := range m.Items {
		l := q.leases[it.Lease]
		if l == nil || l.conn != c {
			reply.Refused = append(reply.Refused, protocol.SettleRefusal{Item: uint32(i), Status: protocol.LeaseLost, Detail: it.Verb.String()})
			continue
		}
		switch it.Verb {
		case protocol.SettleExtend:
			continue
		case protocol.SettleAck, protocol.SettleDead:
			q.acked++
			delete(q.attempts, l.offset)
		case protocol.SettleNack:
			q.requeue(l.memoryMessage)
		case protocol.SettleRelease, protocol.SettleSnooze: // like a nack, a snooze has no delay here
			q.attempts[l.offset]--
			q.requeue(l.memoryMessage)
		}
		delete(q.leases, it.Lease)
	}
	c.m.wake()
	return reply, nil
}

// requeue makes a message ready again.
func (q *memoryQueue) requeue(m memoryMessage) {
	at, _ := slices.BinarySearchFunc(q.again, m, func(a, b memoryMessage) int { return cmp.Compare(a.offset, b.offset) })
	q.again = slices.Insert(q.again, at, m)
}

// releaseLeases ends the leases of a connection that is gone. The caller holds mu.
func (c *memoryConn) releaseLeases() {
	c.dead = true
	for _, t := range c.m.topics {
		for _, p := range t.parts {
			for _, q := range p.queues {
				q.releaseLeases(c)
			}
		}
	}
	c.m.wake()
}

// releaseLeases makes the messages that a connection has leased ready again.
func (q *memoryQueue) releaseLeases(c *memoryConn) {
	for id, l := range q.leases {
		if l.conn == c {
			delete(q.leases, id)
			q.requeue(l.memoryMessage)
		}
	}
}
