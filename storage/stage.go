package storage

import (
	"fmt"

	"github.com/millrace-mq/millrace/storage/redo"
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
	if err := f.writeOut(); err != nil {
		return l.fail(fmt.Errorf("write: %w", err))
	}
	if f.lost.Load() {
		_, err := l.State()
		return err
	}
	return nil
}

// bufferAppend copies the current append into the active segment's write buffer, and reports whether it did; mu is
// held. It buffers only within preallocated space, where the later write cannot hit a full disk. Any append to a
// Replica may be buffered, because a replica acknowledges nothing before a flush.
func (l *Log) bufferAppend(pos, size int64) bool {
	s := l.active
	// staging means that the caller allows this append to stay in the buffer.
	if !l.staging && l.replica == nil || size > smallAppend || l.store.writesThrough() || !s.space.Covers(pos+size) {
		return false
	}
	f := s.file.(*bufferedFile)
	// If the buffer is full, write it out and try once more.
	if !f.add(l.bufs, pos, int(size)) && (f.drain() != nil || !f.add(l.bufs, pos, int(size))) {
		return false
	}
	l.buffer.Store(f)
	return true
}

// writesThrough reports whether every append goes straight to its segment, without a write buffer or the journal. That
// is so if the journal is turned off, and while the disk is nearly full, because a buffered append could no longer be
// refused when its write fails.
func (s *Store) writesThrough() bool { return s.opts.JournalBytes < 0 || s.lowSpace.Load() }

// journalAppend copies the append that was just made at pos into the journal, if it is small and the journal is in use,
// and sets l.inJournal accordingly. If the append is only in the write buffer (buffered), it also tells the buffer
// whether the journal has a copy, since writing the journal is then enough to survive a crash. The caller holds mu.
func (l *Log) journalAppend(pos, size int64, buffered bool) {
	s, j := l.active, &l.store.journal
	var r redo.Receipt
	if l.inJournal = size <= smallAppend && j.shouldUse(l); l.inJournal {
		if s.journaled.Path == "" {
			s.journaled.Path = s.path()
		}
		r, l.inJournal = j.add(&s.journaled, pos, l.bufs, int(size))
	}
	if l.inJournal {
		l.store.writeback.appended(s, pos, size)
	}
	// The newest generation of the journal that holds records of this log.
	l.generation = max(l.generation, r.Generation)
	f := s.file.(*bufferedFile)
	if buffered && l.inJournal {
		f.record.Store(uint64(r.Seq))
	} else if buffered {
		f.unjournaled.Store(pos + size)
	}
}

// wantFlush schedules a flush, now or within the write-behind interval. It flushes the journal if that holds all frames
// that are not durable, and otherwise the segment.
func (l *Log) wantFlush(now bool) {
	if now {
		l.store.sync.history.requested(0)
	}
	l.endMu.Lock()
	shared := l.journalSuffices()
	l.endMu.Unlock()
	if shared {
		l.store.journal.group.want(l, now)
	} else {
		l.store.sync.want(l, now)
	}
}

// journalSuffices reports whether some frames are not durable and all of those are in the journal; endMu is held.
func (l *Log) journalSuffices() bool {
	return l.bypassed <= l.synced.Index && l.synced.Index < l.written.Index
}

// leaveJournal flushes the log and voids its journal records, so that a replay cannot undo a truncation or replacement
// of its files. mu is held and flushMu is not.
//
// Errors: ErrRefused, ErrNoSpace, ErrFailed; records of the log may still be replayed then.
func (l *Log) leaveJournal() error {
	j := l.store.journal.open.Load()
	if j == nil || !j.Holds(l.generation) {
		return nil
	}
	if err := l.flushAndReport(); err != nil {
		return err
	}
	if err := l.store.journal.failIfFatal(l, j.Forget(l.dir)); err != nil {
		return l.refused(err)
	}
	l.generation = 0
	return nil
}

// flushJournaled flushes the segment if it has frames that are durable only in the journal. A checkpoint calls it for
// each log before it frees a journal file.
func (l *Log) flushJournaled() {
	l.mu.Lock() // waits for an append that has added its journal record to publish its end
	l.endMu.Lock()
	needed, before := l.journaled > l.stored, l.synced.End
	l.endMu.Unlock()
	l.mu.Unlock()
	if needed && l.flushOnce() == nil && l.Durable() != before { // a failure stops the log, which reports it
		l.reportDurable()
	}
}
