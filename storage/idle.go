package storage

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// A log is idle after idleAfter without an append. Closing and reopening it costs several flushes, so the wait
// grows fourfold each time that an append follows sooner than maxIdleAfter, up to that.
const (
	idleAfter    = 10 * time.Second
	maxIdleAfter = 640 * time.Second
)

// idleState is what the store knows of a log's activity. Times count from the opening of the store.
//
// Ownership: the goroutine that closes idle logs.
type idleState struct {
	end       End           // when it was last looked at
	appended  time.Duration // when that had changed
	read      time.Duration // when a segment had been acquired
	after     time.Duration // 0 = idleAfter
	idleSince time.Duration // when it became idle; 0 = it is not
	marked    bool          // that wrote its end into the manifest
}

// wake notes that l has open files.
func (s *Store) wake(l *Log) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, open := s.logs[l]; open {
		s.awake[l] = struct{}{}
	}
}

// awakeLogs lists the logs that may have open files, buffered bytes or frames that only the journal has durably.
func (s *Store) awakeLogs() []*Log {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.awake))
}

// closeIdle closes the files of idle logs. passed receives the time since its last value.
func (s *Store) closeIdle(passed <-chan time.Duration) {
	var now time.Duration
	for {
		select {
		case <-s.stop:
			return
		case d := <-passed:
			now += d
		}
		idle := slices.DeleteFunc(s.awakeLogs(), func(l *Log) bool { return !l.isIdle(now) })
		s.inParallel(idle, func(l *Log) { l.makeIdle(now) })
	}
}

// isIdle notes the log's activity, and tells whether there is something to close.
func (l *Log) isIdle(now time.Duration) bool {
	st := &l.idle
	if end := l.Written(); end != st.end || st.after == 0 {
		if st.after == 0 || st.marked && now-st.idleSince >= maxIdleAfter {
			st.after = idleAfter
		} else if st.marked {
			st.after = min(4*st.after, maxIdleAfter)
		}
		st.end, st.appended, st.idleSince, st.marked = end, now, 0, false
	}
	if l.acquired.Swap(false) {
		st.read = now
	}
	return now-st.appended >= st.after && (st.idleSince == 0 || now-st.read >= idleAfter)
}

// makeIdle leaves the log as Close does, so that a start need not scan it, but open for use. Files that were read
// lately stay open.
func (l *Log) makeIdle(now time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	st, s := &l.idle, l.store
	if l.closed || l.Written() != st.end {
		return
	}
	if st.idleSince == 0 {
		st.idleSince, st.marked = now, l.active != nil
	}
	if state, _ := l.State(); state == protocol.PartitionOK {
		if err := l.markClean(); err != nil {
			st.appended = now // it is tried again later
			if !vfs.NoSpace(err) {
				s.noteError(fmt.Errorf("storage: close idle %s: %w", l.dir, err))
			}
			return
		}
	}
	if l.active != nil || now-st.read < idleAfter {
		return
	}
	s.mu.Lock()
	delete(s.awake, l) // a reader that opens a file from now on puts it back
	s.mu.Unlock()
	for _, seg := range slices.Concat(*l.segments.Load(), l.inArchive()) {
		s.noteError(seg.closeIfIdle())
		if seg.isOpen() {
			s.wake(l)
		}
	}
}

// markClean writes the end of the log into its manifest and gives up the active segment; mu is held.
func (l *Log) markClean() error {
	if l.active == nil && !l.unclean() {
		return nil
	}
	if err := l.syncLocked(); err != nil {
		return err
	}
	if err := l.openActive(); err != nil {
		return err
	}
	if err := l.flushTail(false); err != nil {
		if lacksDescriptors(err) {
			return err
		}
		return l.fail(err)
	}
	err := l.writeClosed() // even if it fails, the manifest may say so: the next append writes it again
	l.active.release()
	l.active = nil
	l.buffer.Store(nil)
	return err
}
