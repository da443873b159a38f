package partition

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/internal/base/sleep"
	"github.com/millrace-mq/millrace/internal/broker/budget"
	"github.com/millrace-mq/millrace/internal/broker/txnstate"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// This file is what retention and compaction do about producers' transactions. They stop at the oldest open one. The
// tracker keeps an aborted range for as long as the leader's log or archive has the frames. See archived_outcomes.go for
// copies that appear later.

// keptAborted is the number of aborted ranges beyond which the log is rewritten without their frames.
const keptAborted = 1 << 16

// purgePause separates two such rewrites. Each seals a segment and reads the log, even if it can remove nothing.
const purgePause = 10 * time.Minute

// oldestTransaction returns the oldest transaction that has not visibly ended.
func (p *Partition) oldestTransaction() (oldest txnstate.Open, found bool) {
	tr := &p.producers.tracker
	if !tr.inUse.Load() {
		return oldest, false
	}
	visible := p.log.Visible().Index
	tr.mu.Lock()
	defer tr.mu.Unlock()
	return tr.state.Oldest(visible)
}

// transactionPin is the first index that retention and compaction must leave alone, because the outcome of the messages
// after it is not known yet. hold is nil if there is no such transaction.
func (p *Partition) transactionPin() (pin uint64, hold *protocol.PartitionHold) {
	pin = p.log.Written().Index + 1 // first, so that a transaction which begins meanwhile is behind it
	t, found := p.oldestTransaction()
	if !found {
		return pin, nil
	}
	return min(pin, t.Index), &protocol.PartitionHold{By: protocol.HeldByTransaction, Subscription: t.Owner, Offset: p.Stable().Offset, Since: uint64(t.Began)}
}

// abortedRanges returns a copy of the aborted ranges.
func (p *Partition) abortedRanges() []txn.Range {
	tr := &p.producers.tracker
	tr.mu.Lock()
	defer tr.mu.Unlock()
	return slices.Clone(tr.state.Aborted(0))
}

// tooManyAborted reports whether the aborted ranges exceed their limit or the memory budget.
func (p *Partition) tooManyAborted() bool {
	tr := &p.producers.tracker
	if !tr.inUse.Load() {
		return false
	}
	tr.mu.Lock()
	n := uint64(len(tr.state.Aborted(0)))
	tr.mu.Unlock()
	return n > p.rt.ScaledCount(keptAborted) || n > 1 && p.memory.Overdrawn(budget.OpenTransactions)
}

// archives reports whether removed frames may be in an archive.
func archives(log *storage.Log, s *catalog.Settings) bool {
	_, segments := log.Archived()
	return s.Archive || segments > 0
}

// purgeDue reports whether the log should be rewritten without aborted frames. That would not help with an archive, which
// keeps the original.
func (p *Partition) purgeDue(log *storage.Log, s *catalog.Settings) bool {
	if !p.tooManyAborted() || archives(log, s) {
		return false
	}
	return p.producers.tracker.nextAborted(log.Start()).End <= p.Stable().Offset
}

// requestPurge queues a rewrite without aborted frames if one is due. In a compacted topic, that is a compaction.
func (p *Partition) requestPurge(log *storage.Log, s *catalog.Settings) {
	lastPurge, now := &p.producers.tracker.lastPurge, p.rt.Clock.Steady()
	last := lastPurge.Load()
	if !p.purgeDue(log, s) || last != 0 && time.Duration(now-last) < purgePause {
		return
	}
	lastPurge.Store(max(now, 1))
	p.sealWanted.Store(p.served.Compacts())
	p.rt.compactor.want(p, false)
}

// trimTracker drops what the tracker no longer needs.
func (p *Partition) trimTracker(log *storage.Log, s *catalog.Settings) {
	d := &p.producers
	if !d.tracker.inUse.Load() {
		return
	}
	// Another replica's archive can reach further back, and a joined range would hide its committed messages.
	joins := !p.Replicated() || !archives(log, s) || p.tooManyAborted()
	d.mu.Lock()
	defer d.mu.Unlock()
	tr := d.tracker.lock()
	defer d.tracker.unlock()
	tr.Seen(log.Visible().Index)
	if joins {
		tr.Removed(log.History().Start())
	}
}

// purgeAborted rewrites the segments that have aborted frames without them, in a topic that is not compacted by key.
func (p *Partition) purgeAborted(ctx context.Context) (r storage.CompactReport, err error) {
	log, err := p.served.Ready()
	if err != nil {
		return r, err
	}
	pin, _ := p.transactionPin()
	if err := p.served.Seal(); err != nil {
		return r, err
	}
	if err := p.advanceBoth(log, true, 0); err != nil { // recovery rebuilds the producers' sequences from aborted frames too
		return r, err
	}
	if err := p.served.Flush(ctx); err != nil {
		return r, err
	}
	if p.Replicated() {
		if err := p.served.AwaitFollowers(ctx); err != nil {
			return r, err
		}
	}
	return log.Compact(ctx, storage.CompactOptions{
		Pin:    min(pin, p.savedPin(log), min(p.served.Replication().Replicated(), math.MaxUint64-1)+1),
		Needed: func(base, _ uint64) bool { return !p.aborted(base) },
		Spent:  func(protocol.Frame) bool { return false },
		Rate:   max(0, p.rt.CompactRate()), Wait: sleep.For})
}

// forgetRemoved drops the oldest aborted ranges, as far as the log no longer has their messages.
func (p *Partition) forgetRemoved() {
	d := &p.producers
	if !d.tracker.inUse.Load() || archives(p.log, p.topic.Settings()) {
		return
	}
	frames := p.log.FrameReader()
	defer frames.Close()
	var before uint64
	for _, r := range p.abortedRanges() {
		if r.End > p.log.Gaps() || !removed(frames, max(r.Base, p.log.Start()), r.End) {
			break
		}
		before = r.End
	}
	if before == 0 {
		return
	}
	st, err := p.openServed()
	if err != nil {
		return // the next compaction tries again
	}
	defer p.unlockStateAll()
	for _, q := range st.queues { // or they would count the gaps as lost messages
		q.extend(p.Visible().Offset)
	}
	st.saved.dirty = true
	d.mu.Lock()
	defer d.mu.Unlock()
	d.tracker.lock().Forget(before)
	d.tracker.unlock()
}

// removed reports whether the log is known to have no message in [offset, end).
func removed(frames *storage.FrameReader, offset, end uint64) bool {
	for offset < end {
		f, err := frames.Offset(offset)
		if gap, ok := errors.AsType[*storage.GapError](err); ok {
			offset = gap.Next
			continue
		}
		if err != nil || f.Live() > 0 {
			return false
		}
		_, offset = f.Span()
	}
	return true
}

// recallAborted reads the forgotten ranges from the log if it still has their frames. That happens on a new leader that had
// copied a checkpoint but not yet the rewritten segments. It copies those oldest first, so the last forgotten message tells.
// producers.mu is held.
func (p *Partition) recallAborted(log *storage.Log) error {
	tr := &p.producers.tracker
	end := tr.state.Forgotten()
	if end <= log.Start() {
		return nil
	}
	frames := log.FrameReader()
	gone := removed(frames, end-1, end)
	frames.Close()
	if gone {
		return nil
	}
	return log.Replay(0, tr.recall)
}

// recall adds the aborted ranges of a frame that is a TXN_END record. producers.mu is held.
func (tr *txnTracker) recall(f protocol.Frame) error {
	if f.Opcode() != protocol.ControlTxnEnd {
		return nil
	}
	var r txn.End
	if err := r.Decode(f.Body()); err != nil {
		return err
	}
	tr.lock().Abort(r.Aborted)
	tr.unlock()
	return nil
}
