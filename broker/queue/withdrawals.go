package queue

import (
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// withdrawals counts the messages that are reported as expired, but were really cancelled or replaced by newer ones.
type withdrawals struct{ cancelled, superseded uint64 }

// Withdrawals returns how many of the expired messages were cancelled, and how many were replaced by newer ones. Only
// AppendSharedSnapshot stores these numbers.
func (q *Queue) Withdrawals() (cancelled, superseded uint64) {
	w := q.withdrawn()
	return w.cancelled, w.superseded
}

// withdrawn returns the counts of cancelled and replaced messages, which are zero if the queue has never had any.
func (q *Queue) withdrawn() withdrawals {
	if q.rare == nil {
		return withdrawals{}
	}
	return q.rare.withdrawn
}

// countExpired counts n messages that s ends as expired. Cancelled and replaced messages end that way too, and only
// their reason tells them apart, so they are also counted separately for Withdrawals.
func (q *Queue) countExpired(s *protocol.Settled, n uint64) {
	q.expired += n
	switch {
	case strings.HasPrefix(s.Reason, jobwire.ReasonCancelled):
		q.needRare().withdrawn.cancelled += n
	case strings.HasPrefix(s.Reason, jobwire.ReasonSuperseded):
		q.needRare().withdrawn.superseded += n
	}
}
