package partition

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/internal/base/sleep"
	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/message/flow"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/offset"
)

// Retention removes only the oldest segments, so one job that waits for months in a queue with retain would
// keep all later ones. Thinning rewrites the segments that are past the topic's retention with only their unsettled
// and recently ended messages. Those keep their offsets, and with them their leases, attempts and addresses. It runs as a
// compaction, and leaves the same kind of gaps.

const (
	// thinningsPerRetention is how often a partition is thinned at most within the topic's retention.
	thinningsPerRetention = 8
	// Segments are thinned only if at most one in thinShare of their messages is unsettled, and at most maxThinKept.
	thinShare, maxThinKept = 4, 1 << 20
)

// thins reports whether the topic's settings allow thinning. An archive must get every message, and in a compacted topic
// an unsettled message would outlast its tombstone. The interest policy keeps everything after an unsettled message.
func (p *Partition) thins(s *catalog.Settings) bool {
	onlyExpires := s.Cleanup == protocol.CleanupDelete && s.Retention > 0 && !s.Archive
	return onlyExpires && s.Policy != protocol.RetainInterest && p.served.Allows(meta.LevelThinning)
}

// thinningDue reports whether unsettled messages or flows hold back retention, and the last thinning was long enough ago.
func (p *Partition) thinningDue(s *catalog.Settings) bool {
	held := p.Held()
	byQueue := held != nil && (held.By == protocol.HeldByInterest || held.By == protocol.HeldByFlow || held.By == protocol.HeldByBatch)
	if !byQueue || !p.thins(s) {
		return false
	}
	return time.Duration(p.rt.Now()-p.thinnedAt.Load()).Abs() >= s.Retention/thinningsPerRetention
}

// thinLog thins the segments that are past the topic's retention.
func (p *Partition) thinLog(ctx context.Context) (r storage.CompactReport, err error) {
	log, err := p.served.Ready()
	if err != nil {
		return r, err
	}
	began := p.rt.Now()
	defer func() {
		if err == nil {
			p.thinnedAt.Store(began)
		}
	}()
	end, over := overdue(log, p.topic.Settings().Retention, 0, false)
	if over == 0 {
		return r, nil
	}
	pin, stop, err := p.thinningEnd(log, end)
	if err != nil {
		return r, err
	}
	undecided, _ := p.tracker.Pin() // first, because the queues do not know those messages yet
	kept, few, err := p.unsettledBefore(log, stop)
	if err == nil && few { // second, so that a job which ends meanwhile is in one of the two lists
		kept, few, err = p.withRecentEnds(ctx, log, stop, kept)
	}
	all := keptFlows{jobs: kept, most: mostKept(log, stop)}
	if err == nil && few {
		few, err = all.add(ctx, p, log, storage.End{Offset: stop, Index: pin - 1})
	}
	if err != nil || !few {
		return r, err
	}
	spent, err := p.spent(log)
	if err == nil { // what has ended the other messages must be committed before they are removed
		err = p.served.Flush(ctx)
	}
	if err != nil {
		return r, err
	}
	return log.Compact(ctx, storage.CompactOptions{
		Pin:    min(pin, undecided, p.checkpoints.RecoveryPin(), min(p.served.Replication().Replicated(), math.MaxUint64-1)+1), // a follower that lags would need a snapshot
		Needed: all.jobs.overlaps,
		Spent:  func(f protocol.Frame) bool { return spent.Record(f) && !all.hasHistoryIn(f) },
		Rate:   max(0, p.rt.CompactRate()), Wait: sleep.For})
}

// thinningEnd returns the index and the offset at which thinning stops: after the overdue segments, or where a group has
// not read yet. It would take a gap for compaction, and never learn that it has missed messages.
func (p *Partition) thinningEnd(log *storage.Log, overdue storage.End) (index, stop uint64, err error) {
	stop = overdue.Offset
	for _, e := range p.groups.Entries() {
		if committed := e.State().Committed; committed != offset.None {
			stop = min(stop, max(committed, log.Start()))
		}
	}
	st := p.lockState()
	defer p.unlockState()
	for _, q := range st.queues { // a callback will read its parts
		stop = min(stop, max(q.flows.Batches.Oldest(), log.Start()))
	}
	if stop == overdue.Offset {
		return overdue.Index + 1, stop, nil
	}
	index, _, err = p.placeOf(log, stop)
	return max(index, 1), stop, err
}

// keptOffsets is the messages that a thinning keeps, in ascending order.
type keptOffsets []uint64

// overlaps reports whether one of them is in [base, end).
func (k keptOffsets) overlaps(base, end uint64) bool {
	i, _ := slices.BinarySearch(k, base)
	return i < len(k) && k[i] < end
}

// hasHistoryIn reports whether f is a record about one of them, which its trace and its status read.
func (k keptOffsets) hasHistoryIn(f protocol.Frame) bool {
	switch f.Opcode() {
	case protocol.ControlLease:
		var r protocol.LeaseRecord
		return r.Decode(f.Body()) == nil && slices.ContainsFunc(r.Grants, func(g protocol.Grant) bool { return k.overlaps(g.Base, g.End()) })
	case protocol.ControlSettle, protocol.ControlTxn:
		var r protocol.SettleRecord
		return logread.Settlement(f, &r) && slices.ContainsFunc(r.Items, func(it protocol.Settled) bool { return k.overlaps(it.Base, it.End()) })
	case protocol.ControlResult:
		offset, _ := flow.ResultIn(f)
		return k.overlaps(offset, offset+1)
	case protocol.ControlBatchCancel:
		var c flow.Cancellation
		return c.Decode(f.Body()) == nil && k.overlaps(c.Layout.Parent, c.Layout.Parent+1)
	case protocol.ControlTxnRelay: // it leads to a successor among the next messages
		return k.overlaps(f.Header().Offset(), f.Header().Offset()+1)
	case protocol.ControlNone: // the mark of a step
		prelude := f.Prelude()
		_, addressed := prelude.RedrivenTo()
		return addressed && k.overlaps(f.Span())
	}
	return false
}

// mostKept returns how many of the messages before stop a thinning may keep.
func mostKept(log *storage.Log, stop uint64) uint64 {
	return min((stop-min(stop, log.Start()))/thinShare, maxThinKept)
}

// unsettledBefore lists the messages before an offset that any queue has not settled, if they are few. It holds state.mu
// for one page at a time.
func (p *Partition) unsettledBefore(log *storage.Log, stop uint64) (kept keptOffsets, few bool, err error) {
	const pageSize = 4096
	most := mostKept(log, stop)
	var page []protocol.PeekItem
	for _, q := range p.state.list() {
		for from := uint64(0); from < stop; {
			if _, err := p.openState(log); err != nil {
				return nil, false, err
			}
			q.extend(log.Visible().Offset)
			known := q.backfill == nil
			page, from = q.machine.Peek(protocol.StateAny, from, pageSize, page[:0])
			p.unlockState()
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
