package storage

import (
	"errors"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/storage/redo"
)

// groupFlusher makes a group of logs durable with one flush of the journal. Two workers take turns: while one runs the
// callbacks of a group, the other flushes the next. A caller of FlushNow takes a turn like a worker.
type groupFlusher struct {
	store    *Store
	flushing atomic.Int64 // start time of the running flush, ns; 0 = none
	stalled  bool         // owned by the turn: a failed journal write has been reported

	mu              sync.Mutex // guards the fields below and Log.grouped
	work            *sync.Cond
	ended           *sync.Cond // broadcast at the end of each turn
	waiting         []*Log
	spare           [][]flushTarget // one for each turn that has run at the same time as others
	begun, finished uint64          // turns that have taken the waiting logs; those of them that have ended
	now             bool            // a flush is requested
	busy            bool            // a goroutine has the turn
	closed          bool

	workers sync.WaitGroup
}

// flushTarget is one log of a group flush, and the end that the flush makes durable.
type flushTarget struct {
	log        *Log
	end        mark
	generation uint64 // of end
}

func newGroupFlusher(s *Store) *groupFlusher {
	g := &groupFlusher{store: s}
	g.work, g.ended = sync.NewCond(&g.mu), sync.NewCond(&g.mu)
	for range 2 {
		g.workers.Go(g.run)
	}
	return g
}

// want adds l to the logs that the next flush of the journal makes durable. With now that flush starts at once, and
// otherwise at the end of the write-behind interval.
func (g *groupFlusher) want(l *Log, now bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !l.grouped {
		l.grouped = true
		g.waiting = append(g.waiting, l)
	}
	if now {
		g.start()
	}
}

// flushWaiting requests a flush of the logs that are waiting.
func (g *groupFlusher) flushWaiting() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.start()
}

// start requests a flush if logs are waiting, and wakes a worker unless one is flushing; mu is held.
func (g *groupFlusher) start() {
	if !g.now && len(g.waiting) > 0 {
		g.now = true
		if !g.busy {
			g.work.Signal()
		}
	}
}

// run is the loop of one worker. It flushes the journal whenever that is requested, until the store closes.
func (g *groupFlusher) run() {
	for g.takeTurn() {
		runtime.Gosched() // appends that are ready to run join this group
		g.runTurn()
	}
}

// runTurn is called by the goroutine that has the turn, which is the right to flush the journal. It takes all waiting
// logs and makes them durable with one flush. It gives up the turn before it runs their callbacks, so that the next
// flush can overlap with those.
func (g *groupFlusher) runTurn() {
	var group []flushTarget
	g.mu.Lock()
	if last := len(g.spare) - 1; last >= 0 {
		group, g.spare = g.spare[last], g.spare[:last]
	}
	for _, l := range g.waiting {
		l.grouped = false
		group = append(group, flushTarget{log: l})
	}
	clear(g.waiting)
	g.waiting, g.now = g.waiting[:0], false
	g.begun++
	g.mu.Unlock()
	done := g.flush(group)
	g.endTurn()
	for _, m := range done {
		m.log.reportDurable()
	}
	clear(group)
	g.mu.Lock()
	g.spare = append(g.spare, group[:0])
	g.mu.Unlock()
}

// active reports whether a flush is running or requested.
func (g *groupFlusher) active() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.busy || g.now
}

// takeNextTurn lets a caller of FlushNow flush the journal on its own goroutine. It waits for the running flush, which
// may have missed the caller's appends, and then takes the turn; the caller must call runTurn. It returns false if
// another goroutine has meanwhile flushed the logs that were waiting, or the store closes.
func (g *groupFlusher) takeNextTurn() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	next := g.begun + 1
	for g.busy && g.finished < next {
		g.ended.Wait()
	}
	if g.finished >= next || g.closed {
		return false
	}
	g.busy = true
	return true
}

// takeTurn waits until a flush is requested and none is running. It returns false when the store closes.
func (g *groupFlusher) takeTurn() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for (!g.now || g.busy) && !g.closed {
		g.work.Wait()
	}
	if g.closed {
		return false
	}
	g.busy = true
	return true
}

// endTurn gives up the right to flush the journal. It wakes the callers that wait for a turn, and a worker if another
// flush was requested meanwhile.
func (g *groupFlusher) endTurn() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.busy = false
	g.finished++
	g.ended.Broadcast()
	if g.now {
		g.work.Signal()
	}
}

// flush flushes the journal once for a group of logs, and advances their durable ends. It returns the logs for which
// the caller must call reportDurable. If the flush fails, each log is scheduled for a flush of its own segment instead,
// and stops unless the journal has merely stalled. Only the first stall in a row is reported.
func (g *groupFlusher) flush(all []flushTarget) []flushTarget {
	s, group := g.store, all[:0]
	for _, m := range all {
		if target, ok := m.log.beginSharedFlush(); ok {
			group = append(group, target)
		}
	}
	if len(group) == 0 {
		return nil
	}
	start := s.opts.Now()
	// The start time shows in the statistics. 0 means that no flush runs.
	g.flushing.Store(max(1, start))
	err := s.journal.open.Load().Flush()
	g.flushing.Store(0)
	stalled := errors.Is(err, redo.ErrStalled)
	if stalled && !g.stalled {
		s.noteError(fmt.Errorf("storage: each partition is flushed separately for now: %w", err))
	}
	g.stalled = stalled
	if err != nil {
		for _, m := range group {
			_ = s.journal.failIfFatal(m.log, err) // a log that stops reports it
			s.sync.want(m.log, true)
		}
		return nil
	}
	var frames uint64
	for _, m := range group {
		frames += m.advanceDurable()
	}
	s.flushedFrames(frames, s.opts.Now()-start)
	return group
}

// beginSharedFlush returns the end that a flush of the journal will make durable. If frames bypassed the journal, it
// schedules a flush of the segment instead.
func (l *Log) beginSharedFlush() (target flushTarget, ok bool) {
	l.endMu.Lock()
	target, ok = flushTarget{l, l.written, l.files.Load().generation}, l.journalSuffices()
	own := l.bypassed > l.synced.Index
	if ok {
		l.unsynced = 0
	}
	l.endMu.Unlock()
	if own {
		l.store.sync.want(l, true)
	}
	return target, ok
}

// advanceDurable makes the target its log's durable end after the journal was flushed, and returns how many frames that
// adds. It does nothing if the log has meanwhile failed, been truncated, or been flushed further.
func (t flushTarget) advanceDurable() (frames uint64) {
	l := t.log
	l.endMu.Lock()
	defer l.endMu.Unlock()
	if l.failed == nil && t.generation == l.files.Load().generation && t.end.Index > l.synced.Index {
		frames, l.synced = t.end.Index-l.synced.Index, t.end
	}
	return frames
}

// close ends all flushes. Logs that are still waiting were not closed, and their appends are not acknowledged.
func (g *groupFlusher) close() {
	g.mu.Lock()
	g.closed = true
	g.work.Broadcast()
	for g.busy {
		g.ended.Wait()
	}
	g.mu.Unlock()
	g.workers.Wait()
}
