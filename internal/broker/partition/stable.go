package partition

import (
	"errors"
	"fmt"
	"math"
	"sort"
	"time"

	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// This file hides open and aborted transactions from readers. A partition without them pays one atomic load.

// ErrAborted is returned by NextCommitted after it has moved the cursor past aborted messages.
var ErrAborted = errors.New("the messages were aborted")

// followerQuiet is how long after a marker the leader serves all subscriptions itself. Each transaction would end those
// of followers.
const followerQuiet = time.Minute

// noRange lies after all offsets.
var noRange = txn.Range{Base: math.MaxUint64, End: math.MaxUint64}

// Stable is Visible for readers of committed messages. Its offset is that of the first message of the oldest open
// transaction, which lies before Start if a trim has passed it.
func (p *Partition) Stable() storage.End {
	end := p.Visible()
	end.Offset = p.producers.tracker.stable(end)
	return end
}

// stable returns the stable offset for a visible end that was read before the call.
func (tr *txnTracker) stable(visible storage.End) uint64 {
	if !tr.inUse.Load() {
		return visible.Offset
	}
	tr.mu.Lock()
	defer tr.mu.Unlock()
	return tr.state.Stable(visible.Offset, visible.Index)
}

// nextAborted returns the first aborted range that ends after an offset, or noRange.
func (tr *txnTracker) nextAborted(offset uint64) txn.Range {
	if !tr.inUse.Load() {
		return noRange
	}
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if list := tr.state.Aborted(offset); len(list) > 0 {
		return list[0]
	}
	return noRange
}

// previousAborted returns the last aborted range that begins before an offset, or the zero range.
func (tr *txnTracker) previousAborted(offset uint64) txn.Range {
	if !tr.inUse.Load() {
		return txn.Range{}
	}
	tr.mu.Lock()
	defer tr.mu.Unlock()
	list := tr.state.Aborted(0)
	if n := sort.Search(len(list), func(i int) bool { return list[i].Base >= offset }); n > 0 {
		return list[n-1]
	}
	return txn.Range{}
}

// skipAborted returns the first offset from the given one on that is not aborted.
func (p *Partition) skipAborted(offset uint64) uint64 {
	if r := p.producers.tracker.nextAborted(offset); r.Base <= offset {
		return r.End
	}
	return offset
}

// aborted reports whether the message at an offset is aborted.
func (p *Partition) aborted(offset uint64) bool { return p.skipAborted(offset) != offset }

// NextCommitted is Partition.Next that stops at the stable offset and at aborted messages.
//
// Errors: ErrAborted; those of checkSearched and Next.
func (s Stretch) NextCommitted(c *storage.Cursor, stop uint64, size int64) (storage.Section, error) {
	p, inUse := s.p, &s.p.producers.tracker.inUse
	if s.history {
		if err := p.checkSearched(c.Offset); err != nil {
			return storage.Section{}, err
		}
	}
	if !inUse.Load() { // a stop at the visible end would make the log search for it
		before := *c
		section, err := p.Next(c, stop, size)
		if !inUse.Load() {
			return section, err
		}
		section.Release() // a transaction has begun meanwhile
		*c = before
	}
	if err := p.Unavailable(); err != nil { // the caller could not wait at the stable offset, and would ask again at once
		return storage.Section{}, err
	}
	stable := p.Stable().Offset // first, because an abort adds its ranges before it raises this
	aborted := p.producers.tracker.nextAborted(c.Offset)
	if c.Offset >= min(stable, stop) {
		return storage.Section{}, nil
	}
	if aborted.Base <= c.Offset {
		return storage.Section{}, s.skip(c, min(aborted.End, stable))
	}
	limit := min(stop, stable, aborted.Base)
	section, err := s.nextChecked(c, limit, size)
	if gone, ok := errors.AsType[*storage.RangeError](err); ok && gone.Start == c.Offset {
		// It waited at the stable offset, ahead of control records that were removed since.
		if again, failed := s.Seek(c.Offset); failed == nil {
			*c = again
			section, err = s.nextChecked(c, limit, size)
		}
	}
	if err == nil && section.Size == 0 && c.Offset >= aborted.Base { // it has moved over a gap
		return s.NextCommitted(c, stop, size)
	}
	return section, err
}

// skip moves c over aborted messages to an offset, and returns ErrAborted.
func (s Stretch) skip(c *storage.Cursor, to uint64) error {
	if c.Offset < s.Start() { // the ranges before the start are joined, so it may have missed committed messages
		to = c.Offset
	}
	next, err := s.Seek(to)
	if err != nil {
		return err
	}
	*c = next
	return ErrAborted
}

// cover gives the queue the messages before the stable offset of an end of the log, without the aborted ones. It is the
// only caller of Extend, because a queue cannot give messages back. state.mu is held.
func (q *queueState) cover(end storage.End) {
	tr := &q.part.producers.tracker
	if tr.inUse.Load() {
		tr.mu.Lock()
		end.Offset = tr.state.Stable(end.Offset, end.Index)
		for _, r := range tr.state.Aborted(q.machine.End()) {
			if r.Base >= end.Offset {
				break
			}
			q.machine.Skip(r.Base, min(r.End, end.Offset))
		}
		tr.mu.Unlock()
	}
	q.machine.Extend(end.Offset)
}

// checkNotHeld refuses an action on jobs that wait behind an open transaction. No queue has them yet, so it would have no
// effect, and they would run later.
func (p *Partition) checkNotHeld(offsets []uint64) error {
	visible := p.Visible()
	stable := p.producers.tracker.stable(visible)
	for _, offset := range offsets {
		if offset >= stable && offset < visible.Offset {
			return p.served.At(&protocol.Error{Code: protocol.Throttled, Hint: "try again when that transaction has ended",
				Detail: fmt.Sprintf("the job at offset %d %s", offset, activity.HeldBack(stable))})
		}
	}
	return nil
}

// FollowerMayServe reports whether a replica, which knows nothing of transactions, may serve a subscription from an
// offset on. It may then continue until its log has a TXN_BEGIN record after index.
func FollowerMayServe(p *Partition, from uint64) (index uint64, ok bool) {
	tr := &p.producers.tracker
	p.lockState() // so that the tracker has every marker up to index
	defer p.unlockState()
	_, open := p.oldestTransaction()
	return p.log.Written().Index, !open && !RecentlyTransactional(p) && tr.nextAborted(from) == noRange
}

// RecentlyTransactional reports whether a transaction has begun or ended in the partition within followerQuiet.
func RecentlyTransactional(p *Partition) bool {
	last := p.producers.tracker.lastMarker.Load()
	return last != 0 && time.Duration(p.rt.Clock.Steady()-last) < followerQuiet
}
