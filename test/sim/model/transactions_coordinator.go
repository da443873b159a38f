package model

import (
	"slices"
	"time"
)

// openedAt returns when the first message of a transaction was confirmed, or Never.
func (t *Txn) openedAt() time.Duration {
	opened := Never
	for _, w := range t.Writes {
		if w.Outcome == Done {
			opened = min(opened, w.End)
		}
	}
	return opened
}

// earliestAbort returns the first time at which anything but its own program may have aborted a transaction.
func (c *txnCheck) earliestAbort(t *Txn) time.Duration {
	earliest := t.Began + t.Producer.Timeout - c.Slack
	for _, other := range c.Producers {
		earlier := other.Init.DoneBefore(t.Producer.Init.Start)
		if other != t.Producer && other.ID == t.Producer.ID && !earlier {
			earliest = min(earliest, other.Init.Start)
		}
	}
	for _, abort := range c.Aborts {
		if abort.ID == t.Producer.ID && (abort.Outcome == Unknown || abort.End >= t.Began) {
			earliest = min(earliest, abort.Start)
		}
	}
	return earliest
}

// earliestEnd returns a time before which a transaction cannot have ended.
func (c *txnCheck) earliestEnd(t *Txn) time.Duration {
	if c.outcome[t] == Done {
		return t.Commit.Start
	}
	// After a fault, a client may give a transaction up by itself, or an old request may arrive.
	earliest := min(c.earliestAbort(t), c.FirstFault)
	if t.Ending != 0 {
		earliest = min(earliest, t.Ending)
	}
	if t.Commit != nil {
		earliest = min(earliest, t.Commit.Start)
	}
	return earliest
}

// checkCommit requires that a transaction does not commit after it was fenced, aborted by an operator, or timed out.
func (c *txnCheck) checkCommit(t *Txn) {
	if c.outcome[t] != Done || len(t.Writes)+len(t.Offsets) == 0 { // an empty transaction need not reach the broker
		return
	}
	for _, next := range c.Producers {
		fenced := next.ID == t.Producer.ID && t.Producer.Init.DoneBefore(next.Init.Start) && next.Init.DoneBefore(t.Commit.Start)
		c.v.Require(!fenced, "txn/zombie", "%v has committed after %s took its ID", t, next.Label)
	}
	opened := t.openedAt()
	for _, abort := range c.Aborts {
		aborted := abort.ID == t.Producer.ID && opened < abort.Start && abort.DoneBefore(t.Commit.Start)
		c.v.Require(!aborted, "txn/operator", "%v has committed although an operator aborted it at %v", t, abort.End)
	}
	const timeoutDelay = 2 * time.Second // how late a coordinator may notice a deadline
	overdue := t.Commit.Start-opened > t.Producer.Timeout+timeoutDelay+c.Slack
	c.v.Require(!overdue || c.OutageBefore(t.Commit.Start), "txn/timeout", "%v has committed %v after its first message", t, t.Commit.Start-opened)
}

// checkAbort requires that a commit fails only for a cause.
func (c *txnCheck) checkAbort(t *Txn) {
	if t.Commit == nil || t.Commit.Outcome == Done {
		return
	}
	justified := t.MayAbort || !c.Calm(t.Commit.End) || c.earliestAbort(t) <= t.Commit.End
	c.v.Require(justified, "txn/refusal", "the commit of %v was %v without a cause", t, t.Commit.Outcome)
}

// checkStatuses requires that a transaction is listed and described while it is open, with its partitions.
func (c *txnCheck) checkStatuses() {
	for _, s := range c.Statuses {
		for _, t := range c.Txns {
			if t.Producer.ID != s.ID || t.openedAt() >= s.Start || c.earliestEnd(t) <= s.End {
				continue
			}
			c.v.Require(s.Open, "txn/status", "%v was not shown as open at %v", t, s.End)
			for _, w := range t.Writes {
				p := TopicPartition{w.Topic, w.Partition}
				due := s.Open && s.Described && w.Located && w.DoneBefore(s.Start)
				c.v.Require(!due || slices.Contains(s.Partitions, p), "txn/status", "%v was described at %v without %v", t, s.End, p)
			}
		}
	}
}

// checkHolders requires that a partition names each open transaction that has a message in it.
func (c *txnCheck) checkHolders() {
	for _, h := range c.Holders {
		for _, w := range c.inOrder[h.TopicPartition] {
			// A leader that was replaced may still answer.
			open := w.Txn != nil && w.DoneBefore(h.Start) && h.End < c.earliestEnd(w.Txn) && c.Healthy(h.End)
			c.v.Require(!open || slices.Contains(h.IDs, w.Txn.Producer.ID), "txn/status", "%v did not name the open %v at %v", h.TopicPartition, w.Txn, h.End)
		}
	}
}
