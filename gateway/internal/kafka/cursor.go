package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// maxReadAhead bounds the bytes that a connection keeps when large frames take its partitions beyond the window.
// It rises with a window above minWindow.
const maxReadAhead = 4 * minWindow

var errNoMemory = errors.New("there was no memory for a delivery")

// cursorKey is a partition as a Fetch names it: by the name of its topic, or by its ID.
type cursorKey struct {
	partitionName
	id   [16]byte
	byID bool
}

// cursor is a consumer's position in one partition, with the frames that were read ahead from there. Its subscription
// stays open while each Fetch continues where the last one ended.
type cursor struct {
	key       cursorKey
	name      partitionName // with key.byID, it has no topic until nameCursors finds it
	partition *native.Partition
	sub       *native.Subscription // nil before it starts, and if it could not
	starting  *subscribing         // nil unless the subscription is being started
	used      time.Time
	created   uint64 // the number of the first Fetch that named it
	request   uint64 // the number of the last Fetch that named it
	limit     int    // the bytes that this Fetch allowed it
	topicID   uint64 // read before the subscription started
	codec     codec  // the consumer's fetchCodec
	isolation isolation
	redirect  redirect
	current   bool // the last refresh found that the subscription can continue
	served    bool // a response has had records of it

	next     uint64 // the offset after the last response
	received uint64 // the offset after the queue
	start    uint64 // of the partition
	ends     txn.Ends

	converted []byte // Kafka batches from next on, which precede the queue
	held      int    // bytes of memory that they occupy
	free      func() // returns that memory

	queue    []native.Delivery // verified frames, or batches in their segment
	queued   int               // their bytes, and those of converted
	expanded int               // their bytes after decompression, where they need it
	ready    int               // the part of expanded that needs no conversion
	credit   int               // bytes that the broker may still send
	lastSize int               // bytes of the last delivery

	err error // reported to the client once the queue is empty

	waitingSince time.Time // since when its records have been dropped or displaced for lack of memory; zero = they have not
}

// subscribe opens the cursor's partition, subscribes at the cursor's next offset, and records the partition's start and
// ends. The subscription has no credit yet, so the broker sends no records to inbox until grant is called.
func (cur *cursor) subscribe(ctx context.Context, b *broker, inbox *native.Inbox) error {
	if err := checkTopic(cur.name.topic); err != nil {
		return err
	}
	partition, err := cur.open(ctx, b)
	if err != nil {
		return err
	}
	sub, reply, err := subscribeFrom(ctx, partition, inbox, cur.next, cur.isolation)
	if err != nil {
		partition.Close()
		return err
	}
	cur.partition, cur.sub, cur.received = partition, sub, cur.next
	// OPEN has reported the stable offset, and SUBSCRIBE the end at the cursor's level.
	cur.start, cur.ends = partition.Start, txn.Ends{Stable: min(partition.End, reply.End), Visible: reply.End}
	if cur.isolation == readCommitted {
		cur.ends.Stable = reply.End
		b.refreshTogether(ctx, []*cursor{cur}) // for the visible end, which otherwise comes with the first delivery
	}
	return nil
}

// end returns the offset up to which the cursor can read.
func (cur *cursor) end() uint64 { return cur.isolation.end(cur.ends) }

// stop ends the cursor's subscription and frees what it has read ahead. The cursor keeps its offset and its history, so
// that a later subscription can continue from there.
func (cur *cursor) stop() {
	if cur.starting != nil {
		cur.starting.cancel()
	}
	native.Unsubscribe(cur.sub)
	cur.partition.Close()
	cur.discard()
	*cur = cursor{key: cur.key, name: cur.name, used: cur.used, request: cur.request, limit: cur.limit, topicID: cur.topicID,
		codec: cur.codec, isolation: cur.isolation, next: cur.next, ends: cur.ends, lastSize: cur.lastSize, redirect: cur.redirect,
		waitingSince: cur.waitingSince, created: cur.created, served: cur.served}
}

// discard frees what the cursor has read ahead.
func (cur *cursor) discard() {
	for i := range cur.queue {
		cur.queue[i].Free()
	}
	cur.freeConverted()
	cur.queue, cur.queued, cur.expanded, cur.ready = nil, 0, 0, 0
}

func (cur *cursor) freeConverted() {
	if cur.free != nil {
		cur.free()
	}
	cur.converted, cur.held, cur.free = nil, 0, nil
}

// interrupted reports whether the subscription has failed for a passing reason: a delivery was dropped for lack of
// memory, or the partition lost its leader. The gateway then subscribes again instead of reporting the error to the
// client.
func (cur *cursor) interrupted() bool {
	return cur.sub != nil && (cur.err == errNoMemory || leaderless(cur.err))
}

// depth returns the most that is read ahead for the cursor: two responses, so that one is converted while the other is sent.
func (cur *cursor) depth() int { return max(maxShare, 2*cur.limit) }

// grant tops up the credit, so that it and the queued bytes add up to share, and returns the credit that it added. To
// save messages to the broker, it does nothing until half of the share is used.
func (cur *cursor) grant(share int) int {
	n := share - cur.credit - cur.queued
	if 2*n < share {
		return 0
	}
	cur.sub.Credit(n)
	cur.credit += n
	return n
}

// expected estimates the bytes that the broker will still send for the credit that it has. The broker sends a whole
// frame however little credit is left, so the estimate is at least the size of the last delivery.
func (cur *cursor) expected() int {
	if cur.credit <= 0 {
		return 0
	}
	return max(cur.credit, cur.lastSize)
}

// accept queues the frames of a delivery, up to the first one that is damaged. A delivery may bring an error instead,
// or lack its frames because there was no memory. Once the cursor has an error it queues nothing more, since that would
// leave a gap.
func (cur *cursor) accept(d native.Delivery) {
	cur.ends.Stable = max(cur.ends.Stable, d.Ends.Stable)
	cur.ends.Visible = max(cur.ends.Visible, d.Ends.Visible)
	cur.credit -= d.Size
	cur.lastSize = cmp.Or(d.Size, cur.lastSize)
	// sound counts the bytes of the intact frames at the start of the delivery.
	sound := 0
	switch {
	// The right was revoked or the topic was deleted, so even the frames that were read ahead must not be served.
	case errors.Is(d.Err, protocol.Denied), errors.Is(d.Err, protocol.UnknownTopic):
		cur.discard()
		cur.err = d.Err
	// The cursor was waiting for memory, but now its subscription has ended. That error replaces the first, so that the
	// queued frames are read again.
	case cur.err == errNoMemory && leaderless(d.Err):
		cur.err = d.Err
	// The cursor already has an error, and queues nothing more.
	case cur.err != nil:
	case d.Err != nil:
		cur.err = d.Err
	case d.Batches != nil:
		cur.acceptStored(d)
		return
	case d.Frames == nil:
		cur.err = errNoMemory
		// Note when the cursor began to wait for memory, so that it is served first if that lasts.
		cur.markWaiting()
	default:
		cur.err = d.EachFrame(func(f protocol.Frame) (bool, error) {
			base, end := f.Span()
			// Opcode 0 is a frame of messages. Offsets may be skipped only if the broker has announced gaps.
			if f.Opcode() == 0 && base > cur.received && d.Flags&protocol.DeliverGaps == 0 {
				return false, &protocol.Error{Code: protocol.Corrupt, Detail: fmt.Sprintf("offsets %d to %d are missing", cur.received, base-1)}
			}
			if f.Opcode() == 0 {
				cur.received = max(cur.received, end)
				cur.countFrame(f, 1)
			}
			sound += len(f)
			return true, nil
		})
	}
	if sound == 0 {
		d.Free()
		return
	}
	d.Frames = d.Frames[:sound]
	cur.queue, cur.queued = append(cur.queue, d), cur.queued+sound
}

// countFrame keeps the cursor's estimate of its response size up to date. sign is 1 when a frame of messages enters the
// queue and -1 when it leaves. A stored Kafka batch that can be sent unchanged counts as ready, and any other frame
// counts with its decompressed size.
func (cur *cursor) countFrame(f protocol.Frame, sign int) {
	if batch := unchangedBatch(f, cur.next, cur.codec); batch != nil {
		cur.expanded += sign * len(batch)
		cur.ready += sign * len(batch)
	} else {
		cur.expanded += sign * f.DecompressedSize()
	}
}

// countReady counts n more queued bytes that need no conversion. n is negative when they leave.
func (cur *cursor) countReady(n int) {
	cur.queued += n
	cur.expanded += n
	cur.ready += n
}

// unconverted returns the bytes after decompression of the frames that need a conversion.
func (cur *cursor) unconverted() int { return cur.expanded - cur.ready }

// reserve allocates up to limit bytes for convert, and reports whether it did. It does not if the queue has little to
// convert, or if its first frame needs no conversion or would not fit.
func (cur *cursor) reserve(memory *readAhead, limit int) bool {
	if cur.converted != nil || len(cur.queue) == 0 || cur.unconverted() < frameSize || limit < frameSize {
		return false
	}
	if cur.queue[0].Batches != nil {
		return false
	}
	size := min(cur.unconverted()+cur.unconverted()/16, limit)
	f := firstFrame(cur.queue[0].Frames)
	if f.Opcode() == 0 && (unchangedBatch(f, cur.next, cur.codec) != nil || !mayFit(f, 1, size)) {
		return false
	}
	room, free := memory.allocateSpare(size)
	if room == nil {
		return false
	}
	cur.converted, cur.held, cur.free = room, bufferSize(size), free
	return true
}

// convert turns queued frames into Kafka batches before a Fetch asks for them, in the memory that reserve has
// allocated. The batches wait in cur.converted, and cur.next stays unchanged because the client has not received them.
// Different cursors may convert concurrently.
func (cur *cursor) convert() {
	room, held, free, next := cur.converted, cur.held, cur.free, cur.next
	cur.converted, cur.free = nil, nil // an error must not free the memory

	out := fetchedBatches{made: room[:0], size: 1} // after one byte, no batch is the first of a response
	cur.takeQueue(&out, len(room), false)
	out.release()
	cur.converted, cur.held, cur.free, cur.next = out.made, held, free, next
	cur.countReady(len(out.made))
	if len(out.made) == 0 {
		cur.freeConverted()
	}
}

// take moves the cursor's batches into the response out, as long as out stays within limit bytes: first the batches
// converted in advance, then the queued frames. The first batch of a response may exceed the limit, so that the client
// always advances. out refers to the cursor's memory, so until out is released, the cursor must not be stopped or given
// deliveries.
func (cur *cursor) take(out *fetchedBatches, limit int) {
	n := 0
	for n < len(cur.converted) {
		batch, end := firstBatch(cur.converted[n:])
		if used := out.size + n; used > 0 && used+len(batch) > limit {
			break
		}
		n, cur.next = n+len(batch), end
	}
	out.share(cur.converted[:n])
	cur.converted = cur.converted[n:]
	cur.countReady(-n)
	// The response is full, and queued frames must not overtake the converted batches that remain.
	if len(cur.converted) > 0 {
		return
	}
	// out still refers to the memory of the converted batches, so it takes over freeing that.
	if cur.free != nil {
		out.frees, cur.free = append(out.frees, cur.free), nil
	}
	cur.freeConverted()
	cur.takeQueue(out, limit, true)
}

// takeQueue moves frames from the queue to out, as batches, until limit is reached. Without mayShare, it stops at a
// frame that needs no conversion.
//
// If the last frames have no records for the client, because they were aborted or compacted or are meant for one queue,
// it adds a batch that moves the client past them. The client would otherwise fetch the same offset for ever.
func (cur *cursor) takeQueue(out *fetchedBatches, limit int, mayShare bool) {
	// told is the offset at which the batches so far leave the client. aborted says that messages after it were aborted,
	// or are meant for one queue, which the client is told in the same way.
	told := cur.next
	aborted := false
	for len(cur.queue) > 0 {
		d := &cur.queue[0]
		if d.Batches != nil {
			if !mayShare || !cur.takeStored(out, limit, d) {
				break
			}
			told, aborted = cur.next, false
			cur.passOnIfUsed(out)
			continue
		}
		f := firstFrame(d.Frames)
		used := len(f)
		if joined := cur.takeJoined(out, limit, d.Frames); joined > 0 {
			used, told, aborted = joined, cur.next, false
		} else if f.Opcode() == 0 { // a frame of messages; control records are only skipped
			before := out.size
			err := cur.takeFrame(out, limit, f, mayShare)
			if errors.Is(err, errNoRoom) {
				break
			}
			if err != nil {
				cur.err = &protocol.Error{Code: protocol.Corrupt, Detail: err.Error()}
				out.deliveries, cur.queue = append(out.deliveries, cur.queue...), nil
				cur.discard()
				break
			}
			cur.countFrame(f, -1)
			_, end := f.Span()
			cur.next = max(cur.next, end)
			aborted = aborted || txn.IsAborted(f) || flow.QueueOnly(f)
			if out.size > before {
				told, aborted = cur.next, false
			}
		}
		cur.queued, d.Frames = cur.queued-used, d.Frames[used:]
		cur.passOnIfUsed(out)
	}
	switch {
	case told == cur.next:
	case aborted:
		out.extend(appendAbortMarker(out.made, cur.next))
	default: // compaction has removed the last records
		out.extend(appendEmptyBatch(out.made, cur.next))
	}
}

// passOnIfUsed moves the first delivery of the queue to out if nothing is left of it. out frees it later.
func (cur *cursor) passOnIfUsed(out *fetchedBatches) {
	if d := &cur.queue[0]; len(d.Frames) == 0 && len(d.Batches) == 0 {
		out.deliveries = append(out.deliveries, *d)
		*d = native.Delivery{} // the queue's array would keep the buffer alive after the budget has released it
		cur.queue = cur.queue[1:]
	}
}

// takeJoined adds one batch for the small frames at the start of frames to out, because a client spends more time on a
// batch than on a small record. It returns the bytes of those frames, or 0 if the first frame is left to takeFrame.
func (cur *cursor) takeJoined(out *fetchedBatches, limit int, frames []byte) int {
	first := firstFrame(frames)
	room := limit - out.size
	if _, end := first.Span(); !joinable(first) || end <= cur.next || len(first) > room {
		return 0
	}
	longer, used, end := appendJoined(out.made, frames, cur.next, room)
	if used > 0 {
		out.extend(longer)
		cur.next = end
		cur.expanded -= used // these frames leave the queue, and none of them is compressed
	}
	return used
}

// takeFrame adds the batch of a frame of messages to out: the stored one if the client can read it, or else a converted
// one. It adds nothing for a frame that is meant for one queue. It returns errNoRoom if the batch exceeds limit, or is a
// stored one and mayShare is false.
func (cur *cursor) takeFrame(out *fetchedBatches, limit int, f protocol.Frame, mayShare bool) error {
	if flow.QueueOnly(f) {
		return nil
	}
	batch := unchangedBatch(f, cur.next, cur.codec)
	if batch == nil {
		longer, err := appendFetched(out.made, out.size, limit, f, cur.next, cur.codec)
		if err == nil {
			out.extend(longer)
		}
		return err
	}
	if !mayShare || !out.hasRoom(len(batch), limit) {
		return errNoRoom
	}
	// The stored batch is as its producer sent it, so the offset that the broker gave it is filled in now.
	batch.Place(f.Header().Offset())
	out.share(batch)
	return nil
}

// readAhead accounts for the memory of a connection's deliveries. It is safe for concurrent use.
//
// A delivery arrives on its own and cannot wait for the budget, so it is dropped if the budget has no room. The Fetch
// that notices this reserves memory like any other request, lends it to the deliveries (the loan), and subscribes
// again. Allocating a large buffer may still wait near the container's limit. That delays only this client, which has
// its own connections to the broker.
type readAhead struct {
	conn *conn

	mu      sync.Mutex
	kept    int // bytes from conn.keep
	dropped int // bytes of the largest delivery that was dropped since the last loan
	loan    int // bytes that the current request has reserved and that are not used
	lent    int // bytes of loans in use
	growth  int // the most by which the window has exceeded minWindow
	closed  bool
}

// allocate returns a buffer for a delivery that is arriving from the broker, and the function that frees it. It returns
// nil if there is no memory, and the delivery is then dropped. The connection's native.Inbox calls it.
func (m *readAhead) allocate(size int) (frames []byte, free func()) { return m.acquire(size, true) }

// allocateSpare returns a buffer for converting batches in advance, or nil if the budget has no room. That work only
// saves time, so the buffer never uses the memory that a Fetch has lent to deliveries.
func (m *readAhead) allocateSpare(size int) (room []byte, free func()) { return m.acquire(size, false) }

// hold is allocate for a delivery that stays in its segment. That takes hardly any memory, but counts like a buffer, so
// that the budget also bounds the segments that consumers keep open.
func (m *readAhead) hold(size int) (free func()) { return m.charge(size, true) }

// acquire returns a buffer and the function that frees it, or nil if charge refuses it.
func (m *readAhead) acquire(size int, needed bool) (room []byte, free func()) {
	refund := m.charge(size, needed)
	if refund == nil {
		return nil, nil
	}
	b := newBuffer(size)
	return b.bytes[:size], func() {
		b.free()
		refund()
	}
}

// charge counts a buffer and returns the function that undoes that, or nil if there is no memory. It takes the memory
// from the budget if it can. A buffer that is needed, for a delivery, may use the loan instead; if that fails too, its
// size is noted for the next loan.
func (m *readAhead) charge(size int, needed bool) (refund func()) {
	// from is the counter that pays for the buffer: kept for the budget, or lent for the loan. The loan is memory that
	// the current request has reserved, so that a Fetch can advance although the budget has none to keep.
	n, from := bufferSize(size), &m.kept
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.closed:
		return nil
	// The budget has room, and keep has charged it.
	case m.mayKeep(n, needed) && m.conn.keep(n):
	case !needed:
		return nil
	case n <= m.loan:
		m.loan, from = m.loan-n, &m.lent
	default:
		m.dropped = max(m.dropped, n)
		return nil
	}
	*from += n
	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		*from -= n
		if from == &m.kept && !m.closed {
			m.conn.unkeep(n)
		}
	}
}

// mayKeep reports whether the connection stays within its own limit if it keeps another buffer of n bytes. A delivery
// above maxReadAhead is refused even if the limit has grown: it must use the loan, which also reserves the memory to
// convert it. The caller holds mu.
func (m *readAhead) mayKeep(n int, delivery bool) bool {
	if delivery && n > maxReadAhead {
		return false
	}
	return m.kept+n <= m.limit()
}

// limit returns the bytes that the connection may keep; mu is held. A buffer can be twice as large as its delivery.
func (m *readAhead) limit() int { return maxReadAhead + 2*m.growth }

// allowGrowth raises the limit for a window of n bytes above minWindow. It never lowers it, because the credit of an
// earlier window cannot be taken back.
func (m *readAhead) allowGrowth(n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.growth = max(m.growth, n)
}

func (m *readAhead) used() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.kept + m.lent
}

// borrow reserves memory for the request x and adds it to the loan, so that the loan covers the largest delivery that
// was dropped, and small ones that arrive before it.
func (m *readAhead) borrow(ctx context.Context, x *exchange) error {
	m.mu.Lock()
	n := max(m.dropped, protocol.MaxDeliver) + minShare - m.loan
	m.dropped = 0
	m.mu.Unlock()
	if n <= 0 {
		return nil
	}
	x.delivers = true
	if err := x.reserve(ctx, n); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.loan += n
	return nil
}

// hasRoom reports whether the budget has room to read a window ahead.
func (m *readAhead) hasRoom() bool {
	m.mu.Lock()
	full := m.kept+m.lent+minWindow > m.limit()
	m.mu.Unlock()
	if full {
		return false
	}
	b := &m.conn.server.memory
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mayKeep(minWindow)
}

// endLoan keeps further deliveries from using the loan, and reports whether earlier ones still occupy a part of it.
func (m *readAhead) endLoan() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.loan = 0
	return m.lent > 0
}

// close refuses further allocations and returns the kept bytes to the gateway's budget, including those of a delivery
// that is still arriving.
func (m *readAhead) close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.closed = true
	m.conn.unkeep(m.kept)
}
