package queue

import (
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// Withdrawals counts the messages whose outcome in Counts is not what happened to them.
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

// countExpired counts n messages that s ends as expired. Cancelled, replaced and purged messages end that way too, and
// only their reason tells them apart, so they are also counted separately for Withdrawals.
func (q *Queue) countExpired(s *protocol.Settled, n uint64) {
	q.expired += n
	switch {
	case strings.HasPrefix(s.Reason, jobwire.ReasonCancelled): // which begins with ReasonPurged
		q.needRare().withdrawn.Cancelled += n
	case strings.HasPrefix(s.Reason, jobwire.ReasonSuperseded):
		q.needRare().withdrawn.Superseded += n
	case strings.HasPrefix(s.Reason, ReasonPurged):
		q.needRare().withdrawn.Purged += n
	}
}
