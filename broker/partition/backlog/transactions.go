package backlog

import (
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// This file is how max_backlog applies to producers' transactions. A transaction can be made to wait only before it
// stores its first message in a partition, because no reader gets past that message before the transaction ends.
//
// Even that wait can be circular. The slowest reader may be stopped by another transaction that waits for this one, or be
// a group whose offsets a waiting transaction will commit. A partition cannot see such a cycle, because clients send their
// offsets last, and to other partitions. So it admits the waiting transactions once such a reader has stood still.

const (
	// shortStandstill applies to a reader that is known to depend on transactions.
	shortStandstill = time.Second
	// longStandstill applies to other groups. It exceeds the 5 s between the automatic commits of Kafka's consumers.
	longStandstill = 10 * time.Second
	// committerMemory is how long after its last offset a producer is expected to commit for the same group again.
	committerMemory = time.Minute
)

// blocker is what keeps a partition full, and may itself wait for a transaction.
type blocker struct {
	offset   uint64 // at which it stands
	patience time.Duration
	running  bool // false = nothing shows that it will ever move
}

// Standstill is a leader's record of the transactions that have waited for a blocker at one offset.
type Standstill struct {
	offset     uint64
	since      int64  // steady time of the first wait or the last admission; 0 = none has waited
	admissions int    // how often the waiting transactions were admitted
	end        uint64 // the partition's end at the last admission
	index      uint64 // transactions that began up to this index are admitted
}

// Exempt reports whether a run of a producer's transaction may be stored although the partition is at max_backlog,
// because making it wait could deadlock. That is so once the transaction has a message here, which readers cannot pass.
// It is also so if its producer commits for the slowest group, or if the slowest reader has stood still for a while. No
// lock of the partition may be held.
func (l *Limiter) Exempt(run *protocol.Run) bool {
	if !run.Transactional {
		return false
	}
	t, open := l.tracker.TransactionOf(run)
	if !open {
		return false
	}
	if t.First != txnstate.NoMessage {
		return true
	}
	st := l.host.Lock()
	b, end := l.Measure(st), l.log.Written().Offset
	admitted := t.Index <= st.Standstill().index // it was already let in after a standstill
	st.Unlock()
	if admitted || b.Full == 0 {
		return admitted
	}
	committer, committedAt := l.groups.LastCommitter(b.Group)
	if committer == t.ID && env.Age(committedAt, l.log.Node.Clock.Steady()) < committerMemory {
		return true
	}
	by, found := l.findBlocker(b, end, committer != 0)
	return found && l.admitAfterStandstill(t, by)
}

// findBlocker finds out whether a full partition may be waiting for a transaction, so that holding back another
// transaction could deadlock. The blocker is an open transaction if readers cannot get past it, and otherwise the
// slowest group, whose offsets a transaction may commit. A queue needs no transaction to move, and is no blocker.
// transactional says that the group is known to commit in transactions, which shortens the wait.
func (l *Limiter) findBlocker(b protocol.Backlog, end uint64, transactional bool) (by blocker, found bool) {
	holder, held := l.tracker.HeldBefore(end)
	readable := b.Largest - min(b.Largest, held)
	if readable < b.Share { // the partition is full only because of messages that readers cannot reach
		return blocker{offset: holder.First, patience: shortStandstill, running: true}, !holder.InDoubt()
	}
	if b.Subscription != "" {
		return blocker{}, false
	}
	by = blocker{offset: end - b.Largest, patience: longStandstill}
	// The group has a member here, or is a Kafka group that records no owners.
	by.running = l.groups.State(b.Group).Owner.Member != 0 || l.groups.CheckNotClassic(b.Group) != nil
	if transactional {
		by.patience = shortStandstill
	}
	return by, true
}

// admitAfterStandstill breaks a possible deadlock in a full partition. It notes that transaction t waits for the
// blocker, and reports true once the blocker has not moved for its patience, or for a quarter of the transaction's
// timeout. All transactions that have begun by then are admitted together, and the wait starts again for later ones.
func (l *Limiter) admitAfterStandstill(t txnstate.Open, by blocker) bool {
	st := l.host.Lock()
	defer st.Unlock()
	s := st.Standstill()
	now, written := max(1, l.log.Node.Clock.Steady()), l.log.Written()
	if s.since == 0 || s.offset != by.offset {
		*s = Standstill{offset: by.offset, since: now, index: s.index}
	}
	timeLeft := time.Duration(t.Deadline - t.Began) // when it added the partition
	if time.Duration(now-s.since) < min(by.patience, timeLeft/4) {
		return false
	}
	lastWasAborted := s.admissions > 0 && l.tracker.SkipAborted(s.end) >= written.Offset
	if !lastWasAborted {
		// A stopped group must stop the producers, so the admissions are limited. One is allowed for each partition, because
		// a program can read without joining its group, and may run a transaction for every other partition before it comes
		// to this one.
		if !by.running && s.admissions >= l.log.Topic.Settings().Partitions {
			return false
		}
		s.admissions++
	}
	s.since, s.end, s.index = now, written.Offset, written.Index
	return true
}

// blameTransaction returns the cause and the hint of a refusal if no reader can make room before a transaction ends. They
// leave out the transactional ID, which the publisher may have no right to see.
func (l *Limiter) blameTransaction(share uint64) (cause, hint string, found bool) {
	holder, held := l.tracker.HeldBefore(l.log.Written().Offset)
	if held < share {
		return "", "", false
	}
	cause = fmt.Sprintf("the open transaction at offset %d holds back %s", holder.First, display.Count(held, "message"))
	hint = fmt.Sprintf("end that transaction (see millrace transactions ls --topic %s)", l.log.Topic.Name())
	return cause, hint, true
}
