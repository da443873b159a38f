package schedule

import (
	"cmp"
	"math"
	"slices"
)

// Ticket is one delayed batch.
type Ticket struct {
	Index   uint64 // of the first SCHEDULE record that held it, which identifies it
	Carried uint64 // of the record that replaced the first one; 0 = none
	Due     int64  // ns since 1970
	Size    uint32 // bytes of the SCHEDULE record
}

// Place is the index of the record that holds the batch now.
func (t *Ticket) Place() uint64 { return max(t.Index, t.Carried) }

// State is what a Ticket waits for.
type State uint8

// The states of a Ticket that is in a Book.
const (
	Pending State = iota + 1 // its time
	Firing                   // Fired or Return, since Take handed it out
)

// String names the state.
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
//	rows    sorted by index; a row that is gone stays until half of them are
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
// and a firing one about 120. The rows shrink with Len; the wheel keeps its peak memory until no ticket is pending.
type Book struct {
	wheel  Wheel
	rows   []row
	head   int // nothing is here before it
	live   int // rows that are pending or firing
	bytes  int64
	firing map[uint64]Ticket
	widest int // the most that firing held since it was made

	carried int    // rows that are here and were carried
	oldest  uint64 // least place of all; 0 = has to be looked for
}

// row is one ticket: 16 bytes.
type row struct {
	index uint64
	slot  uint32 // of the wheel; slotGone, slotFiring
	size  uint32
}

const (
	slotGone   = 0
	slotFiring = math.MaxUint32

	compactMin = 1024                  // rows that are gone, before compaction is worth it
	maxCarried = 1<<(64-whereBits) - 1 // indexes from the first record to another one
	firingKept = 4096                  // tickets that were firing at once: a larger map is released
)

// Add adds a ticket from a live or replayed SCHEDULE record. An existing ticket is unchanged, except that a carried
// record updates its place. Indexes usually ascend; one that does not moves the later rows.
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
	b.oldest = min(b.oldest, t.Place())
}

// insert puts a pending ticket into the wheel. Entries of one time are ordered by their values there, so
// that the room for the number of an insertion says how far the ticket was carried: 48 bits are more
// frames than a log gets in MaxDelay.
func (b *Book) insert(t *Ticket) uint32 {
	b.wheel.byValue = true
	slot := b.wheel.insert(t.Due, t.Index)
	e := b.wheel.at(slot)
	e.mark = e.mark&whereMask | (t.Place()-t.Index+1)<<whereBits // never 0: that is a free entry
	return slot
}

// place is the index of the record that holds the ticket of row i.
func (b *Book) place(i int) uint64 {
	r := &b.rows[i]
	if r.slot == slotFiring {
		t := b.firing[r.index]
		return t.Place()
	}
	return r.index + b.wheel.at(r.slot).mark>>whereBits - 1
}

// carry notes that the record of row i has another place.
func (b *Book) carry(i int, t *Ticket) {
	r, old := &b.rows[i], b.place(i)
	if r.slot == slotFiring || t.Carried <= old {
		return
	}
	if old == r.index {
		b.carried++
	}
	if old == b.oldest {
		b.oldest = 0
	}
	e := b.wheel.at(r.slot)
	e.mark = e.mark&whereMask | (t.Carried-t.Index+1)<<whereBits
	b.bytes += int64(t.Size) - int64(r.size)
	r.size = t.Size
}

// Cancel takes a pending ticket out. True: it never fires. False: it is unknown, has fired, or
// is firing.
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
		b.widest = max(b.widest, len(b.firing))
		dst = append(dst, t)
	}
	return dst
}

// Sorting reports that Take left tickets that may be due, because it has not sorted them yet.
func (b *Book) Sorting() bool { return b.wheel.draining != 0 }

// Fired removes a pending or firing ticket whose message is in the stream, after a successful append or on replay of
// a frame with the ticket. It returns false for an unknown ticket, which indicates a duplicate.
func (b *Book) Fired(index uint64) bool {
	i, ok := b.here(index)
	if ok {
		b.drop(i)
	}
	return ok
}

// Return makes a firing ticket pending again because its append failed. It keeps its time, which
// has passed, so the next Take hands it out again. A ticket that is not firing is left alone.
func (b *Book) Return(index uint64) {
	i, ok := b.here(index)
	if !ok || b.rows[i].slot != slotFiring {
		return
	}
	t := b.firing[index]
	b.unfire(index)
	b.rows[i].slot = b.insert(&t)
}

// Next returns a time before which Take returns nothing, or math.MaxInt64 if nothing is pending. Wheel.Next
// describes its precision.
func (b *Book) Next() int64 { return b.wheel.Next() }

// Len is the number of tickets, pending and firing.
func (b *Book) Len() int { return b.live }

// Bytes is the sum of their sizes.
func (b *Book) Bytes() int64 { return b.bytes }

// Oldest returns the lowest index of the records that hold pending or firing tickets, from which the log must be
// kept, or ^0 if there are none. It takes constant time, except that it scans the rows if tickets were carried and
// the oldest record's ticket has left since.
func (b *Book) Oldest() uint64 {
	switch {
	case b.live == 0:
		return math.MaxUint64
	case b.carried == 0:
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
// bytes. It costs the rows up to last.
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

// Get returns a ticket and what it waits for; false when it is not here.
func (b *Book) Get(index uint64) (Ticket, State, bool) {
	i, ok := b.here(index)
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

// Newest returns the argument after with which List lists only the newest tickets: no more than most, and no more than
// fit in bytes.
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

// ticket returns what row i stands for.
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

// search returns the position of the first row from head on whose index is not less.
func (b *Book) search(index uint64) (int, bool) {
	i, found := slices.BinarySearchFunc(b.rows[b.head:], index, func(r row, index uint64) int {
		return cmp.Compare(r.index, index)
	})
	return b.head + i, found
}

// here returns the row of a ticket that is pending or firing.
func (b *Book) here(index uint64) (int, bool) {
	i, found := b.search(index)
	return i, found && b.rows[i].slot != slotGone
}

// pending returns the row of a ticket that is pending.
func (b *Book) pending(index uint64) (int, bool) {
	i, found := b.here(index)
	return i, found && b.rows[i].slot != slotFiring
}

// unfire forgets a firing ticket, and with the last one a map that has become large: maps do
// not shrink.
func (b *Book) unfire(index uint64) {
	delete(b.firing, index)
	if len(b.firing) == 0 && b.widest > firingKept {
		b.firing, b.widest = nil, 0
	}
}

// drop takes the ticket of row i out and makes the row gone.
func (b *Book) drop(i int) {
	r, place := &b.rows[i], b.place(i)
	if place > r.index {
		b.carried--
	}
	if place == b.oldest {
		b.oldest = 0
	}
	if r.slot == slotFiring {
		b.unfire(r.index)
	} else {
		b.wheel.cancel(r.slot)
	}
	r.slot = slotGone
	b.live--
	b.bytes -= int64(b.rows[i].size)
	for b.head < len(b.rows) && b.rows[b.head].slot == slotGone {
		b.head++
	}
	if gone := len(b.rows) - b.live; b.live == 0 || gone >= compactMin && gone > b.live {
		b.compact()
	}
}

// compact removes the rows that are gone: each is moved over once or less.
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
}
