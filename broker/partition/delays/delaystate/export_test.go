package delaystate

import "math"

// Histogram counts the tickets, at the cost of Summary.
func (b *Book) Histogram(now int64) Histogram {
	h, _ := b.Summary(now)
	return h
}

// Insert adds an entry that fires at due.
func (w *Wheel) Insert(due int64, value uint64) Handle {
	slot := w.insert(due, value)
	return Handle(w.at(slot).mark>>whereBits&seqMask)<<slotBits | Handle(slot)
}

// Cancel removes a pending entry, so that it never fires. It returns false if the entry is fired, firing or cancelled.
func (w *Wheel) Cancel(h Handle) bool {
	slot, ok := w.find(h)
	if ok {
		w.cancel(slot)
	}
	return ok
}

// Due returns the time at which a pending entry is due.
func (w *Wheel) Due(h Handle) (int64, bool) {
	slot, ok := w.find(h)
	if !ok {
		return 0, false
	}
	return w.at(slot).due, true
}

// Len is the number of pending entries.
func (w *Wheel) Len() int { return w.count }

// Advance sets the current time and calls fire for up to most due entries, ordered by time and then by insertion. It
// returns true if due entries remain; they stay pending and can be cancelled.
func (w *Wheel) Advance(now int64, most int, fire func(value uint64, due int64)) (more bool) {
	w.set(now)
	for range most {
		value, due, ok := w.pop()
		if !ok {
			break
		}
		fire(value, due)
	}
	return w.ready(math.MaxInt) != 0
}

// find returns the slot of a pending entry.
func (w *Wheel) find(h Handle) (uint32, bool) {
	slot := uint32(h & (maxSlots - 1))
	if slot == 0 || slot >= w.used {
		return 0, false
	}
	// A slot is reused, so the handle must also have the sequence number of the entry that is there now.
	mark := w.at(slot).mark
	return slot, mark != 0 && mark>>whereBits&seqMask == uint64(h>>slotBits)
}

// pop removes the first entry that is due.
func (w *Wheel) pop() (value uint64, due int64, ok bool) {
	slot := w.ready(math.MaxInt)
	if slot == 0 {
		return 0, 0, false
	}
	e := w.at(slot)
	value, due = e.value, e.due
	w.cancel(slot)
	return value, due, true
}

// Handle identifies an entry of a Wheel; 0 is none. It holds the entry's slot and 36 bits of its insertion number,
// so a stale handle does not match another entry.
type Handle uint64

const seqMask = 1<<(64-slotBits) - 1 // of a Handle
