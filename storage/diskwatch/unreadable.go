package diskwatch

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// One failed read can be a passing fault, and is no reason to rebuild a replica. So a segment is only suspect after a
// failed read, and counts as unreadable once probe has repeated that read without success. It is healthy again when the
// read succeeds or the file is gone. A segment also counts as unreadable while a read of it is blocked.
const (
	confirmAfter     = 2 * time.Second
	maxProbeInterval = 30 * time.Second // a bad sector can occupy a drive for seconds
	maxSuspects      = 1024

	// retryFor is how long readers are asked to try again. That is enough for another replica to take over.
	retryFor = 15 * time.Second
)

// ReadError is the failure to open or read a segment.
type ReadError struct {
	Err   error
	Since time.Time // of the segment's first failure; zero = not known
	Retry bool      // the trouble is new, or the read is only blocked

	Blocked bool // the read has not returned
}

func (e *ReadError) Error() string { return e.Err.Error() }

func (e *ReadError) Unwrap() error { return e.Err }

// IsReadError reports whether err has a *ReadError.
func IsReadError(err error) bool {
	_, is := errors.AsType[*ReadError](err)
	return is
}

// meansUnreadable reports whether a failed call suggests that a segment's bytes cannot be read. A lack of descriptors
// or memory does not. Neither does a failed sendfile, because the sender then falls back to reads.
func meansUnreadable(c *call, errno syscall.Errno) bool {
	switch errno {
	case syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.EROFS:
		return false
	}
	return (c.op == open || c.op == Read) && strings.HasSuffix(c.name, ".wal")
}

// suspect is a segment whose read has failed. It keeps that read, so that probe can repeat it.
type suspect struct {
	read  call      // immutable
	since time.Time // immutable

	probeAt time.Time
	err     error // of the last probe; nil = there was none
}

// segmentTable holds the suspect segments.
type segmentTable struct {
	mu       sync.Mutex
	suspects map[string]*suspect   // by name
	blocked  map[string]*ReadError // by directory

	// changed under mu
	count      atomic.Int64
	unreadable atomic.Pointer[map[string]error] // by directory
	version    atomic.Uint64
}

// failed records a failed read and returns the error for its caller. The first failure makes the segment a suspect. For
// retryFor after it, the error asks readers to try again.
func (t *segmentTable) failed(c *call, err error, now time.Time) *ReadError {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.suspects[c.name]
	if s == nil {
		if len(t.suspects) == maxSuspects { // the table is full, so this segment is not tracked
			return &ReadError{Err: err}
		}
		if t.suspects == nil {
			t.suspects = map[string]*suspect{}
		}
		s = &suspect{read: *c, since: now, probeAt: now.Add(confirmAfter)}
		t.suspects[c.name] = s
		t.count.Add(1)
	}
	return &ReadError{Err: err, Since: s.since, Retry: now.Sub(s.since) < retryFor}
}

// publish rebuilds the map of unreadable directories, which readers use without the lock, and raises the version if its
// directories changed. mu is held.
func (t *segmentTable) publish() {
	t.count.Store(int64(len(t.suspects)))
	dirs := map[string]error{}
	for dir, err := range t.blocked {
		dirs[dir] = err
	}
	for name, s := range t.suspects {
		if s.err != nil {
			dirs[path.Dir(name)] = s.err
		}
	}
	anyErrors := func(_, _ error) bool { return true }
	if old := t.unreadable.Swap(&dirs); old == nil || !maps.EqualFunc(*old, dirs, anyErrors) {
		t.version.Add(1)
	}
}

// has reports whether the segment with this name is suspect, because a read of it has failed. It takes no lock while
// there is no suspect, since it runs before every sendfile.
func (t *segmentTable) has(name string) bool {
	if t.count.Load() == 0 {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.suspects[name] != nil
}

// takeDue returns the suspects to probe now, and schedules their next probe. At first a suspect is probed at every
// check, because a quick recovery avoids a rebuild. After retryFor the intervals double.
func (t *segmentTable) takeDue(now time.Time) (due []*suspect) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range t.suspects {
		if now.Before(s.probeAt) {
			continue
		}
		if age := now.Sub(s.since); age > retryFor {
			s.probeAt = now.Add(min(age, maxProbeInterval))
		}
		due = append(due, s)
	}
	return due
}

// recordProbe records the result of a probe, and reports whether the segment became or ceased to be unreadable.
func (t *segmentTable) recordProbe(s *suspect, err error) (changed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.suspects[s.read.name] != s {
		return false
	}
	changed = (s.err == nil) != (err == nil)
	s.err = err
	if err == nil {
		delete(t.suspects, s.read.name)
	}
	t.publish()
	return changed
}

// probe repeats the failed reads that are due, to tell a passing fault from an unreadable segment, and to notice when a
// segment has recovered. It logs each change between the two states.
func (d *Disk) probe(log *slog.Logger) {
	for _, s := range d.segments.takeDue(time.Now()) {
		f, err := d.Open(s.read.name)
		if err == nil {
			err = errors.Join(readRange(f, s.read.pos, s.read.size), f.Close())
		}
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, io.EOF) { // the range is gone
			err = nil
		}
		if err != nil && !IsReadError(err) { // such as too many open files, which says nothing about the segment
			continue
		}
		changed := d.segments.recordProbe(s, err)
		if changed && err != nil {
			log.Error("a segment cannot be read", "file", s.read.name, "pos", s.read.pos, "error", err)
		} else if changed {
			log.Info("a segment can be read again", "file", s.read.name)
		}
	}
}

// readRange reads size bytes of f from pos and discards them, to find out whether the disk can read them.
func readRange(f vfs.File, pos, size int64) error {
	buf := make([]byte, min(size, 64<<10))
	for end := pos + size; pos < end; pos += int64(len(buf)) {
		buf = buf[:min(int64(len(buf)), end-pos)]
		if n, err := f.ReadAt(buf, pos); n < len(buf) {
			return err
		}
	}
	return nil
}

// Unreadable returns the error of an unreadable segment directly in dir, or nil.
func (d *Disk) Unreadable(dir string) error {
	if dirs := d.segments.unreadable.Load(); dirs != nil {
		return (*dirs)[dir]
	}
	return nil
}

// UnreadableVersion changes when a directory gets its first unreadable segment or loses its last.
func (d *Disk) UnreadableVersion() uint64 { return d.segments.version.Load() }

// Check returns the error that sending a range of f would meet halfway, when it can no longer be reported to the peer.
// It reads the range only if the file is suspect. It also refuses to start where another read is blocked, because each
// such read holds a thread.
func Check(f vfs.File, pos, size int64) error {
	w := observed(f)
	if w == nil {
		return nil
	}
	if w.disk.BlockedRead() > 0 {
		overlaps := func(c *call) bool { return c.name == w.name && !c.unlinked && c.pos < pos+size && pos < c.pos+c.size }
		if r := w.disk.oldest(overlaps); r.Age > BlockedAfter {
			return &ReadError{Err: fmt.Errorf("a read of %s has been blocked for %s", w.name, r.Age.Round(time.Second)), Retry: true, Blocked: true}
		}
	}
	if w.disk.segments.has(w.name) {
		return readRange(f, pos, size)
	}
	return nil
}
