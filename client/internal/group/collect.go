package group

import "time"

// This file lets a call wait for more records; see WorkConfig.Wait. The records stay with their claims meanwhile, so a
// rebalance or a stop does not wait for them.

const (
	// backlogWait is how long a call waits at least for records that the broker has stored already.
	backlogWait = time.Second
	// lookPause is the least time between two counts of the waiting records.
	lookPause = 2 * time.Millisecond
)

// collection is the wait for the next shared call to fill. The zero value means that no records wait.
type collection struct {
	began  int64
	lookAt int64 // when to count again; never 0 during a wait
}

// collect returns how much longer the call should wait for records besides those of batches, or 0. It lets the broker
// send them, even beyond Config.Credit.
func (w *worker) collect(batches []*Batch, now int64) time.Duration {
	if w.cfg.Wait == 0 {
		return 0
	}
	if w.collection.lookAt == 0 {
		w.collection.began = now
	}
	canGrow, backlog := w.measure(batches)
	longest := w.cfg.Wait
	if backlog {
		longest = max(longest, backlogWait)
	}
	left := longest - time.Duration(now-w.collection.began)
	if !canGrow || left <= 0 {
		w.collection = collection{}
		return 0
	}
	for _, b := range batches {
		w.m.widenWindow(b.claim)
	}
	w.collection.lookAt = now + int64(min(lookPause, left))
	return left
}

// measure reports whether waiting can make the call larger, and whether the broker has records for it already.
func (w *worker) measure(batches []*Batch) (canGrow, backlog bool) {
	w.m.mu.Lock()
	defer w.m.mu.Unlock()
	records, bytes := 0, int64(0)
	for _, b := range batches {
		c := b.claim
		resubscribed := c.pieces.Len() > 0 && c.pieces.All()[0].Sub != b.sub
		if resubscribed || c.draining || c.fault != nil { // what follows cannot join the batch
			return false, false
		}
		records += b.offsets()
		bytes += c.unread
	}
	for _, c := range w.m.order {
		backlog = backlog || c.sub != 0 && c.behind && !c.heldUp
	}
	return records > 0 && records < w.recordLimit() && bytes < int64(w.byteLimit()), backlog
}

// widenWindow gives the broker more credit for a claim if it has used most of it, although nothing was freed.
func (m *Member) widenWindow(c *claim) {
	m.mu.Lock()
	conn, sub, grant := m.sendConn, c.sub, int64(0)
	if window := m.window(); sub != 0 && c.credit < window/2 {
		grant = window - c.credit
		c.credit = window
	}
	m.mu.Unlock()
	postCredit(conn, sub, grant)
}
