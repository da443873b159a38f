package queue

import (
	"strconv"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// With Config.Latest, a redriven message must not run if a newer message has replaced its original. The newer one may
// be settled already, and then only the log shows it. So the redriven message and its key wait until the owner has
// searched the log.

// ReasonMayBeOutdated is why a redriven message becomes a dead letter again if the log cannot show whether a newer
// message has replaced its original.
const ReasonMayBeOutdated = "the key may have had a newer job, of which the queue no longer knows; " +
	"publish the key's present state and drop this letter, or redrive it with --into to run it regardless"

// RedriveVerdict is what a search of the log has found out about a redriven message. With the zero value, it may run.
type RedriveVerdict struct {
	ReplacedBy    uint64 // the offset of the message that has replaced its original; 0 = none was found
	MayBeOutdated bool   // messages that were published after its original are removed, precede the queue, or may be elsewhere
}

// awaitCheck makes the key of a waiting message wait for CheckedRedrive.
func (s *keyScheduler) awaitCheck(k *keyState, hash, offset uint64) {
	if s.unchecked == nil {
		s.unchecked = make(map[uint64]uint64)
	}
	s.unchecked[offset] = hash
	k.unchecked++
}

// endChecks is called when redriven messages of the key k in [base, end) have been checked for a newer message, or have
// left their wait list. It removes them from s.unchecked, so that they no longer block the key (see awaitCheck). s may
// be nil.
func (s *keyScheduler) endChecks(k *keyState, base, end uint64) {
	for offset := base; offset < end && k.unchecked > 0; offset++ {
		if _, found := s.unchecked[offset]; !found {
			continue
		}
		delete(s.unchecked, offset)
		k.unchecked--
		if len(s.unchecked) == 0 {
			s.unchecked = nil // deleting releases no memory
		}
	}
}

// UncheckedRedrives returns up to most offsets, in no order, of redriven messages that wait for CheckedRedrive. See
// LeaseRequest.CheckRedrives.
func (q *Queue) UncheckedRedrives(most int) (offsets []uint64) {
	s := q.scheduler()
	if s == nil {
		return nil
	}
	for offset := range s.unchecked {
		if len(offsets) == most {
			break
		}
		offsets = append(offsets, offset)
	}
	return offsets
}

// CheckedRedrive discards a redriven message, rejects it, or lets it be leased. It has no effect on a message that is not
// among the UncheckedRedrives.
func (q *Queue) CheckedRedrive(offset uint64, v RedriveVerdict, now int64, rec *protocol.SettleRecord) {
	s := q.scheduler()
	if s == nil {
		return
	}
	hash, found := s.unchecked[offset]
	switch {
	case !found:
	case v.ReplacedBy != 0:
		q.discardReplaced(offset, jobwire.ReasonSuperseded+strconv.FormatUint(v.ReplacedBy, 10), now, rec)
	// Without dead letters a rejection would lose the message. And a rewind is a request to run old messages.
	case v.MayBeOutdated && q.c.DeadLetters && !q.IsRepeat(offset):
		q.Reject(offset, ReasonMayBeOutdated, rec)
	default:
		k := q.tracker.keys[hash]
		s.endChecks(k, offset, offset+1)
		q.tracker.prune(hash, k)
	}
}
