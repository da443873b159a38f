package storage

import "time"

// An append to an idle or new log, or one that starts a segment, first waits for two to five flushes of small files and
// directories. That wait is called a preparation. The partitions of a topic tend to need one at the same time, so
// callers run such appends concurrently.

const (
	// slowPreparation is the duration from which a preparation is followed by a burst; see Log.prepared.
	slowPreparation = time.Millisecond
	// burstFactor is the length of the burst, as a multiple of that duration. It covers the creation of the journal.
	burstFactor = 5
	// maxBurst keeps a hung flush or a step of the clock from lifting the limit of ParallelSyncs for long.
	maxBurst = 2 * time.Second
)

// Growth is the size of an intended append.
type Growth struct {
	Bytes   int64
	Records uint64
}

// NeedsPreparation reports whether an append would first wait for flushes. now is ns since 1970. The result is a hint:
// the call never waits, and returns false while another goroutine is changing the log.
func (l *Log) NeedsPreparation(g Growth, now int64) bool {
	if !l.mu.TryLock() {
		return false
	}
	defer l.mu.Unlock()
	end := &l.written // it changes only under mu
	return l.active == nil || end.Offset+g.Records > l.ceiling || end.pos > 0 && l.rollDue(end.pos+g.Bytes, uint64(max(0, now)))
}

// Prepare opens the log or starts a segment, as an append of that size would, but appends nothing.
//
// Errors: those of Append.
func (l *Log) Prepare(g Growth) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.store.Full() {
		return l.noSpace()
	}
	if _, err := l.prepareTail(g.Bytes, int64(g.Records), uint64(max(0, l.store.opts.Now()))); err != nil {
		return err
	}
	return l.refused(l.makeHeadroom(g.Records))
}

// NeedsPreparation reports whether Append of these frames would first wait for flushes; see Log.NeedsPreparation.
func (r *Replica) NeedsPreparation(frames []byte) bool {
	var g Growth
	for len(frames) > 0 {
		f := frameAt(frames)
		if startsSegment(f) {
			return true
		}
		g.Records += uint64(f.Header().RecordCount())
		frames = frames[len(f):]
	}
	return r.log.NeedsPreparation(g, 0)
}

// prepared is called at the end of a preparation that started at the time began. If it was slow, the log is in a burst
// for a while: many other logs probably need a flush now too, and the journal may not be in use yet. During the burst,
// the log waits neither for one of the syncer's workers nor for the creation of the journal.
func (l *Log) prepared(began int64) {
	now := l.store.opts.Now()
	if took := now - began; took >= int64(slowPreparation) && l.store.opts.ParallelSyncs > 0 {
		l.sync.burstUntil.Store(now + burstFactor*min(took, int64(maxBurst)/burstFactor))
	}
}

// inBurst reports whether the log has just had a slow preparation, such as opening a segment; see prepared. Its flushes
// then get a goroutine of their own instead of waiting for a worker. A burst that seems to last longer than maxBurst is
// ended, because the clock must have been set back.
func (l *Log) inBurst() bool {
	until := l.sync.burstUntil.Load()
	if until == 0 {
		return false
	}
	left := time.Duration(until - l.store.opts.Now())
	if left > 0 && left <= maxBurst {
		return true
	}
	l.sync.burstUntil.CompareAndSwap(until, 0)
	return false
}
