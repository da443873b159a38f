package idstate

import (
	"cmp"
	"encoding/binary"
	"slices"
)

const (
	// Cancelled marks the ticket of a message that was cancelled. Offer also sets it for a message that has a Mark.
	Cancelled Position = 1 << 62
	// freed marks an entry that is no longer indexed. It stays in the queue until it expires.
	freed Position = 1 << 61
)

// Number is the offset or ticket without the marks.
func (p Position) Number() uint64 { return uint64(p &^ (Ticket | Cancelled | freed)) }

// noteTicket adds the entry n to the list that finds a delayed batch's entries by its ticket, if p is a ticket and n is
// the batch's first entry. Cancel needs that list. Tickets rise with the log, so the list stays sorted.
func (t *Table) noteTicket(n number, p Position) {
	if p&Ticket == 0 {
		return
	}
	if last := len(t.tickets) - 1; last < 0 || t.entries.position(t.tickets[last]).Number() < p.Number() {
		t.tickets = append(t.tickets, n)
	}
}

// firstOf returns the first entry of a ticket.
func (t *Table) firstOf(ticket uint64) (n number, found bool) {
	i, found := slices.BinarySearchFunc(t.tickets, ticket, func(n number, ticket uint64) int {
		return cmp.Compare(t.entries.position(n).Number(), ticket)
	})
	if !found {
		return 0, false
	}
	return t.tickets[i], true
}

// HoldsCancelled reports whether a ticket was cancelled and its IDs are still taken.
func (t *Table) HoldsCancelled(ticket uint64) bool {
	n, found := t.firstOf(ticket)
	return found && t.entries.position(n)&(Cancelled|freed) == Cancelled
}

// Cancel marks the IDs of the delayed batch with that ticket as Cancelled, so that a repeated publish learns of the
// cancellation. With free it also removes them from the index, so that they can be published again. No ID may be
// pending.
func (t *Table) Cancel(ticket uint64, free bool) {
	n, found := t.firstOf(ticket)
	if !found {
		return
	}
	marks := Cancelled
	if free {
		marks |= freed
	}
	// The entries are already in a checkpoint's chunk, which cannot change. A later chunk records the cancellation.
	if t.entries.rank(n) < t.saved {
		t.cancelled = append(t.cancelled, Position(ticket)|marks)
	}
	for ; t.entries.rank(n) < t.Len(); n++ {
		position := t.entries.position(n)
		if position&Ticket == 0 || position.Number() != ticket {
			return
		}
		t.entries.markPosition(n, marks)
		if free {
			t.index.remove(&t.entries, n)
		}
	}
}

// cancelMark is the fingerprint of the snapshot entry that follows the entries of a cancelled ticket.
func cancelMark(ticket uint64) (f Fingerprint) {
	binary.BigEndian.PutUint64(f.id[copy(f.id[:], "CANC"):], ticket)
	return f
}

// Mark says that a message was cancelled in a queue. It is entered like the ID of another message, and so is saved and
// expires in the same way.
type Mark [12]byte

// MarkOf returns the mark for the message with an ID. A later message with that ID has another position, and so another mark.
func MarkOf(id []byte, at Position) Mark { return markOf(FingerprintOf(id, nil, nil), at) }

// markOf computes the Mark of a message, by mixing its position into the hash of its ID.
func markOf(f Fingerprint, at Position) Mark {
	mark := Mark(f.id)
	binary.BigEndian.PutUint64(mark[:], binary.BigEndian.Uint64(mark[:])^^uint64(at))
	return mark
}

// Fingerprint returns the entry of the mark, for Put.
func (m Mark) Fingerprint() Fingerprint { return Fingerprint{id: ID(m)} }

// withMark returns the position of a duplicate's original, with Cancelled added if that message was cancelled in a
// queue. Such a cancellation is stored as a further entry, the message's Mark.
func (t *Table) withMark(f Fingerprint, at Position) Position {
	mark := markOf(f, at).Fingerprint()
	if s, _ := t.index.find(&t.entries, &mark); !s.free() {
		return at | Cancelled
	}
	return at
}
