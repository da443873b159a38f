package server

import (
	"errors"
	"io"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/server/buffer"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// This file serves the clients of HermitMQ, an earlier broker whose (legacy) protocol millrace also speaks.

// serveLegacy serves HermitMQ's protocol version 1. That protocol has no error frame, so any error closes the
// connection.
func (c *conn) serveLegacy() error {
	c.server.counts.legacyConns.Add(1)
	err := c.legacySession()
	if err != nil && !errors.Is(err, io.EOF) && c.out.isOpen() {
		c.log().Info("legacy connection ended", "error", err)
	}
	return err
}

func (o *sendBuffer) isOpen() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return !o.closed
}

// legacySession reads the handshake of a HermitMQ client, which names a partition and says whether the client produces,
// consumes or commits, and serves it accordingly. On a cluster node it is no error that another node leads the
// partition, because the work is forwarded.
func (c *conn) legacySession() error {
	h, err := c.legacyHello()
	if err != nil {
		return err
	}
	name := "HermitMQ"
	if err := c.admitClient(name); err != nil {
		return err
	}
	c.clientName.Store(&name)
	c.markEstablished()
	obtain := c.server.broker.Obtain
	if h.Kind == protocol.LegacyCommit {
		obtain = c.server.broker.Topic // a commit must not create the topic
	}
	t, err := obtain(h.Topic)
	if err != nil {
		return err
	}
	p, err := t.Partition(h.Partition)
	if err != nil && !notLeader(err) {
		return err
	}
	if h.Kind != protocol.LegacyProduce {
		if err := protocol.ValidGroup(h.Group); err != nil {
			return err
		}
	}
	if c.cluster != nil {
		return c.serveLegacyInCluster(t, &h)
	}
	switch h.Kind {
	case protocol.LegacyProduce:
		return c.legacyProduce(&legacyProducer{handle: handle{conn: c, part: p}})
	case protocol.LegacyConsume:
		return c.legacyConsume(p, h.Group, nil)
	default:
		return c.legacyCommit(p, &h)
	}
}

// legacyHello reads the handshake.
func (c *conn) legacyHello() (protocol.LegacyHello, error) {
	for {
		h, n, err := protocol.ParseLegacyHello(c.in.Bytes())
		if err != nil || n > 0 {
			c.in.Discard(n)
			return h, err
		}
		if err := c.fill(); err != nil {
			return h, err
		}
	}
}

// legacyProducer is the handle of a HermitMQ producer. It builds runs by wrapping each of the client's frames in an
// opaque DATA frame.
type legacyProducer struct {
	handle
	wrapped    []byte   // opaque DATA frames of the current read; a buffer from the pool
	overBudget bool     // it holds Server.overBudgetMu
	counts     []uint32 // record count of each frame in wrapped
	one        [1]storage.Entry

	partition uint32 // set only with handle.route
}

// legacyProduce is the read loop of a HermitMQ producer. After each read it appends the complete frames, sends the acks
// that are due, and waits if too many are outstanding.
func (c *conn) legacyProduce(l *legacyProducer) error {
	l.acks.legacy = true
	l.waiter.Wake = l.wake
	c.legacy = l
	for {
		err := l.processInput()
		l.releaseBuffer()
		c.flush()
		if err != nil {
			return err
		}
		if !c.awaitRoom() {
			return c.exitReader()
		}
		if err := c.fill(); err != nil {
			return err
		}
	}
}

// legacyOverhead is the number of bytes that wrapping adds to a legacy frame: the prelude, the producer's timestamp and
// the tail.
const legacyOverhead = protocol.PreludeSize + 8 + protocol.TailSize

// processInput converts every complete HermitMQ frame in the read buffer to a stored frame, and appends them together.
// It appends early if the buffer for the converted frames is full. Before it returns an error, it appends the frames
// that preceded the bad one.
func (l *legacyProducer) processInput() error {
	in := &l.conn.in
	limit := l.topic().Settings().MaxMessageBytes
	for {
		b := in.Bytes()
		n, err := protocol.LegacySize(b, limit)
		if err != nil || n == 0 || n > len(b) {
			l.append()
			return err
		}
		if len(l.wrapped)+n+legacyOverhead > cap(l.wrapped) {
			l.append()
			l.releaseBuffer()
			l.acquireBuffer(len(b) + buffer.Small)
		}
		l.wrapped, err = protocol.AppendLegacy(l.wrapped, b[:n])
		if err != nil {
			l.append()
			return err
		}
		l.counts = append(l.counts, max(1, protocol.HeaderOf(b).RecordCount()))
		in.Discard(n)
	}
}

// append appends the frames that processInput has converted so far, if there are any, queues an ack for each, and
// empties the buffer for the next ones.
func (l *legacyProducer) append() {
	if len(l.counts) == 0 {
		return
	}
	l.appendFrames(l.wrapped, l.counts)
	l.wrapped, l.counts = l.wrapped[:0], l.counts[:0]
}

// appendFrames appends converted HermitMQ frames as one run, here or at the partition's leader, and queues an ack for
// each. counts has the number of messages in each frame. A schema violation refuses the whole run, although the client
// sent the frames separately. So only the offending frames get the error, and the others are appended again one by one.
func (l *legacyProducer) appendFrames(frames []byte, counts []uint32) {
	r := protocol.Run{Bytes: frames, Frames: uint32(len(counts))}
	for _, n := range counts {
		r.Records += uint64(n)
	}
	level := l.topic().Settings().MinDurability
	l.one[0] = storage.Entry{Run: r}
	var end storage.End
	// The error stays ShuttingDown if the server is draining, and nothing is appended.
	var err error = protocol.ShuttingDown
	switch {
	case l.conn.server.draining.Load():
	case l.route != nil:
		l.one[0].Base, err = l.appendAtLeader(r)
	default:
		end, err = l.part.Append(l.one[:], level >= protocol.LevelDurable)
	}
	a := ack{base: l.one[0].Base, level: level, refused: code.Of(err)}
	// The acks wait until the log is durable up to this index.
	if err == nil && level >= protocol.LevelDurable {
		a.awaits = end.Index
	}
	if a.refused == nil || a.refused.Code != protocol.SchemaViolation {
		l.answerFrames(a, counts)
		return
	}
	// The error names the offending messages as the range From to To, counted from the start of the run.
	record := uint64(0)
	for i, n := range counts {
		size := protocol.HeaderOf(frames).FrameSize()
		if len(counts) == 1 || a.refused.From <= record && record < a.refused.To {
			l.answerFrames(a, counts[i:i+1])
		} else {
			l.appendFrames(frames[:size], counts[i:i+1])
		}
		frames, record = frames[size:], record+uint64(n)
	}
}

// answerFrames queues a copy of a for each frame of a run, because a HermitMQ client expects one ack per frame. counts
// has the number of messages in each frame, from which its offset follows.
func (l *legacyProducer) answerFrames(a ack, counts []uint32) {
	o := &l.conn.out
	o.mu.Lock()
	for _, n := range counts {
		l.acks.add(o, &l.handle, a)
		a.base += uint64(n)
	}
	wait := l.acks.startWaiting()
	o.mu.Unlock()
	l.conn.server.counts.runs.Add(uint64(len(counts)))
	if wait {
		l.sendDue()
	}
}

// acquireBuffer takes a wrapping buffer of n bytes. The budget may be exhausted by input that all waits to be wrapped.
// To avoid that deadlock, one producer at a time may exceed the budget.
func (l *legacyProducer) acquireBuffer(n int) {
	s := l.conn.server
	buf := s.buffers.Take(n)
	if buf == nil {
		s.overBudgetMu.Lock()
		l.overBudget = true
		buf = s.buffers.Force(n)
	}
	l.wrapped = buf[:0]
}

// releaseBuffer returns the buffer from acquireBuffer to the pool. If this producer had exceeded the memory budget for
// it, the next one may now do so.
func (l *legacyProducer) releaseBuffer() {
	s := l.conn.server
	if cap(l.wrapped) > 0 {
		s.buffers.Give(l.wrapped[:cap(l.wrapped)])
		l.wrapped = nil
	}
	if l.overBudget {
		l.overBudget = false
		s.overBudgetMu.Unlock()
	}
}

// putLegacyAck appends a HermitMQ ack to pending: 0x00 and the offset, or 0xFF and 8 zero bytes; mu is held.
func (o *sendBuffer) putLegacyAck(a ack) {
	if o.closed {
		return
	}
	var b [protocol.LegacyAckSize]byte
	if a.refused != nil {
		b[0] = protocol.LegacyRefused
	} else {
		for i := range 8 {
			b[1+i] = byte(a.base >> (56 - 8*i))
		}
	}
	o.pending = append(o.pendingBuffer(), b[:]...)
}

// legacyCommit commits the group's offset and queues the one-byte reply.
func (c *conn) legacyCommit(p *broker.Partition, h *protocol.LegacyHello) error {
	if err := p.Groups().Commit(c.server.lifetime, h.Group, h.Offset); err != nil {
		return err
	}
	c.legacyCommitted()
	return nil
}

// legacyCommitted queues the byte that tells a HermitMQ client that its commit has succeeded.
func (c *conn) legacyCommitted() {
	c.out.mu.Lock()
	c.out.pending = append(c.out.pendingBuffer(), protocol.LegacyCommitted)
	c.out.mu.Unlock()
}
