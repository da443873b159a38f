package group

import (
	"cmp"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// This file chooses the records of Work's next call. A call is one batch from each of some claims. The claims without
// trouble share their calls evenly, and each of the others has calls of its own; see trouble.go.

// The limits of a call. Bytes count after decompression, and a call ends with the record that reaches them.
const (
	maxCallRecords = 10_000  // without WorkConfig.Size
	maxCallBytes   = 4 << 20 // likewise
	bytesPerRecord = 1 << 10 // with it, but at least queue.SetBytes
)

// recordLimit returns the most records of the next call.
func (w *worker) recordLimit() int { return w.ceiling.apply(cmp.Or(w.cfg.Size, w.size.limit)) }

// byteLimit returns the bytes at which a call takes no more records.
func (w *worker) byteLimit() int {
	if w.cfg.Size == 0 {
		return maxCallBytes
	}
	return max(w.cfg.Size*bytesPerRecord, queue.SetBytes)
}

// fillCall gathers the next call. If there is none, wait is the time until one is due, or 0 if no records wait.
//
// Errors: those that end the member.
func (w *worker) fillCall() (wait time.Duration, err error) {
	if err := w.findReady(); err != nil {
		return 0, err
	}
	now := w.m.now()
	if len(w.ready) > 0 && !w.behind && now < w.spacedUntil {
		return time.Duration(w.spacedUntil - now), nil
	}
	var troubled, sharing []*claim
	for _, c := range w.ready {
		switch due := max(c.trouble.due, w.pacerOf(c).due); {
		case due > now:
			wait = sooner(wait, time.Duration(due-now))
		case c.trouble.isolated():
			troubled = append(troubled, c)
		default:
			sharing = append(sharing, c)
		}
	}
	w.retryFirst = !w.retryFirst
	for _, retry := range [...]bool{w.retryFirst, !w.retryFirst} {
		var filling time.Duration
		if retry {
			err = w.fillRetry(troubled)
		} else {
			filling, err = w.fillShared(sharing, now)
		}
		if err != nil || len(w.callParts) > 0 {
			return 0, err
		}
		wait = sooner(wait, filling)
	}
	return wait, nil
}

// findReady lists the claims that have something to take.
//
// Errors: those that end the member.
func (w *worker) findReady() error {
	m := w.m
	clear(w.ready)
	w.ready, w.behind = w.ready[:0], false
	m.mu.Lock()
	for _, c := range m.order {
		if c.phase == held && c.pending() {
			w.ready = append(w.ready, c)
			w.behind = w.behind || c.behind || c.rest != nil
		}
	}
	err := m.ended()
	m.mu.Unlock()
	slices.SortStableFunc(w.ready, func(a, b *claim) int { return cmp.Compare(a.turn, b.turn) })
	return err
}

// fillRetry makes a call of the first of the claims that has records.
//
// Errors: those that end the member.
func (w *worker) fillRetry(claims []*claim) error {
	for _, c := range claims {
		b, err := w.takeFrom(c)
		if err != nil {
			return err
		}
		if b != nil && w.add(b, min(w.recordLimit(), c.trouble.limit), w.byteLimit()) {
			break
		}
	}
	return nil
}

// fillShared makes a call of the claims, unless it should wait for more records.
//
// Errors: those that end the member.
func (w *worker) fillShared(claims []*claim, now int64) (wait time.Duration, err error) {
	if pause := time.Duration(w.collection.lookAt - now); pause > 0 && len(claims) > 0 {
		return pause, nil
	}
	var batches []*Batch
	for _, c := range claims {
		b, err := w.takeFrom(c)
		if err != nil {
			w.putBack(batches...)
			return 0, err
		}
		if b != nil {
			batches = append(batches, b)
		}
	}
	if wait = w.collect(batches, now); wait > 0 {
		w.putBack(batches...)
		return wait, nil
	}
	w.divide(batches)
	return 0, nil
}

// putBack leaves batches to their claims, with all their records.
func (w *worker) putBack(batches ...*Batch) {
	for _, b := range batches {
		w.m.settle(b)
	}
}

// divide fills the call from batches, which come in the order of their turns. Each gets an equal part, and what a small
// one leaves goes to the others.
//
// A call may be too small for all of them. The smallest then go first, so that a quiet partition does not wait for
// backlogs. That could starve a backlog, so the next call takes the partitions in round-robin order.
func (w *worker) divide(batches []*Batch) {
	if len(batches) == 0 {
		return
	}
	quietFirst := !w.passedOver
	if quietFirst {
		slices.SortStableFunc(batches, func(a, b *Batch) int { return cmp.Compare(a.offsets(), b.offsets()) })
	}
	records, bytes := w.recordLimit(), w.byteLimit()
	recordsEach := equalPart(batches, (*Batch).offsets, records)
	bytesEach := equalPart(batches, func(b *Batch) int { return int(b.size) }, bytes)
	w.passedOver = false
	for _, b := range batches {
		if len(w.records) >= records || w.bytes >= bytes {
			w.passedOver = quietFirst
			w.putBack(b)
			continue
		}
		w.add(b, min(recordsEach, records-len(w.records)), min(bytesEach, bytes-w.bytes))
	}
}

// equalPart returns the least limit for each batch with which they reach total together, or total if they cannot.
func equalPart(batches []*Batch, measure func(*Batch) int, total int) int {
	sizes := make([]int, len(batches))
	for i, b := range batches {
		sizes[i] = measure(b)
	}
	slices.Sort(sizes)
	left := total
	for i, size := range sizes {
		sharers := len(sizes) - i
		if part := (left + sharers - 1) / sharers; size >= part {
			return part
		}
		left -= size
	}
	return total
}

// takeFrom returns a batch with what waits in a claim, or nil. The caller adds it to the call or puts it back.
//
// Errors: those that end the member.
func (w *worker) takeFrom(c *claim) (*Batch, error) {
	m := w.m
	m.mu.Lock()
	b, fault := m.popFrom(c)
	m.mu.Unlock()
	if fault != nil {
		w.handleFault(c, fault)
		concurrent.Wake(m.available) // records may wait behind it
	}
	if b == nil {
		return nil, nil
	}
	if c.fromZero && b.first > 0 {
		w.noteRemoved(c, &wire.RemovedError{
			Topic: c.topic, Partition: c.partition, To: b.first, Err: protocol.OffsetOutOfRange,
		})
	}
	c.fromZero = false
	if err := m.gather(b, w.byteLimit()); err != nil || b.empty() {
		m.free(b)
		concurrent.Wake(m.available) // more may wait behind the batch
		return nil, err
	}
	return b, nil
}

// add adds at most that many records and bytes of b to the call. It returns false if b has nothing for the handler, and
// has then settled it.
func (w *worker) add(b *Batch, records, bytes int) bool {
	m, c := w.m, b.claim
	w.turns++
	c.turn = w.turns
	before, bytesBefore := len(w.records), w.bytes
	hasLetters, damage := w.decode(b, before+records, bytesBefore+bytes)
	s := callPart{batch: b, records: len(w.records) - before, offset: b.first, end: b.End()}
	if s.records > 0 {
		first := w.records[before]
		s.offset, s.end = first.Offset, first.Offset+uint64(first.Span)
	}
	// A stored offset must pass dead letters, or the group would seem further than its database is.
	if s.records > 0 || hasLetters && m.cfg.Load != nil { // any damage comes again, at the start of the next batch
		w.callParts = append(w.callParts, s)
		return true
	}
	if hasLetters {
		w.pass(s)
	}
	w.bytes = bytesBefore
	b.handled = b.End() // these offsets have no records for the group
	m.settle(b)
	m.send()
	if damage != nil {
		w.holdUp(c, b.End(), &holdUpCause{protocol.FailingDamage, damage.To, damage})
	}
	concurrent.Wake(m.available) // more may wait behind the batch
	return false
}

// decode adds records of b to the call, until that has maxRecords or maxBytes, and ends b after them. It leaves out dead
// letters. It also ends b before a frame with malformed records, and returns the error for that.
func (w *worker) decode(b *Batch, maxRecords, maxBytes int) (hasLetters bool, damage *wire.CorruptError) {
	c, store := b.claim, &w.m.records
	whole := b.End()
	end := whole
	full := func() bool { return len(w.records) >= maxRecords || w.bytes >= maxBytes }
frames:
	for f := range b.frames {
		base, frameEnd := f.Span()
		if base >= whole {
			break
		}
		if full() {
			end = base
			break
		}
		before, lane := len(w.records), wire.LaneIn(f)
		it := b.recordsOf(f)
		for r := store.spare(); it.NextInto(&r.Record) && r.Offset < whole; r = store.spare() {
			next := r.Offset + uint64(r.Span)
			if next <= b.first {
				continue
			}
			w.bytes += sizeOf(r)
			if c.hasLetter(r.Offset) {
				hasLetters = true
			} else {
				r.Topic, r.Partition, r.Lane = c.topic, c.partition, lane
				w.records = append(w.records, r)
				store.keep()
			}
			if full() && next < min(frameEnd, whole) {
				end, b.bookmark = next, &bookmark{next, it}
				break frames
			}
		}
		if err := it.Err(); err != nil {
			end = max(base, b.first)
			damage = &wire.CorruptError{Topic: c.topic, Partition: c.partition, From: end, To: frameEnd, Err: err}
			w.records = slices.Delete(w.records, before, len(w.records))
			break
		}
	}
	b.spare = whole - end
	b.end.Store(end)
	return hasLetters && !b.empty(), damage
}

// bookmark is the place inside a frame at which a call has ended. Partitions share each call, so a large frame lasts for
// many calls, which must not each decode it from its start.
type bookmark struct {
	offset  uint64
	records protocol.RecordIter
}

// recordsOf iterates over a frame of the batch. It may begin before the batch's first offset.
func (b *Batch) recordsOf(f protocol.Frame) protocol.RecordIter {
	if base, _ := f.Span(); base < b.first && b.bookmark != nil && b.bookmark.offset == b.first {
		return b.bookmark.records
	}
	return protocol.Records(b.decompressed(f))
}
