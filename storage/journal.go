package storage

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/storage/redo"
)

const (
	// smallAppend is the largest append that goes into the journal or a write buffer, in bytes.
	smallAppend = 32 << 10

	// The journal comes into use after small appends have switched from one log to another journalAfter times. It stays in
	// use until one log gets soloAfter small appends in a row.
	journalAfter = 64
	soloAfter    = 256

	// checkpointAfter is how long records stay in the journal while it does not fill.
	checkpointAfter = 30 * time.Second
)

// sharedJournal decides when the store uses its journal, and checkpoints the journal to keep it small.
//
// A record is added after its append has succeeded, so the journal never holds a refused frame. A record is released
// only after its segment was flushed, and a log leaves the journal before its files are truncated or closed.
type sharedJournal struct {
	store *Store
	group *groupFlusher
	open  atomic.Pointer[redo.Journal] // nil until it is first needed

	// the recent pattern of small appends
	last     atomic.Pointer[Log]
	switches atomic.Int32 // changes from one log to another; stops counting at after
	streak   atomic.Int32 // consecutive appends to last; stops counting at soloAfter
	after    int32        // the constant journalAfter, except in tests

	createMu     sync.Mutex
	onDisk       bool        // guarded by createMu: journal files may exist, and NODE may record that
	createFailed atomic.Bool // create is not retried before the next checkpointAfter interval

	due    chan struct{} // requests an immediate checkpoint
	wanted chan struct{} // requests a call of create

	mu     sync.Mutex
	closed map[string]redo.Generation // directories of logs that were closed without leaving the journal

	replayed              int64 // bytes that OpenStore replayed
	checkpoints, overflow atomic.Uint64
}

// replayJournal writes the appends that the journal holds into their segments, and then clears the journal. After a
// crash they may be durable only there, so it runs before any log is opened. A damaged journal fails the start, because
// acknowledged messages may be lost with it.
func (s *Store) replayJournal() error {
	c, err := redo.Read(s.fs)
	if err != nil {
		return err
	}
	if len(c.Damage) > 0 {
		return fmt.Errorf("storage: the journal is damaged, and acknowledged messages may be lost with it: %w; restore a backup, or accept the loss with millrace repair", &c.Damage[0])
	}
	s.journal.replayed = c.Bytes()
	if err = c.Replay(s.fs); err == nil {
		err = c.Clear(s.fs)
	}
	if err != nil {
		return fmt.Errorf("storage: %w", err)
	}
	return nil
}

// shouldUse counts a small append to l, and reports whether to copy it into the journal. The journal lets many logs
// share one flush, so it is used once appends have alternated between logs often enough, and is created then if needed.
// A long streak on one log turns it off again, since a single log gains nothing and would write its bytes twice.
func (j *sharedJournal) shouldUse(l *Log) bool {
	if j.store.writesThrough() {
		return false
	}
	if j.last.Load() != l {
		j.last.Store(l)
		j.streak.Store(0)
		if j.switches.Load() < j.after {
			j.switches.Add(1)
		}
	} else if j.streak.Load() < soloAfter && j.streak.Add(1) == soloAfter {
		// The log is the same as last time. When this streak reaches soloAfter, the journal is turned off.
		j.switches.Store(0)
	}
	return j.switches.Load() >= j.after && (j.open.Load() != nil || j.createFor(l))
}

// createFor creates the journal for an append to l, and reports whether it is open. That takes seven flushes. If l has
// just waited for a slow preparation (it is in a burst; see Log.prepared), the append must not wait again, so createFor
// only asks maintain to create the journal in the background.
func (j *sharedJournal) createFor(l *Log) bool {
	if !l.inBurst() {
		return j.create()
	}
	concurrent.Wake(j.wanted)
	return false
}

// inUse reports whether small appends currently go into the journal.
func (j *sharedJournal) inUse() bool {
	return j.switches.Load() >= j.after && j.open.Load() != nil && !j.store.lowSpace.Load()
}

// create creates the journal files and then records them in NODE. It reports whether the journal is open. Concurrent
// appends do not wait for it.
func (j *sharedJournal) create() bool {
	if j.createFailed.Load() || !j.createMu.TryLock() {
		return false
	}
	defer j.createMu.Unlock()
	if j.open.Load() != nil || j.createFailed.Load() {
		return j.open.Load() != nil
	}
	s := j.store
	// Even a failed attempt may leave files.
	j.onDisk = true
	made, err := redo.Create(s.fs, s.opts.JournalBytes, s.ends)
	if err == nil {
		if err = s.writeNode(false, true); err != nil {
			err = errors.Join(err, made.Close())
		}
	}
	if err != nil {
		j.createFailed.Store(true)
		s.noteError(fmt.Errorf("storage: cannot create the journal, so each partition is flushed separately: %w", err))
		return false
	}
	j.open.Store(made)
	return true
}

// add copies an append, which went to position pos of the segment s, into the journal. It returns false if the journal
// is full or has failed; the segment must then be flushed itself. It also does what the journal asks for in return: it
// requests a checkpoint when a file is filling up, and writes out the records that have accumulated in memory.
func (j *sharedJournal) add(s *redo.Segment, pos int64, bufs [][]byte, size int) (redo.Receipt, bool) {
	r, ok := j.open.Load().Add(s, pos, bufs, size)
	if r.Rotate {
		j.wantCheckpoint()
	}
	if !ok {
		j.overflow.Add(1)
	}
	if r.Write {
		_ = j.write(r.Seq) // the next flush gets the same error
	}
	return r, ok
}

// write hands the records up to seq to the kernel.
func (j *sharedJournal) write(seq redo.Seq) error { return j.open.Load().Write(seq) }

// wantCheckpoint asks maintain to free the journal's older file now. It does not block.
func (j *sharedJournal) wantCheckpoint() {
	concurrent.Wake(j.due)
}

// failIfFatal handles the result of a journal flush that l waited for, and returns the error to pass on.
// redo.ErrStalled leaves the log usable, since it can still flush its own segment. Any other error stops the log,
// because it is then unknown what is on disk.
func (j *sharedJournal) failIfFatal(l *Log, err error) error {
	if err == nil || errors.Is(err, redo.ErrStalled) {
		return err
	}
	return l.fail(err)
}

// maintain is the journal's background loop. It creates the journal when asked to, and drains the write buffers about
// once a second. It runs a checkpoint when one is requested, after checkpointAfter, and while the journal is stalled.
// Each value on passed is the time elapsed since the previous one.
func (j *sharedJournal) maintain(passed <-chan time.Duration) {
	var age time.Duration
	for {
		select {
		case <-j.store.stop:
			return
		case <-j.wanted:
			j.create()
			continue
		case <-j.due:
		case d := <-passed:
			j.store.drainBuffers()
			if age += d; age < checkpointAfter && !j.stats().Stalled {
				continue
			}
			j.createFailed.Store(false) // a failed creation may now be tried again
		}
		age = 0
		j.store.noteError(j.checkpoint())
	}
}

// drainBuffers writes all write buffers, so that quiet logs return their pages to the pool.
func (s *Store) drainBuffers() {
	for _, l := range s.awakeLogs() {
		if f := l.buffer.Load(); f != nil {
			_ = f.drain() // the bytes stay, and the next append or flush reports it
		}
	}
}

// checkpoint frees the older of the journal's two files for reuse. It first flushes the segments that have records
// there, so that those records are no longer needed. After any log has failed nothing is freed, because the journal may
// have the only durable copy of its frames.
func (j *sharedJournal) checkpoint() error {
	open, s := j.open.Load(), j.store
	if open == nil || s.failed.Load() {
		return nil
	}
	g, ok := open.Rotate()
	if !ok {
		return nil
	}
	s.writeback.forget()
	if !s.inParallel(s.awakeLogs(), (*Log).flushJournaled) || s.failed.Load() {
		return nil
	}
	if err := open.Release(g); err != nil {
		return fmt.Errorf("storage: release the journal: %w", err)
	}
	j.checkpoints.Add(1)
	select {
	// Discard a request that was made while the released file was filling. An append makes another if the current file
	// fills.
	case <-j.due:
	default:
	}
	return nil
}

// inParallel calls f for each log, on half of ParallelSyncs goroutines. It returns false if the store closed first.
func (s *Store) inParallel(logs []*Log, f func(*Log)) bool {
	concurrent.Each(logs, (s.opts.ParallelSyncs+1)/2, func(l *Log) {
		if !s.stopped() {
			f(l)
		}
	})
	return !s.stopped()
}

func (s *Store) stopped() bool {
	select {
	case <-s.stop:
		return true
	default:
		return false
	}
}

// noteClosed remembers a log that is being closed while the journal may still hold records of it, which happens after a
// failure. checkReopen then refuses its directory, because a replay would write into the files again. The caller holds
// the log's mu.
func (j *sharedJournal) noteClosed(l *Log) {
	if open := j.open.Load(); open == nil || !open.Holds(l.generation) {
		return
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.closed[l.dir] = l.generation
}

// checkReopen returns an error if a replay could still change the files of the log in dir.
func (j *sharedJournal) checkReopen(dir string) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if g, ok := j.closed[dir]; ok && j.open.Load().Holds(g) {
		return fmt.Errorf("%w: %s was not closed cleanly, and the journal still has records of it", ErrFailed, dir)
	}
	delete(j.closed, dir)
	return nil
}

func (j *sharedJournal) stats() redo.Stats {
	if open := j.open.Load(); open != nil {
		return open.Stats()
	}
	return redo.Stats{}
}

// close closes the journal, and reports whether its files may exist. No journal is created afterwards.
func (j *sharedJournal) close() (onDisk bool, err error) {
	j.group.close()
	j.createMu.Lock()
	defer j.createMu.Unlock()
	j.createFailed.Store(true)
	if open := j.open.Load(); open != nil {
		err = open.Close()
	}
	return j.onDisk, err
}
