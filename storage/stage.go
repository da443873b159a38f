package storage

import (
	"fmt"

	"github.com/millrace-mq/millrace/internal/format/redo"
)

// Stage is Append for a caller that appends to many logs, or beside many other callers, before it acknowledges
// anything. A small append makes no system call; WriteStaged then writes those of all logs at once.
//
// Durability: the append is lost with the process until WriteStaged has returned nil or Durable has passed it.
// Ownership, Errors: those of Append.
func (l *Log) Stage(entries []Entry, sync bool) (End, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	admitted, err := l.admit(entries)
	if err != nil {
		return End{}, err
	}
	defer l.store.memory.release(admitted)
	l.staging = true
	end, err := l.append(entries, sync, false)
	l.staging = false
	return end, err
}

// WriteStaged returns nil when the kernel has everything that was appended to the log before the call.
//
// Errors: ErrFailed. A staged append cannot be taken back, so a failed write stops the log.
func (l *Log) WriteStaged() error {
	f := l.buffer.Load()
	if f == nil {
		return nil
	}
	if from := f.from.Load(); from != emptyBuffer {
		seq := redo.Seq(f.record.Load()) // 0 also while an append is between hold and record
		if seq != 0 && from >= f.unjournaled.Load() && l.store.journal.write(seq) == nil {
			return nil
		}
		if err := f.drain(); err != nil {
			return l.fail(fmt.Errorf("write: %w", err))
		}
	}
	if f.lost.Load() {
		_, err := l.State()
		return err
	}
	return nil
}

// bufferAppend keeps the size bytes of the append under way in the buffer of the active segment, and tells whether it did.
// It does so only in prepared space, where their write does not meet a full disk. Every append to a Replica may be held,
// because nothing of it is acknowledged before a flush. mu is held.
func (l *Log) bufferAppend(pos, size int64) bool {
	s := l.active
	if !l.staging && l.replica == nil || size > smallAppend || l.store.writesThrough() || !s.space.Covers(pos+size) {
		return false
	}
	f := s.file.(*bufferedFile)
	if !f.add(l.bufs, pos, int(size)) && (f.drain() != nil || !f.add(l.bufs, pos, int(size))) {
		return false
	}
	l.buffer.Store(f)
	return true
}

// writesThrough tells that neither write buffers nor the journal are used.
func (s *Store) writesThrough() bool { return s.opts.JournalBytes < 0 || s.lowSpace.Load() }

// journalAppend copies the append under way, which has succeeded, into the journal if that is worth it. mu is held.
func (l *Log) journalAppend(pos, size int64, held bool) {
	s, j := l.active, &l.store.journal
	var r redo.Receipt
	if l.inJournal = size <= smallAppend && j.shouldUse(l); l.inJournal {
		if s.journaled.Path == "" {
			s.journaled.Path = s.path()
		}
		r, l.inJournal = j.add(&s.journaled, pos, l.bufs, int(size))
	}
	l.generation = max(l.generation, r.Generation)
	if f := s.file.(*bufferedFile); held && l.inJournal {
		f.record.Store(uint64(r.Seq))
	} else if held {
		f.unjournaled.Store(pos + size)
	}
}

// wantFlush asks for what was appended to become durable, now or within the write-behind interval: by the
// journal where that holds all of it, else by a flush of the segment.
func (l *Log) wantFlush(now bool) {
	l.endMu.Lock()
	shared := l.journalSuffices()
	l.endMu.Unlock()
	if shared {
		l.store.journal.group.want(l, now)
	} else {
		l.store.sync.want(l, now)
	}
}

// journalSuffices tells that there are frames which are not durable and that all of them went into the journal;
// endMu is held.
func (l *Log) journalSuffices() bool {
	return l.bypassed <= l.synced.Index && l.synced.Index < l.written.Index
}

// leaveJournal makes the log independent of the journal, so that its files may be cut or replaced without a
// replay undoing that. mu is held and flushMu is not.
//
// Errors: ErrRefused, ErrNoSpace, ErrFailed; records of the log may still be replayed then.
func (l *Log) leaveJournal() error {
	j := l.store.journal.open.Load()
	if j == nil || !j.Holds(l.generation) {
		return nil
	}
	if err := l.syncLocked(); err != nil {
		return err
	}
	if err := l.store.journal.failIfFatal(l, j.Forget(l.dir)); err != nil {
		return l.refused(err)
	}
	l.generation = 0
	return nil
}

// flushJournaled flushes the segment if it has frames that are durable only in the journal.
func (l *Log) flushJournaled() {
	l.mu.Lock() // an append that has added its record has published its end
	l.endMu.Lock()
	needed, before := l.journaled > l.stored, l.synced.End
	l.endMu.Unlock()
	l.mu.Unlock()
	if needed && l.flushOnce() == nil && l.Durable() != before { // a failure stops the log, which reports it
		l.reportDurable()
	}
}
