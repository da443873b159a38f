package retention

import (
	"context"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/offset"
)

// Segments are thinned only if at most one in thinShare of their messages is unsettled, and at most maxThinKept.
const thinShare, maxThinKept = 4, 1 << 20

// selectKept chooses the messages that a thinning keeps when it rewrites the segments past the topic's retention:
// unsettled jobs, jobs that ended recently, and the jobs of flows that are still needed. It returns nil if no segment
// is that old, or if so many would stay that the rewrite is not worth it.
func (r *Service) selectKept(ctx context.Context) (*keptJobs, error) {
	log := r.partLog.Storage
	end, over := log.Overdue(r.partLog.Topic.Settings().Retention, 0)
	if over == 0 {
		return nil, nil
	}
	pin, stop, err := r.thinningEnd(end)
	if err != nil {
		return nil, err
	}
	// Look at open transactions before the queues, because the queues do not know their messages yet.
	undecided, _ := r.tracker.Pin()
	kept, few, err := r.unsettledBefore(stop)
	// Look for ended jobs after the unsettled ones, so that a job which ends meanwhile is in one of the two lists.
	if err == nil && few {
		kept, few, err = r.withRecentEnds(ctx, stop, kept)
	}
	all := &keptJobs{pin: min(pin, undecided), jobs: kept, most: mostKept(log, stop)}
	if err == nil && few {
		few, err = all.add(ctx, r, storage.End{Offset: stop, Index: pin - 1})
	}
	if err != nil || !few {
		return nil, err
	}
	return all, nil
}

// thinningEnd returns the index and the offset at which thinning stops. That is the end of the overdue segments, unless
// a group has not read that far or a queue may read settled messages again. A group would take the gaps for compaction,
// and never learn that it has missed messages.
func (r *Service) thinningEnd(overdue storage.End) (index, stop uint64, err error) {
	log := r.partLog.Storage
	stop = overdue.Offset
	for _, e := range r.groups.Entries() {
		if committed := e.State().Committed; committed != offset.None {
			stop = min(stop, max(committed, log.Start()))
		}
	}
	st := r.host.Lock()
	defer st.Unlock()
	for q := range st.Queues() {
		stop = min(stop, max(q.oldestReread(), log.Start()))
	}
	if stop == overdue.Offset {
		return overdue.Index + 1, stop, nil
	}
	index, _, err = st.IndexOf(stop)
	return max(index, 1), stop, err
}

// keptOffsets is the messages that a thinning keeps, in ascending order.
type keptOffsets []uint64

// overlaps reports whether one of the messages is in [base, end).
func (k keptOffsets) overlaps(base, end uint64) bool {
	i, _ := slices.BinarySearch(k, base)
	return i < len(k) && k[i] < end
}

// hasHistoryIn reports whether the record f concerns one of the kept messages. Such a record must be kept too, because
// the message's trace and status are read from it.
func (k keptOffsets) hasHistoryIn(f protocol.Frame) bool {
	switch f.Opcode() {
	case protocol.ControlLease:
		var r protocol.LeaseRecord
		return r.Decode(f.Body()) == nil && slices.ContainsFunc(r.Grants, func(g protocol.Grant) bool { return k.overlaps(g.Base, g.End()) })
	case protocol.ControlSettle, protocol.ControlTxn:
		var r protocol.SettleRecord
		return logread.Settlement(f, &r) && slices.ContainsFunc(r.Items, func(it protocol.Settled) bool { return k.overlaps(it.Base, it.End()) })
	case protocol.ControlFilter:
		r, ok := logread.FilterRecord(f)
		return ok && k.overlaps(r.Base, r.End())
	case protocol.ControlResult:
		offset, _ := flow.ResultIn(f)
		return k.overlaps(offset, offset+1)
	case protocol.ControlBatchCancel:
		var c flow.Cancellation
		return c.Decode(f.Body()) == nil && k.overlaps(c.Layout.Parent, c.Layout.Parent+1)
	// A TXN_RELAY record leads to a successor among the messages that follow it.
	case protocol.ControlTxnRelay:
		return k.overlaps(f.Header().Offset(), f.Header().Offset()+1)
	// A message frame is history if it has the mark of a step.
	case protocol.ControlNone:
		prelude := f.Prelude()
		_, addressed := prelude.RedrivenTo()
		return addressed && k.overlaps(f.Span())
	}
	return false
}

// mostKept returns how many of the messages before the offset stop a thinning may keep. With more, the rewrite would
// free too little, or their list would take too much memory.
func mostKept(log *storage.Log, stop uint64) uint64 {
	return min((stop-min(stop, log.Start()))/thinShare, maxThinKept)
}

// unsettledBefore lists the messages before the offset stop that any queue has not settled, which a thinning must keep.
// few is false, and the thinning is off, if they exceed mostKept or a queue has not caught up with them yet. It holds
// the state's lock for one page at a time.
func (r *Service) unsettledBefore(stop uint64) (kept keptOffsets, few bool, err error) {
	const pageSize = 4096
	most := mostKept(r.partLog.Storage, stop)
	var page []protocol.PeekItem
	for _, generation := range r.generations() {
		for from := uint64(0); from < stop; {
			st, err := r.host.Open()
			if err != nil {
				return nil, false, err
			}
			q, exists := st.Queue(generation)
			if !exists {
				st.Unlock()
				break
			}
			known := st.CatchUp(generation, stop)
			page, from = q.Machine.Peek(protocol.StateAny, from, pageSize, page[:0])
			st.Unlock()
			for _, m := range page {
				if m.Offset < stop {
					kept = append(kept, m.Offset)
				}
			}
			if !known || uint64(len(kept)) > most {
				return nil, false, nil
			}
		}
	}
	return kept, true, nil
}
