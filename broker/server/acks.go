package server

import (
	"unsafe"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/internal/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
)

// ackKind is what is answered.
type ackKind uint8

const (
	ackRun    ackKind = iota // a run that was appended, or refused
	ackSettle                // a SETTLE: sequence is its correlation
)

// ack is the answer to one run, to a part of one, or to one SETTLE.
type ack struct {
	target   uint64 // index that must be durable first; 0 = none
	base     uint64 // offset given, or ticket
	sequence uint64 // of the run
	records  uint32
	level    protocol.Level
	kind     ackKind
	flags    uint8 // of the ACK
	local    bool  // in a cluster: target need not be committed, only synced on this node
	refused  *protocol.Error
	reply    *protocol.SettleReply // of a SETTLE; nil = all of it took effect
}

// acks is the answers of one handle that wait for the disk, in the order of their runs and
// SETTLEs. One that waits for nothing waits behind those before it. Guarded by the outbox's mu.
//
// Bounds: it holds chunks only for what waits; the outbox counts them against the budget.
type acks struct {
	one         ack // the first answer, if inline: a flush over many partitions has one for each, and needs no chunks
	inline      bool
	head, tail  *ackChunk
	first, last int // of head, the first answer; of tail, behind the last one
	n           int
	waiting     bool // somebody waits for the first one's target, or is about to
	legacy      bool // 9 bytes instead of a frame

	prev, next *handle // in the outbox's list of handles that wait for the disk
}

// ackChunk is a stretch of a queue of answers.
type ackChunk struct {
	list [50]ack
	next *ackChunk
}

const ackChunkSize = int64(unsafe.Sizeof(ackChunk{})) // bytes

// add answers at once when nothing is before a and it waits for nothing, else queues it.
func (q *acks) add(o *outbox, d *handle, a ack) {
	if q.n == 0 && a.target == 0 {
		q.put(o, d.id, a)
		return
	}
	q.n++
	o.unacked++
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

// peek is the first answer; there is one.
func (q *acks) peek() *ack {
	if q.inline {
		return &q.one
	}
	return &q.head.list[q.first]
}

// pop takes the first answer.
func (q *acks) pop(o *outbox, s *Server) ack {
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

// dropChunks gives the memory of n chunks back to the budget; mu is held.
func (o *outbox) dropChunks(s *Server, n int) {
	n = min(n, o.chunks) // 0 once the connection ended
	o.chunks -= n
	s.buffers.Charge(-int64(n) * ackChunkSize)
}

// put writes the answer into what is pending.
func (q *acks) put(o *outbox, id uint32, a ack) {
	switch {
	case q.legacy:
		o.putLegacyAck(a)
	case a.kind == ackSettle:
		o.putSettled(a)
	default:
		o.putAck(id, a)
	}
}

// startWaiting is true when the caller has to call sendDue: answers wait and nobody sees to it.
func (q *acks) startWaiting() bool {
	if q.n == 0 || q.waiting {
		return false
	}
	q.waiting = true
	return true
}

// putAck appends an ACK frame to what is pending; mu is held.
func (o *outbox) putAck(id uint32, a ack) {
	if o.closed {
		return
	}
	var h protocol.Header
	if a.refused == nil {
		h.PutAck(a.level, protocol.OK, id, a.base, a.records, 0)
		h.SetAckFlags(a.flags)
		o.pending = append(o.tail(), h[:]...)
		return
	}
	at := len(o.pending)
	o.pending = a.refused.AppendTo(append(o.tail(), h[:]...))
	head := protocol.HeaderOf(o.pending[at:])
	head.PutAck(protocol.LevelNone, a.refused.Code, id, a.sequence, 0, len(o.pending)-at-protocol.HeaderSize)
	head.SetAckFlags(a.flags & protocol.AckMore)
}

// sendDue sends every answer whose records are durable and parks for the next one. It runs in
// the reader after an append, then as the waiter's Wake in the disk's syncer; acks.waiting sees
// to it that only one of them does.
func (d *handle) sendDue() {
	o := &d.conn.out
	for {
		durable, err := d.part.DurableIndex()
		o.mu.Lock()
		for d.acks.n > 0 {
			if next := d.acks.peek(); !d.due(next, durable) {
				if err == nil {
					break
				}
				if d.conn.member != nil && lostLeadership(err) { // the next leader may commit it: no answer would be true
					o.mu.Unlock()
					d.conn.abort(err)
					return
				}
				next.refused = broker.CodeOf(err)
			}
			d.acks.put(o, d.id, d.acks.pop(o, d.conn.server))
		}
		o.room.Signal()
		o.unlist(d)
		if d.acks.n == 0 {
			d.acks.waiting = false
			o.mu.Unlock()
			return
		}
		next := *d.acks.peek()
		o.list(d)
		o.mu.Unlock()
		parked, err := d.await(&next)
		if err != nil {
			d.conn.abort(err)
			return
		}
		if parked {
			return
		}
	}
}

// due reports whether an answer may be sent, given the partition's durable index.
func (d *handle) due(a *ack, durable uint64) bool {
	return a.target <= durable || a.local && a.target <= partition.Core(d.part).FlushedIndex()
}

// await parks the handle until an answer may be due.
func (d *handle) await(a *ack) (parked bool, err error) {
	if a.local {
		return partition.Core(d.part).AwaitFlushed(&d.waiter, a.target)
	}
	return d.part.AwaitDurable(&d.waiter, a.target)
}

// wake is the waiter's Wake. One flush wakes the handles of many partitions in turn. While another handle of the
// connection is due, its wake is certain to follow, so only the last one starts the write.
func (d *handle) wake() {
	d.sendDue()
	o := &d.conn.out
	o.mu.Lock()
	next := o.oldest
	if next == nil {
		d.conn.startPump()
		o.mu.Unlock()
		return
	}
	first := *next.acks.peek()
	o.mu.Unlock()
	if durable, err := next.part.DurableIndex(); err != nil || !next.due(&first, durable) {
		d.conn.kick()
	}
}

// list makes d the newest of the handles whose first answer waits; mu is held.
func (o *outbox) list(d *handle) {
	if d.acks.prev = o.newest; o.newest == nil {
		o.oldest = d
	} else {
		o.newest.acks.next = d
	}
	o.newest = d
}

// unlist takes d out of that list, if it is in it; mu is held.
func (o *outbox) unlist(d *handle) {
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
