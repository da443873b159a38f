// Package idtable remembers the message IDs of one partition for a window of time.
//
// The table is a state machine without a clock, a lock or I/O. Its entries are a queue in the order of their
// appends, so they expire from the front, and an open-addressing hash index finds them.
package idtable

import (
	"encoding/binary"
	"hash/maphash"

	"github.com/cespare/xxhash/v2"
)

// Fingerprint stands for a message: a 96-bit hash of its ID, and a 32-bit hash of its key and value.
type Fingerprint struct {
	id      [12]byte
	content uint32
}

// FingerprintOf hashes a message. Checkpoints store the result, so the function must not change.
func FingerprintOf(id, key, value []byte) (f Fingerprint) {
	var second xxhash.Digest
	second.ResetWithSeed(0x9E3779B97F4A7C15)
	_, _ = second.Write(id) // it never fails
	binary.BigEndian.PutUint64(f.id[:], xxhash.Sum64(id))
	binary.BigEndian.PutUint32(f.id[8:], uint32(second.Sum64()))
	f.content = uint32((fieldSum(key)*0x9E3779B185EBCA87 + fieldSum(value)) >> 32)
	return f
}

// fieldSum tells a missing key or value from an empty one.
func fieldSum(b []byte) uint64 {
	if b == nil {
		return 0
	}
	return xxhash.Sum64(b)
}

// Position is where a message was stored: an offset, or with the bit Ticket the ticket of a delayed message.
type Position uint64

// Ticket marks a Position that is a ticket.
const Ticket Position = 1 << 63

// Verdict is the result of Offer.
type Verdict uint8

// The verdicts.
const (
	New      Verdict = iota // the ID was unknown
	Repeat                  // the ID is known with the same content
	Conflict                // the ID is known with other content
)

// entry takes 32 bytes.
type entry struct {
	Fingerprint
	position Position
	at       int64 // ns
}

const (
	chunkEntries = 128 // one chunk is 4 KiB
	minSlots     = 16
)

// Table maps IDs to positions. The zero value is empty. A message is entered in two steps, because its position is
// known only after its append, which may fail:
//
//	Offer … Offer ──▶ append ──┬─▶ Commit
//	                           └─▶ Rollback
//
// Ownership: not safe for concurrent use. Bounds: 32 bytes for each entry and, with the index between 30% and 75%
// full, 11 to 27 for its slot; 4 to 5 for each ticket; plus two partly filled chunks.
// The caller bounds Len.
type Table struct {
	chunks  []*[chunkEntries]entry // the first one holds the entry head
	head    uint32                 // number of the oldest entry; numbers wrap around
	count   uint32
	pending uint32 // the newest entries, whose positions are still relative

	tickets []uint32 // the first entry of each ticket, ascending

	slots []uint64 // hash with bit 31 set u32 | entry number u32; 0 = free
	seed  maphash.Seed
}

// Len is the number of entries.
func (t *Table) Len() int { return int(t.count) }

// Newest is the time of the last entry. The table must not be empty.
func (t *Table) Newest() int64 { return t.entry(t.head + t.count - 1).at }

// Oldest is the time of the first entry. The table must not be empty.
func (t *Table) Oldest() int64 { return t.entry(t.head).at }

func (t *Table) entry(n uint32) *entry {
	return &t.chunks[(n-t.head+t.head%chunkEntries)/chunkEntries][n%chunkEntries]
}

// Offer looks a message up. A New one becomes a pending entry at the relative position next. pending reports that
// the returned position is relative to the base that Commit will be given.
func (t *Table) Offer(f Fingerprint, next Position) (v Verdict, at Position, pending bool) {
	slot, hash := t.find(f)
	if t.slots[slot] == 0 {
		t.push(slot, hash, entry{Fingerprint: f, position: next})
		t.pending++
		return New, next, true
	}
	n := uint32(t.slots[slot])
	e := t.entry(n)
	v = Repeat
	if e.content != f.content {
		v = Conflict
	}
	return v, e.position, n-t.head >= t.count-t.pending
}

// Lookup returns the position of the message with an ID. Nothing is pending.
func (t *Table) Lookup(id []byte) (at Position, found bool) {
	if t.count == 0 {
		return 0, false
	}
	slot, _ := t.find(FingerprintOf(id, nil, nil))
	if t.slots[slot] == 0 {
		return 0, false
	}
	return t.entry(uint32(t.slots[slot])).position, true
}

// Commit adds base to the positions of the pending entries, which were appended at now.
func (t *Table) Commit(base Position, now int64) {
	for end := t.head + t.count; t.pending > 0; t.pending-- {
		e := t.entry(end - t.pending)
		e.position, e.at = e.position+base, now
		t.noteTicket(end - t.pending)
	}
}

// Rollback removes the pending entries.
func (t *Table) Rollback() {
	for ; t.pending > 0; t.pending-- {
		t.unindex(t.head + t.count - 1)
		t.count--
	}
	used := (t.head%chunkEntries + t.count + chunkEntries - 1) / chunkEntries
	clear(t.chunks[used:])
	t.chunks = t.chunks[:used]
	t.shrink()
}

// Put enters a message that is in the log. If its ID was used before, the later message wins. It also takes the
// entries of ReadSnapshot. Nothing is pending.
func (t *Table) Put(f Fingerprint, position Position, at int64) {
	if f == cancelMark(position.Number()) {
		t.Cancel(position.Number(), false)
		return
	}
	slot, hash := t.find(f)
	t.push(slot, hash, entry{f, position, at})
	t.noteTicket(t.head + t.count - 1)
}

// Expire removes the entries from the front whose time is at most limit. Nothing is pending.
func (t *Table) Expire(limit int64) {
	for t.count > 0 && t.Oldest() <= limit {
		t.unindex(t.head)
		if len(t.tickets) > 0 && t.tickets[0] == t.head {
			t.tickets = t.tickets[1:]
		}
		if t.head, t.count = t.head+1, t.count-1; t.head%chunkEntries == 0 {
			t.chunks[0], t.chunks = nil, t.chunks[1:]
		}
	}
	t.shrink()
}

// push appends an entry and points a slot at it.
func (t *Table) push(slot int, hash uint32, e entry) {
	if int(t.head%chunkEntries+t.count) == len(t.chunks)*chunkEntries {
		t.chunks = append(t.chunks, new([chunkEntries]entry))
	}
	n := t.head + t.count
	*t.entry(n), t.slots[slot] = e, uint64(hash)<<32|uint64(n)
	t.count++
}
