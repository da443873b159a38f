package idtable

import (
	"cmp"
	"encoding/binary"
	"slices"
)

const (
	// Cancelled marks the ticket of a message that was cancelled.
	Cancelled Position = 1 << 62
	// freed marks an entry that is no longer indexed. It stays in the queue until it expires.
	freed Position = 1 << 61
)

// Number is the offset or ticket without the marks.
func (p Position) Number() uint64 { return uint64(p &^ (Ticket | Cancelled | freed)) }

// noteTicket records entry n if it is the first of a ticket. Tickets rise with the log, so the list stays sorted.
func (t *Table) noteTicket(n uint32) {
	p := t.entry(n).position
	if last := len(t.tickets) - 1; p&Ticket != 0 && (last < 0 || t.entry(t.tickets[last]).position.Number() < p.Number()) {
		t.tickets = append(t.tickets, n)
	}
}

// firstOf returns the first entry of a ticket.
func (t *Table) firstOf(ticket uint64) (n uint32, found bool) {
	i, found := slices.BinarySearchFunc(t.tickets, ticket, func(n uint32, ticket uint64) int {
		return cmp.Compare(t.entry(n).position.Number(), ticket)
	})
	if !found {
		return 0, false
	}
	return t.tickets[i], true
}

// HoldsCancelled reports whether a ticket was cancelled and its IDs are still taken.
func (t *Table) HoldsCancelled(ticket uint64) bool {
	n, found := t.firstOf(ticket)
	return found && t.entry(n).position&(Cancelled|freed) == Cancelled
}

// Cancel marks the IDs of a ticket as Cancelled or, with free, forgets them. Nothing is pending.
func (t *Table) Cancel(ticket uint64, free bool) {
	n, found := t.firstOf(ticket)
	for ; found && n-t.head < t.count; n++ {
		e := t.entry(n)
		if e.position&Ticket == 0 || e.position.Number() != ticket {
			return
		}
		e.position |= Cancelled
		if free {
			t.unindex(n)
			e.position |= freed
		}
	}
}

// cancelMark is the fingerprint of the snapshot entry that follows the entries of a cancelled ticket. Version 0.2.0
// takes it for the ID of another message, and keeps it in its own snapshots.
func cancelMark(ticket uint64) (f Fingerprint) {
	binary.BigEndian.PutUint64(f.id[copy(f.id[:], "CANC"):], ticket)
	return f
}
