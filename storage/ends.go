package storage

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/millrace-mq/millrace/storage/ends"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// openEnds opens the ENDS file, and creates it if it is missing. ENDS records the durable end of each open log, so that
// recovery can tell lost frames from frames that were never written. On a full disk the store runs without it.
func (s *Store) openEnds() error {
	f, err := s.fs.OpenWrite(ends.Name)
	if errors.Is(err, fs.ErrNotExist) {
		f, err = s.fs.Create(ends.Name)
	}
	if vfs.NoSpace(err) {
		s.noteError(fmt.Errorf("storage: opened on a full disk without %s: %w", ends.Name, err))
		return nil
	}
	if err != nil {
		return err
	}
	if s.ends, err = ends.Read(f); err != nil {
		return errors.Join(err, f.Close())
	}
	s.endsFile = f
	return nil
}

// unlock closes the ENDS file and then releases the directory's lock.
func (s *Store) unlock() (err error) {
	if s.endsFile != nil {
		err = s.endsFile.Close()
	}
	return errors.Join(err, s.lock.Close())
}

// takeSlot gives a writable log its entry in ENDS, the file that records each log's durable end. After an unclean stop
// it records the recovered end at once; after a clean one the manifest has that end. A failure is only reported, and
// the log then runs without an entry.
func (l *Log) takeSlot() {
	if l.store.ends == nil {
		return
	}
	var err error
	if l.slot, err = l.store.ends.Slot(l.dir); err != nil {
		l.store.noteError(fmt.Errorf("storage: %s has no place in %s: %w", l.dir, ends.Name, err))
	}
	if l.manifest.Closed == nil {
		l.recordEnd(l.Durable())
	}
}

// recordEnd writes a durable end to ENDS; flushMu is held. A failure loses no message, so the log continues. Only the
// first failure of a series is reported.
func (l *Log) recordEnd(end End) {
	err := l.slot.Set(ends.End(end))
	if err == nil {
		l.slotFailed = false
	} else if !l.slotFailed {
		l.slotFailed = true
		l.store.noteError(fmt.Errorf("storage: the end of %s is not recorded in %s: %w", l.dir, ends.Name, err))
	}
}

// lowerEnd durably lowers the log's end in ENDS before a truncation removes the frames after end. Otherwise recovery
// would take those frames for lost, and make the log read-only. The caller holds flushMu.
func (l *Log) lowerEnd(end End) error {
	if l.slot == nil {
		return nil
	}
	if durable := l.Durable(); durable.Index < end.Index {
		end = durable
	}
	if err := l.slot.Set(ends.End(end)); err != nil {
		return err
	}
	return l.store.endsFile.Sync()
}

// releaseSlot frees the ENDS slot of a log that was closed cleanly.
func (l *Log) releaseSlot() {
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	l.store.noteError(l.slot.Release())
	l.slot = nil
}

// recordedEnd returns what the ENDS file in the root of fsys says of the log in dir.
func recordedEnd(fsys vfs.FS, dir string) (End, error) {
	f, err := fsys.Open(ends.Name)
	if err != nil {
		return End{}, ignoreMissing(err)
	}
	t, err := ends.Read(f)
	return End(t.Of(dir)), errors.Join(err, f.Close())
}
