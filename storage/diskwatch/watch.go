// Package diskwatch observes every call to a data directory, so that no caller has to report a failing disk by itself.
// It knows which calls have failed, which are blocked, and which segments cannot be read. Its answers never wait for
// the disk.
package diskwatch

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/storage/vfs"
)

const (
	// BlockedAfter is how long a call may run before it counts as blocked.
	BlockedAfter = 5 * time.Second

	failureMemory = 30 * time.Second // how long Status has a failure
	checkInterval = time.Second
	logInterval   = 10 * time.Second // between two log lines about failed calls

	// A disk is slow after slowRun flushes in a row of at least slowFlush. Load raises the average of a fast disk too,
	// but leaves it some fast flushes.
	slowFlush = time.Millisecond
	slowRun   = 256
)

// Disk is a vfs.FS that observes the calls to another.
//
// Ownership: safe for concurrent use.
type Disk struct {
	tree
	created time.Time // the origin of now

	running     callTable
	blockedRead atomic.Int64  // age of the oldest blocked read at the last check, ns; 0 = there was none
	slowFlushes atomic.Uint64 // in a row
	failures    atomic.Uint64
	lastFailure atomic.Pointer[Failure]
	segments    segmentTable
}

// New observes fsys. If that is a Disk already, it is returned.
func New(fsys vfs.FS) *Disk {
	if d, ok := fsys.(*Disk); ok {
		return d
	}
	d := &Disk{created: time.Now()}
	d.tree = tree{fsys: fsys, disk: d}
	return d
}

// now is monotonic, and independent of the broker's clock, which tests move.
func (d *Disk) now() time.Duration { return time.Since(d.created) }

// Failure is a call that failed.
type Failure struct {
	Op    Op
	Name  string
	Errno syscall.Errno
	at    time.Duration
}

// Status is the state of a disk at one moment.
type Status struct {
	Failures uint64   // failed calls since New
	Recent   *Failure // the last one; nil if it is older than 30 s
	Oldest   Running  // the zero value if no call is running
}

// Status returns the present state.
func (d *Disk) Status() Status {
	s := Status{Failures: d.failures.Load(), Oldest: d.oldest(func(*call) bool { return true })}
	if f := d.lastFailure.Load(); f != nil && d.now()-f.at < failureMemory {
		s.Recent = f
	}
	return s
}

// BlockedRead returns for how long the oldest blocked read had run at the last check, or 0.
func (d *Disk) BlockedRead() time.Duration { return time.Duration(d.blockedRead.Load()) }

// flushed counts a flush that started at began and has just ended. Slow needs the number of slow flushes in a row, so a
// fast one resets the count.
func (d *Disk) flushed(began time.Duration) {
	if d.now()-began < slowFlush {
		d.slowFlushes.Store(0)
	} else {
		d.slowFlushes.Add(1)
	}
}

// Slow reports whether all recent flushes were slow.
func (d *Disk) Slow() bool { return d.slowFlushes.Load() >= slowRun }

// faultOf returns the error number in err, unless a working disk gives that answer too. A full disk has its own report.
func faultOf(err error) (errno syscall.Errno, fault bool) {
	errno, fault = errors.AsType[syscall.Errno](err)
	switch {
	case errno.Is(fs.ErrNotExist), errno.Is(fs.ErrExist), errno.Is(errors.ErrUnsupported), vfs.NoSpace(err):
		return errno, false
	case errno == syscall.ENOTDIR, errno == syscall.EISDIR, errno == syscall.EINVAL, errno == syscall.ENAMETOOLONG:
		return errno, false
	}
	return errno, fault
}

// failed records the error of a call for the status and the log, unless a working disk could give it too or the call
// was only a hint. It returns the error for the caller. A failed read of a segment becomes a *ReadError, and makes that
// segment suspect.
func (d *Disk) failed(c *call, err error) error {
	errno, fault := faultOf(err)
	if !fault || c.op == hint {
		return err
	}
	d.lastFailure.Store(&Failure{Op: c.op, Name: c.name, Errno: errno, at: d.now()})
	d.failures.Add(1)
	if meansUnreadable(c, errno) {
		return d.segments.failed(c, err, time.Now())
	}
	return err
}

// Start logs failed and blocked calls, and repeats failed reads, until stop is called.
func (d *Disk) Start(log *slog.Logger) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var workers sync.WaitGroup
	workers.Go(func() { d.report(ctx, log) })
	workers.Go(func() { // on its own, because it can block
		for concurrent.Sleep(ctx, checkInterval) == nil {
			d.probe(log)
		}
	})
	return func() {
		cancel()
		workers.Wait()
	}
}

// report checks the disk's status once per checkInterval, until ctx ends. It logs recent failures, at most once per
// logInterval, and the start and the end of a blocked call. It also publishes the blocked reads for BlockedRead and
// Unreadable.
func (d *Disk) report(ctx context.Context, log *slog.Logger) {
	var loggedFailures uint64
	var nextLog time.Duration
	wasBlocked := false
	for concurrent.Sleep(ctx, checkInterval) == nil {
		s := d.Status()
		if f := s.Recent; f != nil && s.Failures > loggedFailures && d.now() >= nextLog {
			log.Error("a disk call failed", "call", f.Op, "file", f.Name, "error", f.Errno, "failures", s.Failures-loggedFailures)
			loggedFailures, nextLog = s.Failures, d.now()+logInterval
		}
		blocked := s.Oldest.Age > BlockedAfter
		switch {
		case blocked && !wasBlocked:
			log.Error("a disk call is blocked", "call", s.Oldest.Op, "file", s.Oldest.Name, "for", s.Oldest.Age.Round(time.Second).String())
		case wasBlocked && !blocked:
			log.Info("no disk call is blocked any more")
		}
		wasBlocked = blocked
		read := d.oldest(func(c *call) bool { return c.op.reads() && d.now()-c.began > BlockedAfter })
		d.blockedRead.Store(int64(read.Age))
		d.publishBlocked()
	}
}
