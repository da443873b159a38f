package retention

import (
	"cmp"
	"context"
	"errors"
	"math"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// overdueNeeds is what the partition needs of the segments that exceed its limits.
type overdueNeeds struct {
	end storage.End // of the segments that may go, once their messages have expired or are copied forward
	pin uint64      // the first index that must stay until then

	unsettledPin uint64                  // the first index that unsettled messages need
	unsettled    *protocol.PartitionHold // the queue of those
	other        *protocol.PartitionHold // what has lowered end

	keepsStatus bool // a job that has ended lowers end, and will for longer than the time between two thinnings
}

// isForQueue reports whether a queue keeps overdue segments, of which a thinning may remove the other messages.
func (n *overdueNeeds) isForQueue() bool {
	isQueue := func(h *protocol.PartitionHold) bool {
		return h != nil && h.By != protocol.HeldByDelayed && !h.By.IsTransaction()
	}
	return n.keepsStatus || isQueue(n.unsettled) || isQueue(n.other)
}

// needsWithin works out how much of the segments that exceed the limits, which reach up to end, may really be removed.
// Queues with the setting retain and open transactions lower that end. Unsettled messages, delayed messages and
// recovery then set the pin, the first index that must stay until they are dealt with.
func (r *Service) needsWithin(ctx context.Context, s *catalog.Settings, b bounds, end storage.End) (n overdueNeeds, err error) {
	if n.unsettledPin, n.unsettled, err = r.interest(s); err != nil {
		return n, err
	}
	n.end = end
	if err = r.spareRetained(ctx, &n, b); err != nil {
		return n, err
	}
	open, transaction := r.tracker.Pin()
	switch {
	case transaction == nil:
	case open <= n.end.Index:
		if n.end, err = endBefore(r.partLog.Storage, open); err != nil {
			return n, err
		}
		n.other = transaction
	case n.other != nil && n.other.By == protocol.HeldByInterest && n.other.Offset >= transaction.Offset:
		n.other = transaction // the queue only waits for it
	}
	n.pin = min(n.unsettledPin, r.checkpoints.Pin(), n.end.Index+1)
	return n, nil
}

// endBefore returns the end of the last whole segment before a log index, or the start of the log if there is none. It
// finds that with a dry run of a trim, so it removes nothing.
func endBefore(log *storage.Log, index uint64) (storage.End, error) {
	front, err := log.Trim(math.MaxUint64, index, true) // true = a dry run
	if front.Index == 0 {
		return storage.End{Offset: log.Start()}, err
	}
	return storage.End{Offset: front.Start, Index: front.Index}, err
}

// interest returns the first log index that retention must keep for queues however old it is, and the queue that needs
// it. Under the interest policy, that is the oldest unsettled message. Otherwise it is the oldest message that must
// become a dead letter before it goes. It is 0 while that message is damaged.
func (r *Service) interest(s *catalog.Settings) (keep uint64, h *protocol.PartitionHold, err error) {
	if s.Policy == protocol.RetainInterest {
		return r.oldestUnsettled(protocol.HeldByInterest, func(Queue) bool { return true })
	}
	// The leases and letters of a restricted queue can wait forever, which must not lift the size limit.
	farTooLarge := s.RetentionBytes != 0 && r.partLog.Storage.Usage().Published/2 > s.RetentionBytes
	return r.oldestUnsettled(protocol.HeldByLetters, func(q Queue) bool {
		return q.needsLetters() && !(farTooLarge && r.partLog.Node.Restricted.Has(r.partLog.Topic.Name(), q.Spec.Name))
	})
}

// needsLetters reports whether retention must wait for dead letters of the queue before it removes unsettled messages.
// It must if the queue turns expired messages into dead letters, or still owes letters from before a rewind.
func (q Queue) needsLetters() bool {
	_, owes := q.Machine.FirstOwed()
	return owes || q.Machine.KeepsExpired()
}

// spareRetained applies the setting retain to the overdue segments, which reach up to n.end. It lowers that so that the
// age limit spares unsettled jobs, recently ended ones and those of unfinished flows, and notes the cause. What exceeds
// the size limit stays overdue, so that a consumer cannot lift an operator's bound.
func (r *Service) spareRetained(ctx context.Context, n *overdueNeeds, b bounds) error {
	end, statusTime := n.end, r.statusTime(b.age)
	keep, h, err := r.oldestUnsettled(protocol.HeldByInterest, Queue.Retains)
	if err != nil {
		return err
	}
	unsettled := end.Offset
	if keep > end.Index {
		h = nil
	} else {
		unsettled = h.Offset
	}
	// This comes second, so that a job which ends meanwhile is found by one of the two.
	stop, err := r.oldestRecentEnd(ctx, statusTime, unsettled)
	if err != nil {
		return err
	}
	if stop < unsettled {
		left := statusTime - env.Age(r.lastEnd.at, r.partLog.Node.Now())
		n.keepsStatus = left > b.age/ThinningsPerRetention
	}
	flows := r.flows.findPin(ctx, r, statusTime, storage.End{Offset: stop, Index: end.Index})
	stop, keep = flows.offset, min(keep, flows.index)
	if keep > end.Index && stop == end.Offset {
		return nil
	}
	n.other = cmp.Or(h, flows.cause) // a queue that is behind is the more urgent cause

	settled, err := r.partLog.Storage.Trim(stop, keep, true) // true = a dry run
	n.end, _ = r.overdue(b.withoutAge())
	if settled.Segments > 0 && settled.Index > n.end.Index {
		n.end = storage.End{Offset: settled.Start, Index: settled.Index}
	}
	return err
}

// oldestUnsettled returns the first index of the log that the matching queues need, and a description of the slowest
// queue. What a queue needs depends on by: its unsettled messages, also the settled ones that it may read again, or
// only those that must become dead letters. The index is math.MaxUint64 if they need nothing, and 0 while the oldest
// needed message is damaged.
func (r *Service) oldestUnsettled(by protocol.HeldBy, match func(Queue) bool) (keep uint64, h *protocol.PartitionHold, err error) {
	log := r.partLog.Storage
	st, err := r.host.Open()
	if err != nil {
		return 0, nil, err
	}
	defer st.Unlock()
	floor := uint64(math.MaxUint64)
	var slowest Queue
	for q := range st.Queues() {
		if !match(q) {
			continue
		}
		needed := max(q.Machine.Floor(), log.Start())
		if by == protocol.HeldByInterest {
			needed = max(q.OldestNeeded(), log.Start())
		}
		// This queue needs only the messages for which it still owes dead letters. Its other messages may go.
		if by == protocol.HeldByLetters && !q.Machine.KeepsExpired() {
			owed, _ := q.Machine.FirstOwed()
			needed = max(owed, log.Start())
		}
		if slowest.Spec == nil || needed < floor || needed == floor && q.Generation < slowest.Generation {
			slowest, floor = q, needed
		}
	}
	if slowest.Spec == nil || floor >= log.Visible().Offset {
		return math.MaxUint64, nil, nil
	}
	h = &protocol.PartitionHold{By: by, Subscription: slowest.Spec.Name, Offset: floor, Consumers: st.Consumers(slowest.Generation)}
	if floor < slowest.Machine.Floor() && floor == slowest.Flows.Batches.Oldest() {
		// The queue has settled that message, and needs it only for an open batch.
		h.By = protocol.HeldByBatch
	}
	var corrupt *storage.CorruptError
	if keep, h.Since, err = st.IndexOf(floor); errors.As(err, &corrupt) {
		return 0, h, nil
	}
	return keep, h, err
}
