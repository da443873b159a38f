package storage

import (
	"sync/atomic"
	"time"
)

const (
	// slowFlush is the average flush time from which FlushAs does not block. On a disk that slow, a caller that blocked
	// could wait for two flushes.
	slowFlush = 2500 * time.Microsecond
	// contendedFlushes is the number of flushes during which FlushAs does not block, after two callers have competed for
	// one.
	contendedFlushes = 16
)

// FlushCaller identifies a regular caller of FlushAs within a store. It must not be 0.
type FlushCaller int32

// flushHistory is what FlushAs knows of a store's recent flushes. Concurrent updates may be lost, which is harmless.
type flushHistory struct {
	average        atomic.Int64  // moving average of their duration, ns
	count          atomic.Uint64 // completed flushes
	contendedUntil atomic.Uint64 // a value of count
	requester      atomic.Int32  // the FlushCaller of the latest request; 0 = any other source
}

// completed records a flush. The duration is capped, so that one hung flush does not make the disk count as slow.
func (h *flushHistory) completed(took time.Duration) {
	average := h.average.Load()
	sample := int64(min(max(took, 0), 4*slowFlush))
	h.average.Store(average + (sample-average)/8)
	h.count.Add(1)
}

// requested records who has asked for a flush, with 0 for any source other than FlushAs. It reports whether the
// previous request came from someone else, from which FlushAs concludes that callers compete for the disk.
func (h *flushHistory) requested(by FlushCaller) (changed bool) {
	if changed = FlushCaller(h.requester.Load()) != by; changed {
		h.requester.Store(int32(by))
	}
	return changed
}

// FlushAs is like FlushNow, for a caller that cannot append its further input while it blocks. It blocks only if the
// disk is fast and nobody competes for its flushes. Otherwise it requests the flush and returns. If it blocked then,
// the next flush would start before the caller had appended that input, which would have to wait for a third.
func FlushAs(caller FlushCaller, logs []*Log) {
	if len(logs) == 0 {
		return
	}
	s := logs[0].store
	h := &s.sync.history
	if h.requested(caller) && (s.journal.group.active() || s.sync.active(logs[0])) {
		h.contendedUntil.Store(h.count.Load() + contendedFlushes)
	}
	block := h.count.Load() >= h.contendedUntil.Load() && time.Duration(h.average.Load()) < slowFlush
	flushLogs(logs, block)
}

// flushLogs requests a flush of each log that has unflushed frames. Logs whose frames are all in the journal share one
// flush of the journal. With block, the caller's goroutine does that shared flush, or the flush of a single log.
// Everything else runs in the background.
func flushLogs(logs []*Log, block bool) {
	var group *groupFlusher
	for _, l := range logs {
		l.endMu.Lock()
		shared, due := l.journalSuffices(), l.synced.Index < l.written.Index
		l.endMu.Unlock()
		switch {
		case shared:
			group = l.store.journal.group
			group.want(l, false)
		case due && block && len(logs) == 1:
			l.store.sync.flushNow(l)
		case due:
			l.store.sync.want(l, true)
		}
	}
	switch {
	// No log uses the shared flush.
	case group == nil:
	case !block:
		group.flushWaiting()
	case group.takeNextTurn():
		group.runTurn()
	}
}
