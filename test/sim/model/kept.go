package model

import "slices"

// smallestSegment is the least size at which a segment is sealed.
const smallestSegment = 64 << 10

// Limits are the settings by which a partition removes messages.
type Limits struct {
	Compacts bool
	Bytes    int  // retention_bytes; 0 = none
	Expires  bool // the retention is so short that any settled message may be past it
	DropsOld bool // the retention has passed for the Old messages, and for no others
}

// leastKept returns how many of the newest bytes the size limit leaves. Segments are sealed at a quarter of the limit and
// removed whole, and a larger one is divided.
func (l Limits) leastKept() int {
	return max(l.Bytes/2, l.Bytes-max(l.Bytes/4, smallestSegment))
}

// KeptMessage is a message that was sent to the partition of a Kept.
type KeptMessage struct {
	Key     string
	Bytes   int
	Outcome Outcome // of its publish
	Offset  uint64  // if that is Done
	Aborted bool
	Held    bool // a queue with retain has not settled it
	Old     bool // see Limits.DropsOld

	removable bool // some limit has allowed that
}

// isVisible reports whether a reader of committed messages may get the message.
func (m *KeptMessage) isVisible() bool { return m.Outcome != Refused && !m.Aborted }

// Kept says what a partition must have after one client has written it, changed its limits and trimmed it, one step at a
// time. It needs no times, so it is stricter than Cleanup.
type Kept struct {
	Messages []*KeptMessage // by number

	limits  Limits
	trimmed uint64
}

// SetLimits records the limits that apply from now on. It precedes the request that sets them, and follows the one that lifts
// them.
func (k *Kept) SetLimits(l Limits) {
	k.markRemovable()
	k.limits = l
}

// Trim records a confirmed trim.
func (k *Kept) Trim(offset uint64) { k.trimmed = max(k.trimmed, offset) }

// markRemovable notes the messages that the present limits may remove.
func (k *Kept) markRemovable() {
	replaced := map[string]bool{}
	newerBytes := 0
	for _, m := range slices.Backward(k.Messages) {
		compacted := k.limits.Compacts && replaced[m.Key]
		exceeds := k.limits.Bytes > 0 && newerBytes >= k.limits.leastKept()
		expired := (k.limits.Expires || k.limits.DropsOld && m.Old) && !m.Held
		m.removable = m.removable || compacted || exceeds || expired
		replaced[m.Key] = replaced[m.Key] || m.isVisible()
		if m.Outcome != Refused {
			newerBytes += m.Bytes + storageOverhead
		}
	}
}

// Check judges what a reader of committed messages got, from the start to the end.
func (k *Kept) Check(read []Entry) (v Verdict) {
	k.markRemovable()
	got := map[int]bool{}
	for _, e := range read {
		if v.Require(e.Intact, "log/intact", "%v is not what was published", e.Address); !e.Intact {
			continue
		}
		m := k.Messages[e.Number]
		moved := m.Outcome == Done && m.Offset != e.Offset
		v.Require(!got[e.Number] && !moved, "publish/once", "message %d has another copy at %v", e.Number, e.Address)
		v.Require(m.Outcome != Refused, "publish/refused", "message %d is stored although it was refused", e.Number)
		v.Require(!m.Aborted, "kept/aborted", "message %d at %v was read although its transaction was aborted", e.Number, e.Address)
		v.Require(e.Offset >= k.trimmed, "kept/trim", "%v was read after a trim to offset %d", e.Address, k.trimmed)
		got[e.Number] = true
	}
	for number, m := range k.Messages {
		mustStay := m.Outcome == Done && !m.Aborted && !m.removable && m.Offset >= k.trimmed
		v.Require(got[number] || !mustStay, "kept/lost", "message %d at offset %d is not read, although no trim or limit removes it; the reader got %d messages", number, m.Offset, len(read))
	}
	return v
}

// Overdue returns the newest message of a read that the present limits must remove in time.
func (k *Kept) Overdue(read []Entry) (Entry, bool) {
	replaced := map[string]bool{}
	bytes := 0
	for _, e := range slices.Backward(read) {
		m := k.Messages[e.Number]
		bytes += m.Bytes
		compacted := k.limits.Compacts && replaced[m.Key]
		exceeds := k.limits.Bytes > 0 && bytes > k.limits.Bytes
		if compacted || exceeds {
			return e, true
		}
		replaced[m.Key] = true
	}
	return Entry{}, false
}
