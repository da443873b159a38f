package server

import (
	"unsafe"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
)

// This file answers publishes and SETTLEs in order, once they are durable. A run is the batch of messages in one
// publish. A handle is a partition that the connection has opened, and the send buffer holds the frames that it has yet
// to send.

// ackKind is the kind of frame that an ack answers.
type ackKind uint8

const (
	ackRun    ackKind = iota // a run, appended or refused
	ackSettle                // a SETTLE
)

// ack is the reply to one run, to a part of a run, or to one SETTLE.
type ack struct {
	awaits        uint64 // log index that must be durable before the ack is sent; 0 = none
	base          uint64 // first offset assigned, or the ticket of a delayed run
	sequence      uint64 // the run's sequence, or the SETTLE's correlation id
	records       uint32
	level         protocol.Level
	kind          ackKind
	flags         uint8 // flags of the ACK frame
	flushSuffices bool  // in a cluster: that index only has to be flushed on this node, not committed
	refused       *protocol.Error
	reply         *protocol.SettleReply // for a SETTLE; nil = every item took effect

	partition uint32 // with AckElsewhere: the one that base is in
}

// ackQueue is a handle's FIFO of acks that wait for durability. Acks are sent in the order of their runs and SETTLEs,
// so a ready ack waits for earlier ones. It is guarded by sendBuffer.mu.
//
// Bounds: an empty queue holds no chunks. The send buffer charges chunks to the memory budget.
type ackQueue struct {
	one         ack // the first ack, if inline is set; a flush over many partitions has one ack per handle and needs no chunks
	inline      bool
	head, tail  *ackChunk
	first, last int // index of the first ack in head, and of the first free slot in tail
	n           int
	waiting     bool // sendDue is running, is about to run, or has parked the handle
	legacy      bool // encode HermitMQ's 9-byte acks instead of frames

	prev, next *handle // links in the send buffer's list of handles that wait for durability
}

// ackChunk is one block of an ackQueue's linked list.
type ackChunk struct {
	list [47]ack
	next *ackChunk
}

const ackChunkSize = int64(unsafe.Sizeof(ackChunk{})) // bytes

// add sends a in order. If no earlier ack waits and a need not wait for durability, it goes straight to the send
// buffer. Otherwise it joins the queue, which grows by one chunk at a time.
func (q *ackQueue) add(o *sendBuffer, d *handle, a ack) {
	if q.n == 0 && a.awaits == 0 {
		q.encode(o, d.id, a)
		return
	}
	q.n++
	o.unacked++
	// The first waiting ack is stored in the queue itself, so that a single one needs no chunk.
	if q.n == 1 {
		q.one, q.inline = a, true
		return
	}
	if q.tail == nil || q.last == len(q.tail.list) {
		chunk := d.conn.server.spares.chunk()
		d.conn.server.buffers.Charge(ackChunkSize)
		o.chunks++
		if q.tail == nil {
			q.head, q.first = chunk, 0
		} else {
			q.tail.next = chunk
		}
		q.tail, q.last = chunk, 0
	}
	q.tail.list[q.last] = a
	q.last++
}

// peek returns the first ack. The queue must not be empty.
func (q *ackQueue) peek() *ack {
	if q.inline {
		return &q.one
	}
	return &q.head.list[q.first]
}

// pop removes and returns the first ack, and recycles its chunk if that is now empty.
func (q *ackQueue) pop(o *sendBuffer, s *Server) ack {
	a := *q.peek()
	*q.peek() = ack{}
	q.n--
	o.unacked--
	if q.inline {
		q.inline = false
		return a
	}
	q.first++
	if q.n == 0 || q.first == len(q.head.list) {
		chunk := q.head
		if q.head, q.first = chunk.next, 0; q.head == nil {
			q.tail = nil
		}
		chunk.next = nil
		s.spares.keepChunk(chunk)
		o.dropChunks(s, 1)
	}
	return a
}

// dropChunks is called when n chunks of queued acks are freed. It returns their memory to the server's buffer budget,
// to which ackQueue.add has charged them. mu is held.
func (o *sendBuffer) dropChunks(s *Server, n int) {
	n = min(n, o.chunks) // o.chunks is 0 after conn.cleanUp
	o.chunks -= n
	s.buffers.Charge(-int64(n) * ackChunkSize)
}

// encode appends a to the frames that the send buffer will send, in the form that the client expects: a HermitMQ ack,
// the response to a SETTLE, or an ACK frame for the handle id.
func (q *ackQueue) encode(o *sendBuffer, id uint32, a ack) {
	switch {
	case q.legacy:
		o.putLegacyAck(a)
	case a.kind == ackSettle:
		o.putSettled(a)
	default:
		o.putAck(id, a)
	}
}

// startWaiting makes the caller responsible for sending the queued acks, and reports whether it now is. The caller must
// then call sendDue. It returns false if the queue is empty, or if another goroutine already has that job.
func (q *ackQueue) startWaiting() bool {
	if q.n == 0 || q.waiting {
		return false
	}
	q.waiting = true
	return true
}

// putAck appends an ACK frame to pending; mu is held. A refusal has the error as its payload, and carries the run's
// sequence in place of an offset.
func (o *sendBuffer) putAck(id uint32, a ack) {
	if o.closed {
		return
	}
	if a.refused == nil {
		position := protocol.AckPosition{Base: a.base, Flags: a.flags, Partition: a.partition}
		o.pending = position.AppendAck(o.pendingBuffer(), a.level, id, a.records)
		return
	}
	// The header holds the payload's size, so it is filled in after the error has been encoded behind it.
	var h protocol.Header
	at := len(o.pending)
	o.pending = a.refused.AppendTo(append(o.pendingBuffer(), h[:]...))
	head := protocol.HeaderOf(o.pending[at:])
	head.PutAck(protocol.LevelNone, a.refused.Code, id, a.sequence, 0, len(o.pending)-at-protocol.HeaderSize)
	head.SetAckFlags(a.flags & protocol.AckMore)
}

// sendDue moves the acks that are due to the send buffer, and has the handle woken when the next one is. The reader
// calls it after an append, and the goroutine that has flushed the log calls it through wake. ackQueue.waiting ensures
// that only one of them runs it at a time.
func (d *handle) sendDue() {
	o := &d.conn.out
	for {
		durable, logErr := d.part.PartLog().DurableIndex()
		o.mu.Lock()
		if err := d.popDue(o, durable, logErr); err != nil {
			o.mu.Unlock()
			d.conn.abort(err)
			return
		}
		o.room.Signal() // the reader may be waiting for fewer outstanding acks
		o.removeWaiting(d)
		if d.acks.n == 0 {
			d.acks.waiting = false
			o.mu.Unlock()
			return
		}
		oldest := *d.acks.peek()
		o.addWaiting(d)
		o.mu.Unlock()

		parked, err := d.await(&oldest)
		if err != nil {
			d.conn.abort(err)
			return
		}
		if parked {
			return
		}
		// The ack has become due meanwhile.
	}
}

// popDue moves the leading acks that are due to the send buffer; its mu is held. If the log has failed with logErr, the
// other acks will never be due, so they are sent as refusals. An error means that the connection must be closed instead.
func (d *handle) popDue(o *sendBuffer, durable uint64, logErr error) error {
	for d.acks.n > 0 {
		next := d.acks.peek()
		switch {
		case d.due(next, durable):
		case logErr == nil:
			return nil
		case d.conn.cluster != nil && lostLeadership(logErr):
			return logErr // the next leader may still commit the run, so neither an ack nor a refusal would be true
		default:
			next.refused = code.Of(logErr)
		}
		d.acks.encode(o, d.id, d.acks.pop(o, d.conn.server))
	}
	return nil
}

// due reports whether a may be sent, given the partition's durable index. An ack with replica_ack = leader is also due
// once this node has flushed its run.
func (d *handle) due(a *ack, durable uint64) bool {
	return a.awaits <= durable || a.flushSuffices && a.awaits <= d.part.LeaderAcks().FlushedIndex()
}

// await registers the handle to be woken when the ack a may be sent. That is normally when its log index is durable.
// With replica_ack = leader, it is when this node has flushed the index. parked is false if that has already happened.
func (d *handle) await(a *ack) (parked bool, err error) {
	if a.flushSuffices {
		return d.part.LeaderAcks().AwaitFlushed(&d.waiter, a.awaits)
	}
	return d.part.PartLog().AwaitDurable(&d.waiter, a.awaits)
}

// wake is called when the log index that the handle waits for has become durable, and sends the acks that are due.
//
// One flush wakes the handles of many partitions in turn, and their acks should leave in one write. So the write is left
// to the connection's longest waiting handle if that is due too, because its wake is then certain to follow.
func (d *handle) wake() {
	d.sendDue()
	o := &d.conn.out
	o.mu.Lock()
	next := o.oldest
	if next == nil {
		d.conn.startWriteLoop()
		o.mu.Unlock()
		return
	}
	nextAck := *next.acks.peek()
	o.mu.Unlock()
	durable, err := next.part.PartLog().DurableIndex()
	if wakeFollows := err == nil && next.due(&nextAck, durable); !wakeFollows {
		d.conn.kick()
	}
}

// addWaiting appends d to the list of handles whose first ack waits for durability; mu is held.
func (o *sendBuffer) addWaiting(d *handle) {
	d.acks.prev = o.newest
	if o.newest == nil {
		o.oldest = d
	} else {
		o.newest.acks.next = d
	}
	o.newest = d
}

// removeWaiting removes d from the list of handles whose first ack waits for durability, if it is there; mu is held.
func (o *sendBuffer) removeWaiting(d *handle) {
	prev, next := d.acks.prev, d.acks.next
	switch {
	case prev != nil:
		prev.acks.next = next
	case o.oldest == d:
		o.oldest = next
	default:
		return
	}
	if next == nil {
		o.newest = prev
	} else {
		next.acks.prev = prev
	}
	d.acks.prev, d.acks.next = nil, nil
}
