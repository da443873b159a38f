package model

import (
	"slices"
	"time"
)

// storageOverhead is more than a log stores for one message besides its bytes: its frame, and its leases and settlements.
const storageOverhead = 600

// CleanupSettings are the settings that decide what a topic removes. A time or size of 0 is no limit, unless stated.
type CleanupSettings struct {
	Deletes, Compacts bool
	Retention         time.Duration
	RetentionBytes    int
	Interest          bool // the retention policy
	SegmentBytes      int  // the size at which a segment is sealed

	DeleteRetention time.Duration // 0 = the next compaction removes a tombstone
	MinLag          time.Duration

	Archive          bool
	ArchiveRetention time.Duration
	ArchiveBytes     int

	HasQueue, Retain, DeadExpired bool
}

// Scan is one read of a partition from its start.
type Scan struct {
	Call
	Partition uint32
	LogStart  uint64 // just before the scan
	Until     uint64 // it covers the offsets before this one
	Archive   bool   // it includes the archive
	Final     bool   // the cluster was healthy
	Entries   []Entry

	// StoredFrom is the oldest offset that a queue could use just before the scan, or nil. Readers start later if retention
	// has removed the messages around old jobs.
	StoredFrom *uint64
}

// has reports whether the scan got an offset.
func (s *Scan) has(offset uint64) bool {
	_, found := slices.BinarySearchFunc(s.Entries, offset, func(e Entry, offset uint64) int { return int(e.Offset) - int(offset) })
	return found
}

// lacks reports whether the scan proves that an offset was removed.
func (s *Scan) lacks(offset uint64) bool { return offset < s.Until && !s.has(offset) }

// Trim is a request to remove the messages before an address.
type Trim struct {
	Call
	Address
	NewStart uint64 // as the answer has it
}

// Ack is the acknowledgement of a message by the worker of the queue.
type Ack struct {
	Call
	Entry
}

// Cleanup is the history of a topic that removes messages, and of its queue. Delayed messages have no key.
type Cleanup struct {
	Conditions
	CleanupSettings                   // at the end
	Earlier         []CleanupSettings // those that may have applied before
	Standalone      bool

	Sends     []*Send
	Scans     []*Scan
	Trims     []*Trim
	Delivered []Entry // to the worker of the queue
	Acks      []*Ack

	Ends    map[uint32]uint64
	Counts  Counts
	Letters []Entry // with the address of their origin
}

// placed is a message whose address is known.
type placed struct {
	*Send
	Address  Address
	earliest time.Duration // of its append
	acked    time.Duration // when the worker first tried; Never if it did not
}

// cleanupCheck is a history with the places of its messages.
type cleanupCheck struct {
	*Cleanup
	*Verdict
	byNumber    map[int]*placed
	byPartition map[uint32][]*placed // in the order of their offsets
}

// Check returns the rules that the history breaks.
func (h *Cleanup) Check() (v Verdict) {
	c := &cleanupCheck{Cleanup: h.withAllCauses(), Verdict: &v, byNumber: map[int]*placed{}, byPartition: map[uint32][]*placed{}}
	c.place()
	if len(v) > 0 {
		return v
	}
	for _, scan := range h.Scans {
		c.checkRemovals(scan)
		c.checkReturns(scan)
	}
	c.checkTotals()
	if h.HasQueue {
		c.checkQueue()
	}
	return v
}

// withAllCauses returns the history with settings that remove whatever any of its settings do.
func (h *Cleanup) withAllCauses() *Cleanup {
	all := *h
	for _, s := range h.Earlier {
		all.Deletes = all.Deletes || s.Deletes
		all.Compacts = all.Compacts || s.Compacts
		isLower := s.RetentionBytes > 0 && (all.RetentionBytes == 0 || s.RetentionBytes < all.RetentionBytes)
		if s.Deletes && isLower {
			all.RetentionBytes = s.RetentionBytes
		}
	}
	return &all
}

// place collects what producers and consumers were told, and requires that each message has one address.
func (c *cleanupCheck) place() {
	byAddress := map[Address]*placed{}
	add := func(m *Send, a Address) *placed {
		p := c.byNumber[m.Number]
		if p == nil {
			p = &placed{Send: m, Address: a, earliest: max(m.Start, m.Due) - c.Slack, acked: Never}
			c.Require(byAddress[a] == nil, "log/offsets", "%v has message %d and another", a, m.Number)
			c.Require(m.Outcome != Refused, "publish/refused", "message %d is stored although it was refused", m.Number)
			c.byNumber[m.Number], byAddress[a] = p, p
			c.byPartition[a.Partition] = append(c.byPartition[a.Partition], p)
		}
		c.Require(p.Address == a, "publish/once", "message %d is at %v and at %v", m.Number, p.Address, a)
		return p
	}
	see := func(entries []Entry) {
		for _, e := range entries {
			if c.Require(e.Intact, "log/intact", "%v is not what was published", e.Address); e.Intact {
				p := add(c.Sends[e.Number], e.Address)
				c.Require(e.At >= p.earliest, "delay/early", "message %d has the time %v, before %v", e.Number, e.At, p.earliest)
			}
		}
	}
	for _, m := range c.Sends {
		if m.Located {
			add(m, m.Address)
		}
	}
	see(c.Delivered)
	see(c.Letters)
	for _, scan := range c.Scans {
		see(scan.Entries)
		for i := 1; i < len(scan.Entries); i++ {
			c.Require(scan.Entries[i-1].Offset < scan.Entries[i].Offset, "read/order", "a reader got %v after %v", scan.Entries[i].Address, scan.Entries[i-1].Address)
		}
	}
	for _, a := range c.Acks {
		if p := c.byNumber[a.Number]; p != nil {
			p.acked = min(p.acked, a.Start)
		}
	}
	for _, messages := range c.byPartition {
		slices.SortFunc(messages, func(a, b *placed) int { return int(a.Address.Offset) - int(b.Address.Offset) })
	}
}

// mayBeTrimmed reports whether a trim may have removed an address by t.
func (c *cleanupCheck) mayBeTrimmed(a Address, t time.Duration) bool {
	return slices.ContainsFunc(c.Trims, func(trim *Trim) bool {
		return trim.Partition == a.Partition && trim.Offset > a.Offset && trim.PossibleBy(t)
	})
}

// checkRemovals requires a cause for every message that a scan lacks.
func (c *cleanupCheck) checkRemovals(scan *Scan) {
	// A replica can lead while it still copies its archive.
	archived := scan.Archive && c.Archive && (scan.Final || c.Calm(scan.End))
	isOldest := true   // no earlier message is left; a reader of the archive also skips what is removed meanwhile
	unsettled := false // the queue still needs this message or an earlier one
	messages := c.byPartition[scan.Partition]
	for i, m := range messages {
		trimmed := c.mayBeTrimmed(m.Address, scan.End)
		unsettled = unsettled || c.HasQueue && m.acked > scan.End && !trimmed && !c.mayExpire(messages[i:], scan.End, false)
		if !scan.lacks(m.Address.Offset) {
			isOldest = isOldest && scan.Archive
			continue
		}
		expired := isOldest && c.mayExpire(messages[i:], scan.End, unsettled)
		compacted := !unsettled && c.mayBeCompacted(messages[i:], scan.End)
		thinned := c.thins() && m.acked <= scan.End && c.retainedSince(m)+c.Retention <= scan.End+c.Slack
		mayBeStored := scan.StoredFrom != nil && m.Address.Offset >= *scan.StoredFrom
		onlyForQueue := c.thins() && !scan.Archive && isOldest && mayBeStored && m.earliest+c.Retention <= scan.End+c.Slack
		c.Require(isOldest && trimmed || expired || compacted || thinned || onlyForQueue, "cleanup/early", "message %d at %v was removed by %v without a cause; the queue needed it: %v", m.Number, m.Address, scan.End, unsettled)
		mayLeave := trimmed || c.mayOverflowArchive(messages, i, scan.End) || c.ArchiveRetention > 0 && m.earliest+c.ArchiveRetention <= scan.End+c.Slack
		c.Require(!archived || mayLeave, "archive/complete", "message %d at %v is neither in the log nor in the archive at %v", m.Number, m.Address, scan.End)
	}
}

// retainedSince returns when the retention of a message begins at the earliest. With retain, that is when its job ends,
// unless a disk is full.
func (c *cleanupCheck) retainedSince(m *placed) time.Duration {
	if c.Retain && m.acked != Never && !c.Had("disk_full") {
		return max(m.earliest, m.acked-c.Slack)
	}
	return m.earliest
}

// thins reports whether settled messages that are past the retention can be removed from behind an unsettled one.
func (c *cleanupCheck) thins() bool {
	return c.Deletes && c.Retention > 0 && c.HasQueue && (c.Retain || c.Interest || c.DeadExpired)
}

// mayExpire reports whether retention may have removed the first of the messages by t. If it is not known to be needed
// by the queue, it is assumed that the queue has settled the earlier ones.
func (c *cleanupCheck) mayExpire(messages []*placed, t time.Duration, needed bool) bool {
	m := messages[0]
	needed = needed || c.HasQueue && m.acked > t
	if !c.Deletes || c.Interest && needed {
		return false
	}
	byAge := c.Retention > 0 && !(c.Retain && needed) && c.retainedSince(m)+c.Retention <= t+c.Slack
	byBytes := c.RetentionBytes > 0 && c.mayExceed(messages[1:], c.RetentionBytes/2-c.lateSettlements(m, t), t)
	return byAge || byBytes
}

// lateSettlements returns how many bytes the leases and acks of earlier messages can take behind m by t.
func (c *cleanupCheck) lateSettlements(m *placed, t time.Duration) (bytes int) {
	for _, a := range c.Acks {
		earlier := a.Partition == m.Address.Partition && a.Offset <= m.Address.Offset
		if earlier && a.End >= m.earliest && a.Start <= t {
			bytes += storageOverhead
		}
	}
	return bytes
}

// mayOverflowArchive reports whether the size limit of the archive may have removed the message at i by t. The archive
// removes whole segments, so the earlier messages of the same segment count too. If a segment can exceed the limit, any
// message may therefore leave an archive that is full.
func (c *cleanupCheck) mayOverflowArchive(messages []*placed, i int, t time.Duration) bool {
	fromAppend := messages[c.firstOfAppend(messages, i):]
	mayBeFull := c.ArchiveBytes > 0 && c.mayExceed(messages, c.ArchiveBytes, t)
	return mayBeFull && c.mayExceed(fromAppend, c.ArchiveBytes-c.SegmentBytes, t)
}

// firstOfAppend returns the first of the messages that may have been appended together with the one at i. One append
// stays in one segment, which can therefore exceed its size after an outage.
func (c *cleanupCheck) firstOfAppend(messages []*placed, i int) int {
	first := i
	for first > 0 && messages[first-1].End+c.Slack >= messages[i].Start {
		first--
	}
	return first
}

// mayExceed reports whether the messages that were sent by t can take so many bytes of their partition.
func (c *cleanupCheck) mayExceed(messages []*placed, bytes int, t time.Duration) bool {
	const carries = 4 // of one delayed message
	for _, m := range messages {
		if m.Start <= t {
			bytes -= m.Bytes + storageOverhead
		}
	}
	for _, m := range c.Sends {
		if m.PossibleBy(t) && (m.Due != 0 || c.byNumber[m.Number] == nil) {
			bytes -= carries * (m.Bytes + storageOverhead)
		}
	}
	return bytes <= 0
}

// mayBeCompacted reports whether compaction may have removed the first of the messages by t.
func (c *cleanupCheck) mayBeCompacted(messages []*placed, t time.Duration) bool {
	m := messages[0]
	oldEnough := func(earliest time.Duration) bool { return earliest+c.MinLag <= t+c.Slack }
	switch {
	case !c.Compacts, m.Key == "", !oldEnough(m.earliest):
		return false
	case m.Tombstone && oldEnough(m.earliest+c.DeleteRetention):
		return true
	}
	// A message that the queue has not settled replaces nothing.
	replaces := func(later *placed) bool {
		settled := !c.HasQueue || later.acked <= t || c.mayBeTrimmed(later.Address, t) || c.Deletes && !c.Interest
		return later.Key == m.Key && oldEnough(later.earliest) && settled
	}
	mayReplace := func(other *Send) bool {
		return other.Key == m.Key && other.Number > m.Number && other.Outcome == Unknown && c.byNumber[other.Number] == nil && oldEnough(other.Start-c.Slack)
	}
	return slices.ContainsFunc(messages[1:], replaces) || slices.ContainsFunc(c.Sends, mayReplace)
}

// checkReturns requires that a scan has nothing that was known to be removed when it began.
func (c *cleanupCheck) checkReturns(scan *Scan) {
	if len(scan.Entries) == 0 || scan.Archive && !scan.Final && !c.Calm(scan.End) {
		return
	}
	for _, trim := range c.Trims {
		if first := scan.Entries[0]; trim.Partition == scan.Partition && trim.DoneBefore(scan.Start) {
			start := trim.NewStart
			if !scan.Archive { // archived segments are removed whole
				start = max(start, trim.Offset)
			}
			c.Require(first.Offset >= start, "cleanup/trim", "%v was read at %v, after a trim to offset %d", first.Address, scan.Start, start)
		}
	}
	if scan.Archive {
		return
	}
	var earlier *Scan // the newest
	for _, other := range c.Scans {
		if other.Partition == scan.Partition && !other.Archive && other.End < scan.Start && other.Outcome == Done {
			earlier = other
		}
	}
	if earlier == nil {
		return
	}
	deletedAt := map[string]uint64{} // the offset of each key's newest tombstone that is gone
	for _, m := range c.byPartition[scan.Partition] {
		if m.Tombstone && earlier.lacks(m.Address.Offset) && scan.lacks(m.Address.Offset) {
			deletedAt[m.Key] = m.Address.Offset
		}
	}
	for _, e := range scan.Entries {
		// A new leader may not have copied the latest compaction.
		mayReturn := !c.Standalone && (c.thins() || c.Compacts && e.Offset >= earlier.LogStart)
		c.Require(!earlier.lacks(e.Offset) || mayReturn, "cleanup/return", "%v was gone at %v, and back at %v", e.Address, earlier.End, scan.Start)
		keepsOrder := c.Compacts && !c.thins() // thinning spares an unsettled message
		c.Require(!keepsOrder || e.Offset >= deletedAt[c.Sends[e.Number].Key], "compaction/tombstone", "%v has outlasted the tombstone of its key", e.Address)
	}
}

// checkTotals requires that every message got one offset, also a delayed one whose segment was removed.
func (c *cleanupCheck) checkTotals() {
	least, most, offsets := 0, 0, 0
	for _, m := range c.Sends {
		if m.Outcome == Done || c.byNumber[m.Number] != nil {
			least++
		}
		if m.Outcome != Refused {
			most++
		}
	}
	for _, end := range c.Ends {
		offsets += int(end)
	}
	c.Require(least <= offsets && offsets <= most, "delay/once", "the topic has used %d offsets for %d to %d messages", offsets, least, most)
	c.Require(!c.HasQueue || c.Counts.Accepted == offsets, "cleanup/counts", "the queue has accepted %d of %d messages", c.Counts.Accepted, offsets)
}

// checkQueue requires that the counters of the queue account for every message.
func (c *cleanupCheck) checkQueue() {
	confirmed, tried := map[int]bool{}, map[int]bool{}
	for _, a := range c.Acks {
		tried[a.Number] = true
		if a.Outcome == Done {
			confirmed[a.Number] = true
		}
	}
	n := c.Counts
	c.Require(len(confirmed) <= n.Acked && n.Acked <= len(tried), "cleanup/counts", "the queue has %+v after %d to %d acks", n, len(confirmed), len(tried))
	trimmed := slices.ContainsFunc(c.Trims, func(t *Trim) bool { return t.Outcome != Refused })
	mayExpire := c.Deletes && !c.Interest && (!c.Retain || c.RetentionBytes > 0)
	c.Require(mayExpire || trimmed || n.Acked == n.Accepted, "cleanup/counts", "the queue has %+v, although nothing may expire", n)

	lettered := map[int]bool{}
	for _, e := range c.Letters {
		c.Require(!lettered[e.Number] && !confirmed[e.Number], "cleanup/letters", "%v has a dead letter besides its ack or another letter", e.Address)
		lettered[e.Number] = true
	}
	switch {
	case !c.DeadExpired:
		c.Require(len(c.Letters) == 0 && n.Dead == 0, "cleanup/letters", "the queue has %+v and %d dead letters", n, len(c.Letters))
	case !trimmed:
		c.Require(len(c.Letters) == n.Dead && n.Expired == 0, "cleanup/letters", "the queue has %+v and %d dead letters", n, len(c.Letters))
	}
}

// Overdue returns a message of a scan that the topic must remove once the queue has settled everything, the active
// segment is sealed, and enough time has passed. Times of an hour or more count as never.
func (h *Cleanup) Overdue(scan *Scan) (Entry, bool) {
	passes := func(d time.Duration) bool { return d < time.Hour }
	expires := h.Deletes && h.Retention > 0 && passes(h.Retention)
	if scan.Archive && h.Archive {
		expires = expires && h.ArchiveRetention > 0
	}
	compacts := h.Compacts && !(scan.Archive && h.Archive)
	replaced := map[string]bool{}
	for _, e := range slices.Backward(scan.Entries) {
		m := h.Sends[e.Number]
		isLast := e.Offset+1 == scan.Until // compaction keeps the last message of a partition
		if expires || compacts && m.Key != "" && (replaced[m.Key] || m.Tombstone && passes(h.DeleteRetention) && !isLast) {
			return e, true
		}
		replaced[m.Key] = true
	}
	return Entry{}, false
}
