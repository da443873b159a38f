package retention

import (
	"context"
	"slices"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/storage"
)

// Segments are thinned if at most 1/thinShare of their messages are needed. So what stays past the retention is at most
// thinShare times what is needed.
const thinShare = 4

// ThinningsPerRetention is how often a partition is thinned within the topic's retention, unless the disk is full.
const ThinningsPerRetention = 8

// selectKept chooses the messages that a thinning keeps when it rewrites the segments past the topic's retention:
// unsettled jobs, jobs that ended recently, and the jobs of batches and flows that are still needed. It returns nil if no
// segment is that old, or if so many would stay that the rewrite is not worth it.
func (r *Service) selectKept(ctx context.Context) (*keptJobs, error) {
	settings := r.partLog.Topic.Settings()
	overdue, over := r.partLog.Storage.Overdue(settings.Retention, 0)
	if over == 0 {
		return nil, nil
	}
	end, err := r.thinningEnd(overdue, settings)
	allNeeded := end != overdue && end.Offset <= r.partLog.Storage.Start()
	if err != nil || allNeeded {
		return nil, err
	}
	most, gains := r.mostKept(end.Offset, settings)
	if !gains {
		return nil, nil
	}
	// Look at open transactions before the queues, because the queues do not know their messages yet.
	undecided, _ := r.tracker.Pin()
	kept := &keptJobs{pin: min(end.Index+1, undecided), end: end.Offset, most: most}
	for _, generation := range r.generations() {
		if complete, err := r.addUnsettled(kept, generation); !complete {
			return nil, err
		}
	}
	// Look for open batches and ended jobs after the unsettled ones, so that a job which ends meanwhile is found.
	r.addBatches(kept)
	statusTime := r.statusTime(settings.Retention)
	if err := r.addRecentEnds(ctx, kept, statusTime); err != nil || !kept.few() {
		return nil, err
	}
	if proceed, err := kept.addWholeFlows(ctx, r, end, statusTime); !proceed {
		return nil, err
	}
	return kept, nil
}

// thinningEnd returns where thinning stops. That is the end of the overdue segments, unless a queue needs all messages
// from an earlier one on: for a rewind that waits, or under the interest policy.
func (r *Service) thinningEnd(overdue storage.End, s *catalog.Settings) (storage.End, error) {
	st := r.host.Lock()
	defer st.Unlock()
	stop := overdue.Offset
	for q := range st.Queues() {
		needsAllFrom := q.ReplayFrom
		if s.Policy == protocol.RetainInterest {
			needsAllFrom = q.OldestNeeded()
		}
		stop = min(stop, max(needsAllFrom, r.partLog.Storage.Start()))
	}
	if stop == overdue.Offset {
		return overdue, nil
	}
	index, _, err := st.IndexOf(stop)
	return storage.End{Offset: stop, Index: max(index, 1) - 1}, err
}

// mostKept returns how many of the messages before the offset stop a thinning may keep. With more, the rewrite would
// free too little. On a full disk, removing even one message is worth it. gains is false if the last thinning has left
// none to remove.
func (r *Service) mostKept(stop uint64, s *catalog.Settings) (most uint64, gains bool) {
	start := r.partLog.Storage.Start()
	if !r.ThinsUrgently(s) {
		return (stop - min(stop, start)) / thinShare, true
	}
	gone := max(start, r.thinnedOut.Load())
	if stop <= gone {
		return 0, false
	}
	return stop - gone - 1, true
}

// ThinsUrgently reports whether a thinning is worth doing at once, and for any gain. With an archive it frees no space.
func (r *Service) ThinsUrgently(s *catalog.Settings) bool { return r.appender.DiskFull() && !s.Archive }

// NoteThinned is told that a thinning has removed all that n allows.
func (r *Service) NoteThinned(n *Needs) {
	if reachedEnd := n.Pin >= n.kept.pin; reachedEnd {
		r.thinnedOut.Store(n.kept.end - min(n.kept.end, n.kept.jobs.count))
	}
}

// needsOldJobs reports whether the age limit must spare the queue's unfinished jobs.
func (q Queue) needsOldJobs() bool { return q.Retains() || q.needsLetters() }

// addUnsettled keeps the messages that a queue needs and has not settled. complete is false, and the thinning is off, if
// they are too many or the queue has not caught up with them yet. It holds the state's lock for one page at a time.
func (r *Service) addUnsettled(k *keptJobs, generation uint32) (complete bool, err error) {
	const pageSize = 4096
	// Counting is much cheaper than listing, and settles the case of a queue without workers.
	needed, err := r.lostJobs(generation, func(q Queue) uint64 {
		if !q.needsOldJobs() {
			return 0
		}
		return k.end
	})
	if err != nil || needed.Count > k.most {
		return false, err
	}
	var page []protocol.PeekItem
	for from := uint64(0); from < k.end; {
		st, err := r.host.Open()
		if err != nil {
			return false, err
		}
		q, exists := st.Queue(generation)
		if !exists || !q.needsOldJobs() {
			st.Unlock()
			break
		}
		known := st.CatchUp(generation, k.end)
		page, from = q.Machine.Peek(protocol.StateAny, from, pageSize, page[:0])
		st.Unlock()
		for _, m := range page {
			k.keep(m.Offset, m.Offset+1)
		}
		if !known || !k.few() {
			return false, nil
		}
	}
	return true, nil
}

// addBatches keeps the jobs that have returned the open batches. Their parts, whose results the callbacks will read, then
// stay as steps of the same flows.
func (r *Service) addBatches(k *keptJobs) {
	var parents []uint64
	st := r.host.Lock()
	for q := range st.Queues() {
		if q.needsOldJobs() {
			parents = append(parents, q.Flows.Batches.Parents()...)
		}
	}
	st.Unlock()
	for _, parent := range parents {
		k.keep(parent, parent+1)
	}
}

// hasHistoryIn reports whether the record f concerns one of the kept messages. Such a record must be kept too, because
// the message's trace and status are read from it.
func (s *offsetSet) hasHistoryIn(f protocol.Frame) bool {
	switch f.Opcode() {
	case protocol.ControlLease:
		var r protocol.LeaseRecord
		return r.Decode(f.Body()) == nil && slices.ContainsFunc(r.Grants, func(g protocol.Grant) bool { return s.overlaps(g.Base, g.End()) })
	case protocol.ControlSettle, protocol.ControlTxn:
		var r protocol.SettleRecord
		return logread.Settlement(f, &r) && slices.ContainsFunc(r.Items, func(it protocol.Settled) bool { return s.overlaps(it.Base, it.End()) })
	case protocol.ControlFilter:
		r, ok := logread.FilterRecord(f)
		return ok && s.overlaps(r.Base, r.End())
	case protocol.ControlResult:
		offset, _ := flow.ResultIn(f)
		return s.overlaps(offset, offset+1)
	case protocol.ControlBatchCancel:
		var c flow.Cancellation
		return c.Decode(f.Body()) == nil && s.overlaps(c.Layout.Parent, c.Layout.Parent+1)
	// A TXN_RELAY record leads to a successor among the messages that follow it.
	case protocol.ControlTxnRelay:
		return s.overlaps(f.Header().Offset(), f.Header().Offset()+1)
	// A message frame is history if it has the mark of a step.
	case protocol.ControlNone:
		prelude := f.Prelude()
		_, addressed := prelude.RedrivenTo()
		return addressed && s.overlaps(f.Span())
	}
	return false
}
