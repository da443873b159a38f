package delaystate

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"
)

// A snapshot of a Book:
//
//	version u8 = 2 | count u64 | count × ( index uvarint | carried uvarint | due u64 | size uvarint )
//
// index is the difference from the previous index, or from 0 for the first ticket; only the first can be 0. carried is
// the ticket's place minus its index. Version 1 lacks carried, and is still read.
const (
	snapshotVersion = 2
	oldestSnapshot  = 1  // has no carried field
	snapshotHeader  = 9  // bytes
	minTicketSize   = 10 // bytes of one ticket
	usualTicketSize = 14 // bytes of one ticket
)

// ErrSnapshot is wrapped by every error of Restore.
var ErrSnapshot = errors.New("schedule: invalid snapshot")

// AppendSnapshot appends all tickets to dst; firing ones as pending.
//
// Bounds: 9 bytes and 11 to 33 for each ticket, usually 13.
func (b *Book) AppendSnapshot(dst []byte) []byte {
	dst = slices.Grow(dst, snapshotHeader+usualTicketSize*b.live)
	dst = append(dst, snapshotVersion)
	dst = binary.BigEndian.AppendUint64(dst, uint64(b.live))
	last := uint64(0)
	for i := b.head; i < len(b.rows); i++ {
		if b.rows[i].slot == slotGone {
			continue
		}
		t, _ := b.ticket(i)
		dst = binary.AppendUvarint(dst, t.Index-last)
		dst = binary.AppendUvarint(dst, t.Place()-t.Index)
		dst = binary.BigEndian.AppendUint64(dst, uint64(t.Due))
		dst = binary.AppendUvarint(dst, uint64(t.Size))
		last = t.Index
	}
	return dst
}

// Restore replaces the book's contents with a snapshot, in which all tickets are pending.
//
// Ownership: src is not kept. Bounds: lengths and order are checked before allocating, so
// memory is bounded by the length of src. Errors: ErrSnapshot, wrapped with the position; the
// book is then unchanged.
func (b *Book) Restore(src []byte) error {
	count, first, err := checkSnapshot(src)
	if err != nil {
		return err
	}
	*b = Book{}
	if count == 0 {
		return nil
	}
	b.rows = make([]row, 0, count)
	b.wheel.cursor = tickOf(first) // otherwise all entries would pass through the overflow heap
	r := snapshotReader{rest: src[snapshotHeader:], version: src[0]}
	for range count {
		b.Add(r.ticket())
	}
	return nil
}

// checkSnapshot validates a snapshot, and returns its number of tickets and their earliest due time.
func checkSnapshot(src []byte) (count int, first int64, err error) {
	if len(src) < snapshotHeader {
		return 0, 0, fmt.Errorf("%w: %d bytes", ErrSnapshot, len(src))
	}
	if src[0] < oldestSnapshot || src[0] > snapshotVersion {
		return 0, 0, fmt.Errorf("%w: version %d, supported versions are %d to %d", ErrSnapshot, src[0], oldestSnapshot, snapshotVersion)
	}
	n := binary.BigEndian.Uint64(src[1:])
	if n > uint64(len(src)-snapshotHeader)/minTicketSize || n >= maxSlots {
		return 0, 0, fmt.Errorf("%w: %d tickets in %d bytes", ErrSnapshot, n, len(src))
	}
	r := snapshotReader{rest: src[snapshotHeader:], version: src[0]}
	first = math.MaxInt64
	for i := range n {
		before := r.last
		t := r.ticket()
		if r.bad || i > 0 && t.Index <= before {
			return 0, 0, fmt.Errorf("%w: ticket %d of %d, before byte %d", ErrSnapshot, i, n, len(src)-len(r.rest))
		}
		first = min(first, t.Due)
	}
	if len(r.rest) != 0 {
		return 0, 0, fmt.Errorf("%w: %d bytes after the last of %d tickets", ErrSnapshot, len(r.rest), n)
	}
	return int(n), first, nil
}

// snapshotReader decodes the tickets of a snapshot. Its results are invalid once bad is set.
type snapshotReader struct {
	rest    []byte
	last    uint64
	version uint8
	bad     bool
}

// ticket decodes the next ticket, and sets r.bad if it is truncated or out of range.
func (r *snapshotReader) ticket() (t Ticket) {
	delta, carried := r.uvarint(), uint64(0)
	// The oldest version lacks the distance to a copied (carried) record.
	if r.version > oldestSnapshot {
		carried = r.uvarint()
	}
	if len(r.rest) < 8 {
		r.bad = true
		return t
	}
	t.Due = int64(binary.BigEndian.Uint64(r.rest))
	r.rest = r.rest[8:]
	size := r.uvarint()
	r.bad = r.bad || size > math.MaxUint32
	r.last += delta // checkSnapshot detects an overflow as a descending index
	t.Index, t.Size = r.last, uint32(size)
	if carried != 0 {
		t.Carried = r.last + carried
		r.bad = r.bad || carried >= maxCarried || t.Carried < r.last
	}
	return t
}

// uvarint reads one number, and sets r.bad if it is malformed or missing.
func (r *snapshotReader) uvarint() uint64 {
	v, n := binary.Uvarint(r.rest)
	if n <= 0 {
		r.bad, r.rest = true, nil
		return 0
	}
	r.rest = r.rest[n:]
	return v
}

// HistogramBounds are the upper bounds, in ns from now, of all but the last count of a Histogram.
var HistogramBounds = [8]int64{
	0, int64(time.Second), int64(10 * time.Second), int64(time.Minute), int64(10 * time.Minute),
	int64(time.Hour), int64(24 * time.Hour), int64(7 * 24 * time.Hour),
}

// Histogram counts tickets by the time until they are due: those due now, overdue or firing;
// those due later than the bound before and not later than HistogramBounds[i]; those due later.
type Histogram [len(HistogramBounds) + 1]uint64

// Summary counts the tickets, and returns the exact time at which the first pending one is due, or math.MaxInt64 if
// there is none. It reads the wheel's memory once in order, O(n): some milliseconds for a million.
func (b *Book) Summary(now int64) (h Histogram, first int64) {
	var bounds [len(HistogramBounds)]int64
	for i, d := range HistogramBounds {
		bounds[i] = now + min(d, math.MaxInt64-max(now, 0))
	}
	// Firing tickets are due, and are not in the wheel.
	h[0] = uint64(len(b.firing))
	first = math.MaxInt64
	for _, c := range b.wheel.chunks {
		for i := range c {
			// The slot is free.
			if c[i].mark == 0 {
				continue
			}
			at := 0
			for at < len(bounds) && c[i].due > bounds[at] {
				at++
			}
			h[at]++
			first = min(first, c[i].due)
		}
	}
	return h, first
}
