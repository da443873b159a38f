package partition

import (
	"iter"
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/internal/message/labels"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// A queue counts as behind once its oldest unsettled message has one of these ages. A queue that keeps up also holds a
// segment for a moment after it is sealed. An open transaction counts like a queue with consumers.
const (
	behindWithConsumers    = 5 * time.Minute
	behindWithoutConsumers = 10 * time.Second
)

// Hold is what held back retention or compaction in the last round of maintenance. It is immutable.
type Hold struct {
	protocol.PartitionHold
	Lasting bool // the work is due, and it waits for a queue that is behind or a transaction that is old
}

// Holds yields what holds back the partition's retention, and then what holds back its compaction. It takes no lock.
func Holds(p *Partition) iter.Seq[*Hold] {
	return func(yield func(*Hold) bool) {
		for _, h := range [...]*Hold{p.retention.held.Load(), p.compactionHold.Load()} {
			if h != nil && !yield(h) {
				return
			}
		}
	}
}

// newHold completes a hold of that many bytes.
func (p *Partition) newHold(h *protocol.PartitionHold, bytes int64) *Hold {
	h.Partition, h.Bytes = p.number, uint64(bytes)
	waitsForJobs := h.By == protocol.HeldByInterest || h.By == protocol.HeldByBatch || h.By == protocol.HeldByLetters
	if waitsForJobs && p.appender.JobsLackSpace() {
		h.By = protocol.HeldBySpace
	}
	limit := behindWithConsumers
	if h.By == protocol.HeldBySpace || h.Consumers == 0 && !h.By.IsTransaction() {
		limit = behindWithoutConsumers
	}
	// The time is 0 for a message that is damaged or was compacted, which a queue that keeps up does not wait at.
	behind := time.Duration(p.rt.Now()-int64(h.Since)) >= limit
	return &Hold{PartitionHold: *h, Lasting: h.By != protocol.HeldByDelayed && behind}
}

// holdsCompaction reports whether compaction must keep the queue's unsettled messages. A share group's own queue lets
// them go, because in Kafka no reader changes what a topic keeps. state.mu is held.
func (q *queueState) holdsCompaction() bool {
	wantsEveryMessage := q.retains() || q.machine.KeepsExpired()
	return wantsEveryMessage || !labels.CreatedByShareGroup(q.part.topic.ShareMark(q.generation), &q.spec)
}

// findCompactionHold returns the slowest queue or the oldest transaction if compaction skips segments only because of
// those, and otherwise nil.
func (p *Partition) findCompactionHold(log *storage.Log, s *catalog.Settings, overdue bool) *Hold {
	pin, slowest, err := p.oldestUnsettled(log, protocol.HeldByCompaction, (*queueState).holdsCompaction)
	if err != nil { // a compaction or a delivery reports the error
		return nil
	}
	if open, transaction := p.tracker.Pin(); transaction != nil && open <= pin { // also if the queue waits for it
		pin, slowest = open, transaction
		slowest.By = protocol.HeldByCompactionTransaction
	}
	if slowest == nil {
		return nil
	}
	unheld, err := p.minLagPin(log)
	if err != nil || unheld <= pin {
		return nil
	}
	allDirty, allSealed := log.Dirty(unheld)
	dirty, sealed := log.Dirty(pin)
	holdsTombstones := p.tombstonesDue(log, s, unheld) && !p.tombstonesDue(log, s, pin)
	if allDirty <= dirty && !holdsTombstones {
		return nil
	}
	h := p.newHold(slowest, allSealed-sealed)
	h.Lasting = h.Lasting && p.dueBefore(log, s, overdue, unheld)
	return h
}
