package delaystate

import (
	"cmp"
	"math"
	"slices"
)

// Ticket is one delayed batch.
type Ticket struct {
	Index   uint64 // log index of its SCHEDULE record
	Carried uint64 // of a later copy of that record, made so that retention can remove the first; 0 = none
	Due     int64  // ns since 1970
	Size    uint32 // bytes of the SCHEDULE record
}

// Place returns the index of the record that currently holds the batch.
func (t *Ticket) Place() uint64 { return max(t.Index, t.Carried) }

// State is the state of a Ticket.
type State uint8

// The states of a Ticket that is in a Book.
const (
	Pending State = iota + 1 // waits for its due time
	Firing                   // returned by Take; waits for Fired or Return
)

// String returns the name of the state.
func (s State) String() string {
	switch s {
	case Pending:
		return "pending"
	case Firing:
		return "firing"
	}
	return "gone"
}

// Book holds the delayed messages of one partition. The zero Book is empty and ready to use.
//
//	rows    sorted by index; removed rows stay until they are the majority
//	        ░░░░██░█████░██████ ◀── Add
//	            └ head               slot ──▶ Wheel: value = index, due
//	firing  index ──▶ ticket, between Take and Fired or Return: not in the wheel
//
// A ticket is pending until Take makes it firing, and is then either removed (Fired) or pending again (Return).
// Cancel and Move affect only pending tickets. If Cancel returns true, the ticket never fires; if false, it has
// fired, is firing or is unknown.
//
// Ownership: not safe for concurrent use; the owner holds the partition's lock. Durability: none; the owner appends
// SCHEDULE and CANCEL records and the fired frames, and replays them here. Bounds: those of a Wheel; the owner
// limits Len and Bytes, and limits firing tickets with the argument of Take. A pending ticket takes 48 to 56 bytes,
// and a firing one about 120. The rows shrink with Len; the wheel keeps its peak memory until no ticket is pending,
// or until Shrink.
type Book struct {
	// OnChange, if not nil, is called when a ticket is added, carried, moved or removed. Restore resets it.
	OnChange func(index uint64)

	wheel      Wheel
	rows       []row
	head       int // all rows before it are removed
	live       int // rows that are pending or firing
	bytes      int64
	firing     map[uint64]Ticket
	peakFiring int // the largest size of firing since its allocation

	carried int    // live rows whose record was carried forward
	oldest  uint64 // cached result of Oldest; 0 = unknown

	lastSearch *DueSearch // which later pages of ByDue use; may be nil
}

// row is one ticket: 16 bytes.
type row struct {
	index uint64
	slot  uint32 // slot in the wheel, slotGone or slotFiring
	size  uint32
}

const (
	slotGone   = 0
	slotFiring = math.MaxUint32

	compactMin = 1024                  // removed rows before compaction starts
	maxCarried = 1<<(64-whereBits) - 1 // limit on the distance between a ticket's first and current record
	firingKept = 4096                  // a firing map that grew beyond this is released when it is empty
)

// Add adds a ticket from a live or replayed SCHEDULE record. If the ticket exists, only a carried record changes it:
// the ticket then refers to that record. Indexes usually ascend; one that does not moves the later rows.
func (b *Book) Add(t Ticket) {
	i := len(b.rows)
	if i > 0 && t.Index <= b.rows[i-1].index {
		var found bool
		if i, found = b.search(t.Index); found && b.rows[i].slot != slotGone {
			b.carry(i, &t)
			return
		} else if !found {
			b.rows = slices.Insert(b.rows, i, row{})
		}
	} else {
		b.rows = append(b.rows, row{})
	}
	b.rows[i] = row{index: t.Index, slot: b.insert(&t), size: t.Size}
	b.live++
	b.bytes += int64(t.Size)
	if t.Carried != 0 {
		b.carried++
	}
	// oldest caches the result of Oldest. If it is 0, which means unknown, it stays so.
	b.oldest = min(b.oldest, t.Place())
	b.changed(t.Index)
}

// changed tells the owner, if it has set OnChange, that the ticket with that index was added, changed or removed.
func (b *Book) changed(index uint64) {
	if b.OnChange != nil {
		b.OnChange(index)
	}
}

// insert puts a pending ticket into the timing wheel, and returns its slot. Retention may have copied (carried) the
// ticket's record to a later log index, and that distance must be stored too. A Book orders equal due times by ticket
// and not by insertion, so the distance takes the 48 bits of the entry's insertion number. That is enough, because a
// log receives fewer than 2^48 frames within MaxDelay.
func (b *Book) insert(t *Ticket) uint32 {
	b.lastSearch.noteAdded(t)
	b.wheel.byValue = true
	slot := b.wheel.insert(t.Due, t.Index)
	e := b.wheel.at(slot)
	e.mark = e.mark&whereMask | (t.Place()-t.Index+1)<<whereBits // never 0, which marks a free entry
	return slot
}

// place returns the log index of the record that now holds the batch of row i. That is later than the ticket's own
// index if the record was copied forward. For a pending ticket, insert has stored the distance in the wheel's entry.
func (b *Book) place(i int) uint64 {
	r := &b.rows[i]
	if r.slot == slotFiring {
		t := b.firing[r.index]
		return t.Place()
	}
	return r.index + b.wheel.at(r.slot).mark>>whereBits - 1
}

// carry records that the delayed batch of row i was copied to a later log index, so that retention can remove the
// segment with the earlier record. It updates the ticket's size, and drops the cached result of Oldest if that was this
// record. It ignores a copy that is not newer, and a ticket that is firing.
func (b *Book) carry(i int, t *Ticket) {
	r, old := &b.rows[i], b.place(i)
	if r.slot == slotFiring || t.Carried <= old {
		return
	}
	// carried counts tickets, so only the first copy counts.
	if old == r.index {
		b.carried++
	}
	if old == b.oldest {
		b.oldest = 0
	}
	e := b.wheel.at(r.slot)
	// The upper bits of the entry's mark hold the distance from the ticket's index to its record, plus one.
	e.mark = e.mark&whereMask | (t.Carried-t.Index+1)<<whereBits
	b.bytes += int64(t.Size) - int64(r.size)
	r.size = t.Size
	b.changed(t.Index)
}

// Cancel removes a pending ticket, so that it never fires. It returns false if the ticket is unknown, fired or firing.
func (b *Book) Cancel(index uint64) bool {
	i, ok := b.pending(index)
	if ok {
		b.drop(i)
	}
	return ok
}

// Move changes a pending ticket's due time; a past time makes it due now. It returns false as Cancel does.
func (b *Book) Move(index uint64, due int64) bool {
	i, ok := b.pending(index)
	if ok {
		t, _ := b.ticket(i)
		t.Due = due
		b.wheel.cancel(b.rows[i].slot)
		b.rows[i].slot = b.insert(&t)
		b.changed(index)
	}
	return ok
}

// Take marks up to most due tickets as firing and appends them to dst, ordered by (due, index). If it returns that
// many, more may be due. If it returns fewer and Sorting is true, call it again: a million tickets of one tick are
// sorted in steps.
func (b *Book) Take(now int64, most int, dst []Ticket) []Ticket {
	b.wheel.set(now)
	for range most {
		slot := b.wheel.ready(drainStep)
		if slot == 0 {
			break
		}
		i, found := b.search(b.wheel.at(slot).value)
		if !found {
			panic("schedule: the wheel holds a ticket that has no row")
		}
		if b.firing == nil {
			b.firing = make(map[uint64]Ticket)
		}
		t, _ := b.ticket(i)
		b.wheel.cancel(slot)
		b.rows[i].slot = slotFiring
		b.firing[t.Index] = t
		// A map never shrinks, so its peak size tells when it is worth replacing.
		b.peakFiring = max(b.peakFiring, len(b.firing))
		dst = append(dst, t)
	}
	return dst
}

// Sorting reports that Take left tickets that may be due, because it has not sorted them yet.
func (b *Book) Sorting() bool { return b.wheel.draining != 0 }

// Fired removes a pending or firing ticket whose message is in the stream, after a successful append or on replay of
// a frame with the ticket. It returns false for an unknown ticket, which indicates a duplicate.
func (b *Book) Fired(index uint64) bool {
	i, ok := b.find(index)
	if ok {
		b.drop(i)
	}
	return ok
}

// Return makes a firing ticket pending again because its append failed. It keeps its time, which
// has passed, so the next Take returns it again. Return ignores a ticket that is not firing.
func (b *Book) Return(index uint64) {
	i, ok := b.find(index)
	if !ok || b.rows[i].slot != slotFiring {
		return
	}
	t := b.firing[index]
	b.deleteFiring(index)
	b.rows[i].slot = b.insert(&t)
}

// Next returns a time before which Take returns nothing, or math.MaxInt64 if nothing is pending. Wheel.Next
// describes its precision.
func (b *Book) Next() int64 { return b.wheel.Next() }

// Len is the number of tickets, pending and firing.
func (b *Book) Len() int { return b.live }

// Bytes is the total size of pending and firing tickets.
func (b *Book) Bytes() int64 { return b.bytes }

// Oldest returns the lowest index of the records that hold pending or firing tickets, from which the log must be
// kept, or ^0 if there are none. It takes constant time, except that it scans the rows if tickets were carried and
// the oldest record's ticket has left since.
func (b *Book) Oldest() uint64 {
	switch {
	case b.live == 0:
		return math.MaxUint64
	case b.carried == 0:
		// No record was copied to a later index (carried), so the first row has the oldest.
		return b.rows[b.head].index
	case b.oldest == 0:
		b.oldest = math.MaxUint64
		for i := b.head; i < len(b.rows) && b.rows[i].index < b.oldest; i++ {
			if b.rows[i].slot != slotGone {
				b.oldest = min(b.oldest, b.place(i))
			}
		}
	}
	return b.oldest
}

// Within counts the tickets, pending and firing, whose records have an index of at most last, and their
// bytes. It scans the rows up to last.
func (b *Book) Within(last uint64) (count int, bytes int64) {
	for i := b.head; i < len(b.rows) && b.rows[i].index <= last; i++ {
		if r := &b.rows[i]; r.slot != slotGone && b.place(i) <= last {
			count++
			bytes += int64(r.size)
		}
	}
	return count, bytes
}

// Movable appends to dst, in index order, up to most pending tickets that have an index above after and whose
// records have an index of at most last. Its cost is the rows that it scans; continue from the last index returned.
func (b *Book) Movable(last, after uint64, most int, dst []Ticket) []Ticket {
	i, found := b.search(after)
	if found {
		i++
	}
	for ; i < len(b.rows) && b.rows[i].index <= last && most > 0; i++ {
		if slot := b.rows[i].slot; slot != slotGone && slot != slotFiring && b.place(i) <= last {
			t, _ := b.ticket(i)
			dst = append(dst, t)
			most--
		}
	}
	return dst
}

// Get returns a ticket and its state, or false if it is unknown.
func (b *Book) Get(index uint64) (Ticket, State, bool) {
	i, ok := b.find(index)
	if !ok {
		return Ticket{}, 0, false
	}
	t, state := b.ticket(i)
	return t, state, true
}

// List appends to dst, in index order, up to most pending and firing tickets with an index above after and, if
// before is not 0, due before that time. Its cost is the rows that it scans; continue from the last index returned.
func (b *Book) List(after uint64, before int64, most int, dst []Ticket) []Ticket {
	i, found := b.search(after)
	if found {
		i++
	}
	for ; i < len(b.rows) && most > 0; i++ {
		if b.rows[i].slot == slotGone {
			continue
		}
		if t, _ := b.ticket(i); before == 0 || t.Due < before {
			dst = append(dst, t)
			most--
		}
	}
	return dst
}

// Newest returns the value to pass to List as after, so that it lists only the newest tickets. Those are at most most
// tickets, whose records take no more than bytes.
func (b *Book) Newest(most int, bytes int64) (after uint64) {
	for i := len(b.rows) - 1; i >= b.head; i-- {
		if r := &b.rows[i]; r.slot != slotGone {
			if most, bytes = most-1, bytes-int64(r.size); most < 0 || bytes < 0 {
				return r.index
			}
		}
	}
	return 0
}

// ticket returns the ticket and state of row i.
func (b *Book) ticket(i int) (Ticket, State) {
	r := &b.rows[i]
	if r.slot == slotFiring {
		return b.firing[r.index], Firing
	}
	t := Ticket{Index: r.index, Due: b.wheel.at(r.slot).due, Size: r.size}
	if place := b.place(i); place > r.index {
		t.Carried = place
	}
	return t, Pending
}

// search returns the position of the first row at or after head with at least this index.
func (b *Book) search(index uint64) (int, bool) {
	i, found := slices.BinarySearchFunc(b.rows[b.head:], index, func(r row, index uint64) int {
		return cmp.Compare(r.index, index)
	})
	return b.head + i, found
}

// find returns the row of a ticket that is pending or firing.
func (b *Book) find(index uint64) (int, bool) {
	i, found := b.search(index)
	return i, found && b.rows[i].slot != slotGone
}

// pending returns the row of a ticket that is pending.
func (b *Book) pending(index uint64) (int, bool) {
	i, found := b.find(index)
	return i, found && b.rows[i].slot != slotFiring
}

// deleteFiring removes a ticket from firing. It releases a large map when that is empty, because maps do not shrink.
func (b *Book) deleteFiring(index uint64) {
	delete(b.firing, index)
	if len(b.firing) == 0 && b.peakFiring > firingKept {
		b.firing, b.peakFiring = nil, 0
	}
}

// drop removes the ticket of row i, after it has fired or was cancelled. If its record was the oldest that the log must
// keep, the cached result of Oldest is dropped. Deleting from the middle of the rows would be slow, so the row is only
// marked, and the rows are compacted once most of them are.
func (b *Book) drop(i int) {
	r, place := &b.rows[i], b.place(i)
	if place > r.index {
		b.carried--
	}
	if place == b.oldest {
		b.oldest = 0
	}
	if r.slot == slotFiring {
		b.deleteFiring(r.index)
	} else {
		b.wheel.cancel(r.slot)
	}
	r.slot = slotGone
	b.changed(r.index)
	b.live--
	b.bytes -= int64(b.rows[i].size)
	for b.head < len(b.rows) && b.rows[b.head].slot == slotGone {
		b.head++
	}
	if gone := len(b.rows) - b.live; b.live == 0 || gone >= compactMin && gone > b.live {
		b.compact()
	}
}

// compact deletes the rows that are marked as removed. If the slice has become far too large for the remaining tickets,
// they move to a smaller one.
func (b *Book) compact() {
	kept := b.rows[:0]
	if cap(b.rows) > 4*max(b.live, compactMin) {
		kept = make([]row, 0, 2*b.live)
	}
	for _, r := range b.rows[b.head:] {
		if r.slot != slotGone {
			kept = append(kept, r)
		}
	}
	b.rows, b.head = kept, 0
	b.lastSearch = nil // it may be too large for the remaining tickets
}

// TicketMemory is what a pending ticket takes, in bytes.
const TicketMemory = 52

const (
	emptyWheelMemory = 6 << 10 // the buckets and the first chunk of the slab
	entryMemory      = 32
	shrinkLimit      = 1 << 14 // tickets that Shrink moves at most: about a millisecond
)

// Memory estimates the bytes of the book in constant time. It includes the wheel's free entries if they are many.
func (b *Book) Memory() int64 {
	if b.live == 0 {
		return 0
	}
	free := max(0, int(b.wheel.used)-b.live-releaseCap)
	return emptyWheelMemory + int64(b.live)*TicketMemory + int64(free)*entryMemory
}

// Shrink releases the memory that a peak has left behind, if few tickets remain. The wheel never frees single entries,
// so the tickets are moved to a new one. That is done only if most entries are free and the move is short.
func (b *Book) Shrink() {
	mostlyFree := int(b.wheel.used) > 2*b.live+1<<chunkBits
	if !mostlyFree || b.live > shrinkLimit {
		return
	}
	old := *b
	b.wheel, b.rows, b.head = Wheel{}, make([]row, 0, b.live), 0
	b.wheel.set(old.wheel.now)
	for i := old.head; i < len(old.rows); i++ {
		r := old.rows[i]
		if r.slot == slotGone {
			continue
		}
		if t, state := old.ticket(i); state == Pending {
			r.slot = b.insert(&t)
		}
		b.rows = append(b.rows, r)
	}
}
