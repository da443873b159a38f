package group

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
)

// This file passes records to "the loop", the application's loop over Group.Batches. A claim is a partition that the
// member owns. A piece is a part of the data that the broker has sent for a claim, and a batch gathers those that wait.

// Batch is a range of records of one partition that the loop is processing. See client.GroupBatch.
//
// Ownership: the loop's, until it asks for the next one. Its records stay valid.
type Batch struct {
	// immutable
	claim *claim

	// atomic, written by the loop
	end atomic.Uint64 // one past the batch's last offset

	// owned by the loop
	parts   []part // consecutive pieces of the subscription sub
	sub     uint32
	size    int64  // bytes of those pieces
	spare   uint64 // number of offsets in parts that were left for later batches
	limit   int    // for cutToLimit, in decompressed bytes
	bytes   int    // what cutToLimit counted toward the limit
	first   uint64 // the batch's first offset; never changed
	handled uint64 // the loop has finished every record before this offset
	taken   bool   // the loop has iterated over the records
	damage  error  // found while iterating over the records
	over    bool

	explicitOnly bool // owned by the loop: a transaction was attempted, so only explicit commits count

	plain    protocol.Frame // the last frame that was decompressed; a remainder begins with it
	bookmark *bookmark      // used by Work; nil = none
}

// part is a piece in a batch.
type part struct {
	piece wire.Piece
	data  []byte // whole frames that were verified
}

// frames yields the frames that may have records of the batch. It skips the broker's own frames, those before the
// batch, and those that are meant for a queue or another group.
func (b *Batch) frames(yield func(protocol.Frame) bool) {
	for i := range b.parts {
		for rest := b.parts[i].data; len(rest) > 0; {
			f := protocol.Frame(rest[:protocol.HeaderOf(rest).FrameSize()])
			rest = rest[len(f):]
			if _, end := f.Span(); f.Opcode() != 0 || end <= b.first || flow.SkippedByGroup(f, b.claim.m.cfg.Group) {
				continue
			}
			if !yield(f) || b.over {
				return
			}
		}
	}
}

// drop frees the batch's pieces.
func (b *Batch) drop() {
	for i := range b.parts {
		b.parts[i].piece.Drop()
	}
	clear(b.parts)
}

// Topic is the batch's topic.
func (b *Batch) Topic() string { return b.claim.topic }

// Partition is the batch's partition.
func (b *Batch) Partition() uint32 { return b.claim.partition }

// Epoch is the owner epoch under which the partition is read.
func (b *Batch) Epoch() uint32 { return b.claim.epoch }

// First is the first offset of the batch.
func (b *Batch) First() uint64 { return b.first }

// End is one past the last offset of the batch.
func (b *Batch) End() uint64 { return b.end.Load() }

// offsets counts the offsets of the batch, some of which may have no record.
func (b *Batch) offsets() int { return int(b.End() - b.first) }

// Held reports whether the member has neither lost the partition nor started to give it up. False is final, because a
// loop then discards its work, and relies on the next owner to repeat it.
func (b *Batch) Held() bool { return !b.claim.quit.Load() }

// mayContinue reports whether the batch is Held, and the member's lease has not ended.
func (b *Batch) mayContinue() bool { return b.Held() && !b.claim.m.lapsed.Load() }

// Commit commits the end of the batch.
func (b *Batch) Commit(ctx context.Context) error { return b.claim.commit(ctx, b.end.Load()) }

// CommitAt commits a position in the batch under its claim.
func (b *Batch) CommitAt(ctx context.Context, offset uint64) error {
	if end := b.end.Load(); offset < b.first || offset > end {
		return &CommitError{Topic: b.claim.topic, Partition: b.claim.partition, Epoch: b.claim.epoch, Offset: offset,
			Err: &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("offset %d is not in the batch, [%d, %d]", offset, b.first, end)}}
	}
	return b.claim.commit(ctx, offset)
}

// Records iterates over the records. Unless the batch mayContinue, the iteration stops before the next record,
// and the batch ends there. A record counts as handled once the loop asks for the next, so not if the loop breaks.
func (b *Batch) Records() iter.Seq[*wire.Record] {
	return func(yield func(*wire.Record) bool) {
		b.taken = true
		c := b.claim
		for f := range b.frames {
			if base, _ := f.Span(); base >= b.end.Load() {
				break
			}
			lane := wire.LaneIn(f)
			it := protocol.Records(b.decompressed(f))
			for {
				rec := c.m.records.spare()
				if !it.NextInto(&rec.Record) || rec.Offset >= b.end.Load() {
					break
				}
				end := rec.Offset + uint64(rec.Span)
				if end <= b.first {
					continue
				}
				c.m.noteStep()
				if !b.mayContinue() {
					cut := max(rec.Offset, b.first)
					b.spare += b.end.Swap(cut) - cut // they come again if the member keeps the partition
					return
				}
				rec.Topic, rec.Partition, rec.Lane = c.topic, c.partition, lane
				c.m.records.keep()
				if !yield(rec) {
					return
				}
				b.handled = max(b.handled, end) // finish commits up to here
			}
			if err := it.Err(); err != nil && b.damage == nil {
				base, end := f.Span()
				b.damage = &wire.CorruptError{Topic: b.claim.topic, Partition: b.claim.partition, From: max(base, b.first), To: end, Err: err}
			}
		}
		if !b.over {
			b.handled = b.end.Load() // the batch may end with offsets that have no record
		}
	}
}

// decompressed returns the frame f, decompressed if necessary. The last result is reused if the same frame is asked for
// again. Each gets new memory, because the application may keep its records.
func (b *Batch) decompressed(f protocol.Frame) protocol.Frame {
	if !f.Compressed() {
		return f
	}
	if b.plain == nil || b.plain.Header().Offset() != f.Header().Offset() {
		plain, err := protocol.AppendDecompressedUnsealed(nil, f, nil)
		if err != nil {
			return f // the iterator reports the error
		}
		b.plain = plain
	}
	return b.plain
}

// remainder returns a new batch with the records of b from offset on, which the loop has not processed and gets next.
// It takes over the pieces of b that have them.
func (b *Batch) remainder(offset uint64) *Batch {
	used, usedBytes := 0, int64(0)
	for ; used < len(b.parts); used++ {
		p := &b.parts[used]
		if p.data = framesFrom(p.data, offset); len(p.data) > 0 {
			break
		}
		usedBytes += int64(len(p.piece.Data))
	}
	r := &Batch{claim: b.claim, sub: b.sub, first: offset, limit: b.limit}
	r.parts, r.size = b.parts[used:], b.size-usedBytes
	r.end.Store(b.end.Load() + b.spare)
	if r.beginsWith(b.plain) {
		r.plain = b.plain
	}
	if b.bookmark != nil && b.bookmark.offset == offset {
		r.bookmark = b.bookmark
	}
	b.parts, b.size = b.parts[:used:used], usedBytes
	return r
}

// framesFrom returns the frames without those that end before offset.
func framesFrom(frames []byte, offset uint64) []byte {
	for len(frames) > 0 {
		if _, end := protocol.Frame(frames).Span(); end > offset {
			break
		}
		frames = frames[protocol.HeaderOf(frames).FrameSize():]
	}
	return frames
}

// beginsWith reports whether plain, which may be nil, is the decompressed form of the batch's first frame. A remainder
// then keeps that frame, and need not decompress it again.
func (b *Batch) beginsWith(plain protocol.Frame) bool {
	return plain != nil && len(b.parts) > 0 && protocol.HeaderOf(b.parts[0].data).Offset() == plain.Header().Offset()
}

// untouchedPause delays the return of a batch of which the loop finished nothing, so that such a loop does not spin.
const untouchedPause = 50 * time.Millisecond

// take finishes the loop's current batch, and waits for the next one. The member continues after a *wire.CorruptError
// or *wire.RemovedError.
//
// Errors: the context's; *wire.CorruptError, *wire.RemovedError; the error that ended the member.
func (m *Member) take(ctx context.Context) (*Batch, error) {
	if err := m.finish(); err != nil {
		return nil, err
	}
	for {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		b, wait, err := m.pop()
		if err != nil {
			return nil, err
		}
		if b == nil {
			m.awaitAvailable(ctx, wait)
			continue
		}
		if err := m.beginBatch(b); err != nil {
			m.releaseBatch()
			return nil, err
		}
		if b.empty() {
			m.releaseBatch()
			continue
		}
		b.cutToLimit()
		m.busy.Store(true) // checkStuck times the loop from here
		return b, nil
	}
}

// awaitAvailable blocks the application's loop until a batch or an error may be ready, or ctx ends. limit is the
// longest wait, for a batch that is held back until then; 0 means none.
func (m *Member) awaitAvailable(ctx context.Context, limit time.Duration) {
	var due <-chan time.Time
	if limit > 0 {
		due = time.After(limit)
	}
	select {
	case <-due:
	case <-m.available:
	case <-ctx.Done():
	}
}

// beginBatch makes b the current batch, and fills it unless it is a remainder.
//
// Errors: those of gather.
func (m *Member) beginBatch(b *Batch) error {
	m.batch = b
	if !b.empty() { // a remainder may have a reduced limit, which must end with it
		return nil
	}
	return m.gather(b, maxBatchBytes)
}

// empty reports whether the batch covers no offset.
func (b *Batch) empty() bool { return b.end.Load() == b.first }

// pop returns the next thing for the loop, taking the claims in turn. If there is nothing, wait is untouchedPause while
// a remainder is not due yet, and otherwise 0.
func (m *Member) pop() (b *Batch, wait time.Duration, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.ended(); err != nil {
		return nil, 0, err
	}
	for range m.order {
		m.turn++
		c := m.order[m.turn%len(m.order)]
		b, err := m.popFrom(c)
		if damage, ok := errors.AsType[*wire.CorruptError](err); ok {
			m.skipped, m.skippedTo = c, damage.To // commitSkipped commits past the damage if the loop continues
		}
		if b != nil || err != nil {
			return b, 0, err
		}
		if c.rest != nil && c.restAt > m.now() {
			wait = untouchedPause
		}
	}
	return nil, wait, nil
}

// ended returns the error that has ended the member, or nil. The caller holds mu.
func (m *Member) ended() error {
	if m.closed {
		return cmp.Or(m.err, wire.ErrClosed)
	}
	return m.err
}

// popFrom returns what comes next in a claim, if anything. The order is that of the log: an error about unreadable
// records, the remainder of the last batch, and then an empty batch for gather to fill. The caller holds mu.
func (m *Member) popFrom(c *claim) (b *Batch, fault error) {
	switch {
	case c.phase != held || c.loadDue || c.startPending:
		return nil, nil
	case !m.leased(): // the partition may have another owner by now
		return nil, nil
	case c.rewinds:
		// A transaction was aborted, so its records must be requested again.
		m.rewind(c, c.rewindTo)
		return nil, nil
	case c.fault != nil:
		fault, c.fault = c.fault, nil
		m.resume(c)
		return nil, fault
	case c.rest != nil && (m.sendConn == nil || m.goAway):
		// The member has no usable connection, so the partition may have another owner by now. The remainder waits.
		return nil, nil
	case c.rest != nil && c.restAt > m.now(): // the loop finished none of it last time; the pause avoids a busy loop
		return nil, nil
	case c.rest != nil:
		b, c.rest = c.rest, nil
	case c.pieces.Len() > 0:
		b = &Batch{claim: c, parts: c.spareParts, first: c.next, limit: maxBatchBytes}
		b.end.Store(c.next)
		c.spareParts = nil
	default:
		return nil, nil
	}
	c.hasBatch, c.explicit = true, 0
	m.batchClaims = append(m.batchClaims, c)
	return b, nil
}

// gather adds the pieces that wait in a batch's partition to it, up to limit bytes, and verifies them. It never waits.
//
// Errors: protocol.Unsupported.
func (m *Member) gather(b *Batch, limit int) error {
	for m.addPiece(b, limit) {
		if intact, err := m.prepare(b); !intact {
			return err
		}
	}
	return nil
}

// addPiece moves the partition's next piece to the batch, if it continues the batch and fits. The first always fits.
func (m *Member) addPiece(b *Batch, limit int) bool {
	c := b.claim
	m.mu.Lock()
	defer m.mu.Unlock()
	if c.pieces.Len() == 0 || c.fault != nil || c.next != b.end.Load() {
		return false
	}
	next := &c.pieces.All()[0]
	size := b.size + int64(len(next.Data))
	mayOverlap := next.Sub != b.sub // a new subscription can begin with frames that the batch has
	if len(b.parts) > 0 && (mayOverlap || size > int64(limit)) {
		return false
	}
	b.sub, b.size = next.Sub, size
	b.parts = append(b.parts, part{piece: c.pieces.Pop()})
	return true
}

// prepare verifies the frames of a batch's last piece, and ends the batch at the first bad frame or gap. intact is then
// false, and the data from there on is requested again. The loop thus gets all intact records first, and the damage is
// reported when it is at the start of a batch.
//
// Errors: protocol.Unsupported.
func (m *Member) prepare(b *Batch) (intact bool, err error) {
	c, p, from, at := b.claim, &b.parts[len(b.parts)-1], 0, 0
	// upTo is the offset after the last intact record so far. The batch gets the bytes between from and at.
	upTo := b.end.Load()
	hasRecords, followsRecords := !b.empty(), !b.empty()
	for rest := p.piece.Data; len(rest) > 0; rest = p.piece.Data[at:] {
		n, bad := p.piece.Check(at)
		if bad != nil {
			// If intact records precede the damaged frame, end the batch with them. The frame is requested again, and
			// then comes first.
			if hasRecords {
				c.damage.Note(upTo)
				m.refetch(c, b, upTo)
				break
			}
			n := m.handleDamage(b, &p.piece, rest, bad)
			// handleDamage returns the number of bytes to skip, or 0 if nothing in this piece can be used.
			if n == 0 {
				return false, nil
			}
			from, at = at+n, at+n
			continue
		}
		f := protocol.Frame(rest[:n])
		base, end := f.Span()
		// skippedDamage is the error of a damaged frame that was skipped just before this one, or nil.
		skippedDamage := c.damage.Passed()
		// A gap in the offsets is normal after compaction, for which the broker sets DeliverGaps. Otherwise it is damage.
		if base > upTo && (skippedDamage != nil || f.Opcode() == 0 && p.piece.Flags&protocol.DeliverGaps == 0) {
			if hasRecords {
				m.refetch(c, b, upTo)
				break
			}
			// The damaged frame is sent again if its header also covers base. Noting base keeps it from being
			// refetched.
			c.damage.Note(base)
			m.skipMissing(c, b, base, cmp.Or(skippedDamage, errMissing))
			return false, nil
		}
		// A codec that this client does not know ends the member.
		if codec := wire.CodecOf(f); codec != 0 && !f.Compressed() && f.Opcode() == 0 && end > upTo {
			if followsRecords { // the loop gets the earlier deliveries first
				m.refetch(c, b, upTo)
				break
			}
			err = &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("%s: frame at offset %d is compressed with codec %d", c.name(), base, codec)}
			m.fail(err)
			return false, err
		}
		at += n
		if end = min(end, c.stop); f.Opcode() == 0 && end > upTo {
			upTo, hasRecords = end, true
		}
	}
	p.data = p.piece.Data[from:at]
	b.end.Store(upTo)
	m.mu.Lock()
	c.next = max(c.next, upTo)
	m.mu.Unlock()
	return at == len(p.piece.Data), nil
}

var errMissing = errors.New("the records are missing")

// skipMissing handles a gap at the start of the batch b: the records from b.first up to base are missing or damaged.
// The loop gets an error for them, and reading continues at base with a new subscription. It does nothing if the
// partition was given up or its position has changed meanwhile.
func (m *Member) skipMissing(c *claim, b *Batch, base uint64, why error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if c.phase == held && c.next == b.first {
		m.skip(c, b.first, base, why)
		m.resubscribe(c, b.sub)
	}
}

// refetch subscribes to the partition again at the offset upTo, where the batch b was cut off at a bad frame or a gap.
// The loop first gets the intact records, and the problem then comes at the start of a batch.
func (m *Member) refetch(c *claim, b *Batch, upTo uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	c.next = max(c.next, upTo)
	m.resubscribe(c, b.sub)
}

// handleDamage handles a frame at the start of rest that fails its checksum. The first time, it is fetched again, since
// it may have been corrupted in transit. After that it is skipped, and reported once its extent is known. It returns
// the number of bytes to skip, or 0 if it has subscribed again instead.
func (m *Member) handleDamage(b *Batch, p *wire.Piece, rest []byte, cause error) (n int) {
	c := b.claim
	m.mu.Lock()
	defer m.mu.Unlock()
	switch d := c.damage.Met(cause, rest, p.Last, c.next, p.End); d.Remedy {
	case wire.SkipFrame:
		return d.Bytes
	case wire.GiveUp:
		m.skip(c, c.next, d.LostTo, cause)
	}
	m.resubscribe(c, b.sub)
	return 0
}

// resubscribe makes the broker send a partition's data again from c.next: it drops what was received, ends the
// subscription sub and schedules a new one. It does nothing if sub has already been replaced or the partition is being
// given up. The caller holds mu.
func (m *Member) resubscribe(c *claim, sub uint32) {
	if c.draining { // free subscribes again
		m.clearSubscription(c)
		return
	}
	if c.sub != sub || sub == 0 || c.phase != held {
		return
	}
	m.clearSubscription(c)
	m.stale = append(m.stale, sub)
	m.toSubscribe = append(m.toSubscribe, c)
	concurrent.Wake(m.wake)
}

// commitSkipped commits the end of the damage that was last reported to the loop. By asking for more, the loop has
// accepted the loss.
func (m *Member) commitSkipped() {
	c := m.skipped
	if c == nil {
		return
	}
	m.skipped = nil
	m.mu.Lock()
	m.autoCommit(c, m.skippedTo)
	m.mu.Unlock()
	m.send()
}

// autoCommit queues an automatic commit of offset. It does nothing with ManualCommit, if a transaction is responsible
// for the offset, if the partition can no longer be committed, or if that offset was already requested. The caller
// holds mu, and calls send afterwards.
func (m *Member) autoCommit(c *claim, offset uint64) {
	if c.inTransaction || c.rewinds { // the commit would cover records whose results are not committed
		return
	}
	if !m.cfg.Manual && c.phase < settling && !(c.wants && c.want == offset) {
		m.enqueuePaced(c, offset)
	}
}

// finish ends the current batch. The records that the loop handled are committed. Those that it neither handled nor
// committed explicitly become the partition's next batch, so that no later commit skips them.
//
// Errors: the damage that was found in the batch.
func (m *Member) finish() error {
	m.commitSkipped()
	b := m.batch
	if b == nil {
		return nil
	}
	m.noteStep()
	m.busy.Store(false)
	c, end := b.claim, b.end.Load()
	m.mu.Lock()
	// done is the offset up to which the loop has dealt with the batch.
	done := min(max(b.first, b.handled, c.explicit), end)
	if m.cfg.Manual && !b.taken { // the loop took no record: the application may commit the batch later, from any goroutine
		done = end
	}
	if b.explicitOnly { // a transaction was attempted, so receiving a record does not commit it
		done = min(max(b.first, c.explicit), end)
	} else if done > b.first && b.handled >= done {
		m.autoCommit(c, done)
	}
	// Keep the records from done on as the partition's next batch.
	untouched := false
	if done < end+b.spare && c.phase == held { // spare counts the offsets that the size limit left for later batches
		c.rest, c.restAt = b.remainder(done), 0
		if untouched = done == b.first; untouched {
			c.restAt = m.now() + int64(untouchedPause) // a loop that never finishes a record must not spin
		}
	}
	abandoned := c.phase >= settling // the partition was given up or lost before the loop finished the batch
	m.mu.Unlock()
	if untouched && !m.warned && !b.explicitOnly && b.mayContinue() {
		m.warned = true
		m.peer.Log.Warn("the loop finished no record of a batch, so the batch is not committed and comes again; iterate over its Records without a break, or Commit it to skip it",
			"group", m.cfg.Group, "partition", c.name(), "from", b.first, "to", end)
	}
	if abandoned {
		m.peer.Log.Warn("batch was not finished in time", "group", m.cfg.Group, "partition", c.name(), "from", b.first, "to", end)
	}
	m.releaseBatch()
	m.send()
	return b.damage
}

// releaseBatch ends the loop's use of the current batch, if there is one, without committing it.
func (m *Member) releaseBatch() {
	if b := m.batch; b != nil {
		m.batch = nil
		m.free(b)
	}
}

// free frees a batch's memory, and grants the broker credit to send that many more bytes. It wakes the member's
// goroutine if a handover or a stopping broker was waiting for the batch.
func (m *Member) free(b *Batch) {
	b.over = true
	c := b.claim
	m.mu.Lock()
	c.hasBatch = false
	m.batchClaims = slices.DeleteFunc(m.batchClaims, func(t *claim) bool { return t == c })
	c.unread -= b.size
	m.resume(c)
	grant, sub := int64(0), c.sub
	// Credit is returned in portions of at least a quarter of the window, to save frames. A full call of Work frees
	// about half, and the broker must refill that during the next call.
	if sub != 0 && c.phase == held {
		window := m.window()
		if grant = window - c.unread - c.credit; grant < window/4 {
			grant = 0
		}
		c.credit += grant
	}
	conn, batchAwaited := m.sendConn, c.phase == revoking || m.goAway
	m.mu.Unlock()
	b.drop()
	c.spareParts = b.parts[:0]
	b.parts, b.plain, b.bookmark = nil, nil, nil
	postCredit(conn, sub, grant)
	if batchAwaited {
		concurrent.Wake(m.wake)
	}
}

// postCredit lets the broker send that many more bytes of a subscription. conn may be nil.
func postCredit(conn *wire.Conn, sub uint32, bytes int64) {
	if bytes > 0 && conn != nil {
		var h protocol.Header
		h.PutCredit(sub, uint32(min(bytes, 1<<31)))
		conn.Post(h[:])
	}
}
