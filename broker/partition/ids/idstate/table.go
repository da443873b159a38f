// Package idstate remembers the message IDs of one partition for a window of time.
//
// The table is a state machine without a clock, a lock or I/O. Its entries are a queue in the order of their
// appends, so they expire from the front, and an open-addressing hash index finds them.
package idstate

import (
	"encoding/binary"

	"github.com/cespare/xxhash/v2"
)

// Fingerprint stands for a message: a 96-bit hash of its ID, and a 32-bit hash of its content.
type Fingerprint struct {
	id      ID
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

// WithHeaders returns f with the sum of a message's HeaderSums added to its content. It differs from f even if there are
// no headers, so that an entry never matches both forms.
func (f Fingerprint) WithHeaders(sum uint64) Fingerprint {
	f.content ^= uint32(sum>>32) | 1
	return f
}

// HeaderSum hashes one header. Checkpoints store the result, so the function must not change.
func HeaderSum(name, value []byte) uint64 {
	mixed := xxhash.Sum64(name)*0x9E3779B185EBCA87 + xxhash.Sum64(value)
	return (mixed ^ mixed>>32) * 0xC2B2AE3D27D4EB4F // not linear, so that two headers cannot swap their values
}

// fieldSum hashes a message's key or value. A missing one gives 0, so that it differs from an empty one.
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
	Conflict                // the ID is known with other content, or its message was cancelled
)

// Table maps IDs to positions. The zero value is empty. A message is entered in two steps, because its position is
// known only after its append, which may fail:
//
//	Offer … Offer ──▶ append ──┬─▶ Commit
//	                           └─▶ Rollback
//
// Ownership: not safe for concurrent use. Bounds: 22 to 38 bytes for each entry (see block) and, with the index between
// 30% and 75% full, 8 to 20 for its slot; 4 to 5 for each ticket; plus two partly filled blocks. The caller bounds Len.
type Table struct {
	entries entries
	index   index
	pending pendingPositions
	tickets []number // the first entry of each ticket, ascending
	latest  int64    // the highest time of any entry

	saved     int        // how many of the oldest entries are in chunks
	cancelled []Position // tickets that were cancelled since their entries were saved, with their marks
}

// pendingPositions is the relative positions of the newest entries, which are not committed. Those of messages that are
// not delayed count from 0, and take no memory.
type pendingPositions struct {
	count     int
	counted   int        // the first so many are 0, 1, 2 and so on
	irregular []Position // the others
}

// keptPending bounds the scratch memory that a table keeps between appends.
const keptPending = 1024

// add appends a position. The usual sequence 0, 1, 2 and so on is only counted, and positions are stored from the first
// that breaks it.
func (p *pendingPositions) add(position Position) {
	if p.counted == p.count && position == Position(p.count) {
		p.counted++
	} else {
		p.irregular = append(p.irregular, position)
	}
	p.count++
}

func (p *pendingPositions) at(i int) Position {
	if i < p.counted {
		return Position(i)
	}
	return p.irregular[i-p.counted]
}

// clear empties the list. It keeps the slice's memory for the next append, unless an unusually large append has grown
// it beyond keptPending.
func (p *pendingPositions) clear() {
	*p = pendingPositions{irregular: p.irregular[:0]}
	if cap(p.irregular) > keptPending {
		p.irregular = nil
	}
}

// Len is the number of entries.
func (t *Table) Len() int { return t.entries.count }

// Bytes is the memory that the table takes.
func (t *Table) Bytes() int64 {
	return int64(t.entries.bytes() + t.index.bytes() + 4*len(t.tickets) + 8*cap(t.cancelled))
}

// Newest is the time of the last entry. The table must not be empty.
func (t *Table) Newest() int64 { return t.entries.time(t.entries.end() - 1) }

// Oldest is the time of the first entry. The table must not be empty.
func (t *Table) Oldest() int64 { return t.entries.time(t.entries.head) }

// firstPending is the number of the oldest pending entry.
func (t *Table) firstPending() number { return t.entries.end() - number(t.pending.count) }

// Offer checks whether a message that is about to be appended repeats a known ID, and returns the original's position
// if so. A new ID is entered as pending, until Commit or Rollback, so that a repeat within the same append is found
// too. next is the message's position relative to the start of the append. pending reports that the returned position
// is such a relative one.
func (t *Table) Offer(p Probe, next Position) (v Verdict, at Position, pending bool) {
	s, tag := t.index.find(&t.entries, &p.Fingerprint)
	if s.free() {
		t.index.fill(s, tag, t.entries.push(p.Fingerprint))
		t.pending.add(next)
		return New, next, true
	}
	return t.compare(p, s.number())
}

// Find is Offer that enters nothing. It must not be called while IDs are pending.
func (t *Table) Find(p Probe) (v Verdict, at Position) {
	if t.Len() == 0 {
		return New, 0
	}
	s, _ := t.index.find(&t.entries, &p.Fingerprint)
	if s.free() {
		return New, 0
	}
	v, at, _ = t.compare(p, s.number())
	return v, at
}

// compare returns the results of Offer for a message that has the ID of entry n.
func (t *Table) compare(p Probe, n number) (v Verdict, at Position, pending bool) {
	v = Repeat
	if content := t.entries.fingerprint(n).content; content != p.content && content != p.otherContent {
		v = Conflict
	}
	if i := n - t.firstPending(); i < number(t.pending.count) {
		return v, t.pending.at(int(i)), true
	}
	at = t.withMark(p.Fingerprint, t.entries.position(n))
	if at&Cancelled != 0 { // a success would tell the publisher that the message is going to be delivered
		v = Conflict
	}
	return v, at, false
}

// Lookup returns the position of the message with an ID, if the table remembers it. It must not be called while IDs are
// pending.
func (t *Table) Lookup(id []byte) (at Position, found bool) {
	if t.Len() == 0 {
		return 0, false
	}
	f := FingerprintOf(id, nil, nil)
	s, _ := t.index.find(&t.entries, &f)
	if s.free() {
		return 0, false
	}
	return t.entries.position(s.number()), true
}

// Commit completes the entries that Offer has added, after their messages were appended at the time now. base is the
// position of the append, which turns their relative positions into real ones.
func (t *Table) Commit(base Position, now int64) {
	first := t.firstPending()
	for i := range t.pending.count {
		t.complete(first+number(i), t.pending.at(i)+base, now)
	}
	t.pending.clear()
}

// Rollback forgets the IDs that Offer has added, after the append of their messages has failed, so that a retry is not
// taken for a duplicate.
func (t *Table) Rollback() {
	for range t.pending.count {
		t.index.remove(&t.entries, t.entries.end()-1)
		t.entries.dropNewest()
	}
	t.pending.clear()
	t.shrink()
}

// Put enters the ID of a message that is already in the log, or an entry from ReadSnapshot. If the ID was used before,
// the later message wins. A snapshot's cancelMark is not an ID, and cancels its ticket instead. Put must not be called
// while IDs are pending.
func (t *Table) Put(f Fingerprint, position Position, at int64) {
	if f == cancelMark(position.Number()) {
		t.Cancel(position.Number(), false)
		return
	}
	t.put(f, position, at)
}

// put adds the entry of an ID. One that is marked as freed takes its turn in the order of expiry, but is left out of
// the index, so that the ID can be used again.
func (t *Table) put(f Fingerprint, position Position, at int64) {
	s, tag := t.index.find(&t.entries, &f)
	n := t.entries.push(f)
	t.index.fill(s, tag, n)
	t.complete(n, position, at)
	if position&freed != 0 {
		t.index.remove(&t.entries, n)
	}
}

// complete gives the entry n its position and time, which are known only after the append. It also keeps the table's
// latest time and its list of tickets up to date. Entries must be completed in order.
func (t *Table) complete(n number, position Position, at int64) {
	t.entries.setPosition(n, position)
	t.entries.setTime(n, at)
	if n == t.entries.head || at > t.latest {
		t.latest = at
	}
	t.noteTicket(n, position)
}

// ExpireSome forgets up to most of the IDs whose time is at or before limit, and reports whether more are left. The
// caller can release its lock between calls. If even the latest entry has expired, the whole table is dropped at once.
// It must not be called while IDs are pending.
func (t *Table) ExpireSome(limit int64, most int) (more bool) {
	if t.latest <= limit {
		*t = Table{}
	}
	expired := func() bool { return t.Len() > 0 && t.Oldest() <= limit }
	for ; most > 0 && expired(); most-- {
		oldest := t.entries.head
		t.index.remove(&t.entries, oldest)
		if len(t.tickets) > 0 && t.tickets[0] == oldest {
			t.tickets = t.tickets[1:]
		}
		t.entries.dropOldest()
		t.saved = max(0, t.saved-1) // saved counts the oldest entries, which chunks of a checkpoint have
	}
	t.shrink()
	return expired()
}

// shrink releases all memory of an empty table, and the shards that a small one does not need.
func (t *Table) shrink() {
	if t.Len() == 0 {
		*t = Table{}
		return
	}
	t.index.merge(&t.entries)
}
