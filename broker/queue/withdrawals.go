package queue

// Withdrawals counts the messages that Counts reports as expired or acked, although they ended in another way.
type Withdrawals struct {
	Cancelled, Superseded, Purged uint64 // among the expired messages
	Skipped                       uint64 // among the acked messages; see Skip and SkipRepeats
}

// Add adds o to the counts.
func (w *Withdrawals) Add(o Withdrawals) {
	w.Cancelled += o.Cancelled
	w.Superseded += o.Superseded
	w.Purged += o.Purged
	w.Skipped += o.Skipped
}

// Withdrawals returns the queue's counts. AppendSharedSnapshot stores Cancelled and Superseded, and the owner stores
// the others.
func (q *Queue) Withdrawals() Withdrawals {
	if q.rare == nil {
		return Withdrawals{}
	}
	return q.rare.withdrawn
}

// RestoreWithdrawals sets the counts that a snapshot lacks, and reports whether they fit the queue's outcomes.
func (q *Queue) RestoreWithdrawals(purged, skipped uint64) bool {
	w := &q.needRare().withdrawn
	w.Purged, w.Skipped = purged, skipped
	return purged <= q.expired-w.Cancelled-w.Superseded && skipped <= q.acked
}
