package storage

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/redo"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// promise is what the client of one log may expect after a crash.
type promise struct {
	values  []string // by offset: all that the log may hold
	written int      // so many survive the end of the process
	durable int      // so many survive a power cut
	trimmed int      // the log begins there or later
	mayTrim int      // and not later than there
	removed bool     // its directory is being removed: nothing is expected
}

// crashImage is a disk after a crash, and the promises of that moment.
type crashImage struct {
	disk     *vfs.Mem
	killed   bool
	promises []promise
	note     string
}

// sharedRun drives several logs of one store through a small journal.
type sharedRun struct {
	t     *testing.T
	disk  *vfs.Mem
	clock *clock
	store *Store
	logs  []*Log
	stats StoreStats // before the store was closed

	mu       sync.Mutex // images are also taken on the store's goroutines
	promises []promise
	images   []crashImage
	lossy    bool // a flush failed, which may lose what was only written
}

func sharedDir(i int) string { return fmt.Sprintf("topics/t.1/%d", i) }

func sharedOptions(i int) LogOptions { return LogOptions{SegmentBytes: 48 << 10, Durable: i%2 == 0} }

func newSharedRun(t *testing.T) *sharedRun {
	return &sharedRun{t: t, disk: vfs.NewMem(), clock: newClock(), logs: make([]*Log, 3), promises: make([]promise, 3)}
}

// snap keeps what a power cut leaves, or with a nil rng what the end of the process does.
func (r *sharedRun) snap(rng *rand.Rand, note string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	img := crashImage{killed: rng == nil && !r.lossy, promises: slices.Clone(r.promises), note: note}
	if rng == nil {
		img.disk = r.disk.CrashClean()
	} else {
		img.disk = r.disk.Crash(rng)
	}
	r.images = append(r.images, img)
}

func (r *sharedRun) promise(i int, change func(*promise)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&r.promises[i])
}

func (r *sharedRun) open(i int) (err error) {
	r.logs[i], _, err = r.store.OpenLog(sharedDir(i), sharedOptions(i))
	return err
}

// run takes random steps, and stops at the first error after which a broker would.
func (r *sharedRun) run(fsys vfs.FS, seed uint64, steps int) {
	s, err := OpenStore(fsys, StoreOptions{Now: r.clock.now, WriteBehindInterval: time.Hour, JournalBytes: redo.MinBytes, ParallelSyncs: 1})
	if err != nil {
		return
	}
	r.store, s.journal.after = s, 2
	for i := 0; i < len(r.logs) && err == nil; i++ {
		err = r.open(i)
	}
	rng := rand.New(rand.NewPCG(seed, 18))
	for step := 0; step < steps && err == nil; step++ {
		err = r.step(rng, step)
		synctest.Wait()
		for i, l := range r.logs {
			if l != nil && err == nil {
				r.promise(i, func(p *promise) { p.durable = max(p.durable, int(l.Durable().Offset)) })
			}
		}
	}
	r.snap(nil, "the last step")
	r.snap(rng, "the last step")
	r.stats = s.Stats()
	for _, l := range r.logs {
		if l != nil {
			_ = l.Close() // it may fail
		}
	}
	_ = s.Close() // likewise
}

func (r *sharedRun) step(rng *rand.Rand, step int) error {
	i := rng.IntN(len(r.logs))
	l := r.logs[i]
	switch n := rng.IntN(100); {
	case n < 50: // what one read of a connection brings
		sync := rng.IntN(2) == 0
		for i := range r.logs {
			if err := r.append(i, r.logs[i].Stage, fmt.Sprint(step), 1+rng.IntN(1200), sync); err != nil {
				return err
			}
		}
		if rng.IntN(4) == 0 {
			return nil
		}
		for i, l := range r.logs {
			if err := l.WriteStaged(); err != nil {
				return err
			}
			r.promise(i, func(p *promise) { p.written = len(p.values) })
		}
	case n < 72:
		return r.append(i, l.Append, fmt.Sprint(step), 1+rng.IntN(1200), rng.IntN(2) == 0)
	case n < 76:
		return r.append(i, l.Append, fmt.Sprint(step), smallAppend, rng.IntN(2) == 0)
	case n < 80:
		l.RequestSync()
	case n < 88:
		return r.truncate(i, max(int(l.Start()), int(l.Written().Offset)-1-rng.IntN(4)))
	case n < 91:
		return r.trim(i)
	case n < 94:
		return r.recreate(i)
	case n < 97:
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.markClean()
	default:
		r.store.journal.wantCheckpoint()
	}
	return nil
}

func (r *sharedRun) append(i int, write func([]Entry, bool) (End, error), id string, size int, sync bool) error {
	value := id + "-" + strings.Repeat(id, size/len(id))
	var b protocol.Batch
	require.NoError(r.t, b.Add(nil, []byte(value), nil))
	run, err := protocol.CheckRun(b.Seal(), 1<<20)
	require.NoError(r.t, err)
	r.promise(i, func(p *promise) { p.values = append(slices.Clip(p.values), value) })
	if _, err = write([]Entry{{Run: run}}, sync); errors.Is(err, ErrRefused) || errors.Is(err, ErrNoSpace) {
		r.promise(i, func(p *promise) { p.values = p.values[:len(p.values)-1] })
		r.snap(nil, "a refusal")
		return nil
	}
	return err
}

func (r *sharedRun) truncate(i, keep int) error {
	r.promise(i, func(p *promise) { p.written, p.durable = min(p.written, keep), min(p.durable, keep) })
	err := r.logs[i].TruncateFrom(uint64(keep) + 1)
	if err == nil {
		r.promise(i, func(p *promise) { p.values = p.values[:keep] })
		r.snap(nil, "a truncation")
	}
	return err
}

func (r *sharedRun) trim(i int) error {
	l := r.logs[i]
	r.promise(i, func(p *promise) { p.mayTrim = len(p.values) })
	if err := l.Seal(); err != nil {
		return err
	}
	done, err := l.Trim(l.Written().Offset, ^uint64(0), false)
	if err == nil {
		r.promise(i, func(p *promise) { p.trimmed = int(done.Start) })
	}
	return err
}

// recreate removes a log and makes one whose files have the same names.
func (r *sharedRun) recreate(i int) error {
	l := r.logs[i]
	r.logs[i] = nil
	if err := l.Close(); err != nil {
		return err
	}
	r.promise(i, func(p *promise) { *p = promise{removed: true} })
	if err := r.store.RemoveReplica(sharedDir(i)); err != nil {
		return err
	}
	r.promise(i, func(p *promise) { *p = promise{} })
	return r.open(i)
}

// verify starts on the image and compares every log with its promise. It returns the bytes that were replayed.
func (img crashImage) verify(t *testing.T, c *clock) int64 {
	t.Helper()
	s, err := OpenStore(img.disk, StoreOptions{Now: c.now, WriteBehindInterval: time.Hour, ParallelSyncs: 1})
	require.NoError(t, err, img.note)
	defer stop(s)
	for i, p := range img.promises {
		if p.removed {
			continue
		}
		note := fmt.Sprintf("log %d after %s", i, img.note)
		l, rep, err := s.OpenLog(sharedDir(i), sharedOptions(i))
		require.NoError(t, err, note)
		if rep.ReadOnly || len(rep.Damage) > 0 {
			t.Fatal(note, ": ", rep.String())
		}
		start, end, least := int(l.Start()), int(l.Written().Offset), p.durable
		if img.killed {
			least = max(least, p.written)
		}
		if start < p.trimmed || start > p.mayTrim || end < least || end > len(p.values) {
			t.Fatalf("%s: offsets [%d, %d), want a start in [%d, %d] and an end in [%d, %d]; %s", note, start, end, p.trimmed, p.mayTrim, least, len(p.values), rep.String())
		}
		got := readAll(t, l, l.Start(), 1<<20)
		for off := start; off < end; off++ {
			if got[uint64(off)] != p.values[off] {
				t.Fatalf("%s: offset %d holds %.20q, want %.20q", note, off, got[uint64(off)], p.values[off])
			}
		}
	}
	return s.journal.replayed
}

// verify checks all images, and returns how many of them needed the journal.
func (r *sharedRun) verify(note string) (replayed int) {
	for _, img := range r.images {
		img.note += note
		if img.verify(r.t, r.clock) > 0 {
			replayed++
		}
	}
	return replayed
}

func TestJournalKeepsAcknowledgedFramesAtEveryPowerCutAndKill(t *testing.T) {
	var replayed int
	var checkpoints uint64
	for seed := uint64(0); seed < 60; seed += uint64(soak.Step(30)) {
		synctest.Test(t, func(t *testing.T) {
			r, rng := newSharedRun(t), rand.New(rand.NewPCG(seed, 5))
			r.run(vfs.Fault(r.disk, func(op vfs.Op) error {
				if op.Kind == vfs.OpSync || op.Kind == vfs.OpSyncDir {
					r.snap(rng, "a power cut before "+op.String())
				} else if op.Kind == vfs.OpWritev && op.N%3 == 0 {
					r.snap(nil, "a kill before "+op.String())
				}
				return nil
			}), seed, 90)
			replayed += r.verify(fmt.Sprint(", seed ", seed))
			checkpoints += r.stats.JournalCheckpoints
		})
	}
	require.Greater(t, replayed, 100)
	require.Greater(t, checkpoints, uint64(2))
}

func TestJournalSurvivesEveryFailingOperation(t *testing.T) {
	soak.Exhaustive(t)
	faults := []error{syscall.EIO, syscall.ENOSPC, vfs.ShortWrite{N: 100, Err: syscall.ENOSPC}, vfs.ShortWrite{N: 5000, Err: syscall.EIO}}
	// make test fails each operation on the journal in one way; make soak fails every operation in every way.
	counts := func(op vfs.Op) bool {
		return soak.Step(2) == 1 || strings.HasPrefix(op.Name, "JOURNAL") || op.Kind == vfs.OpWritev && path.Ext(op.Name) == walSuffix
	}
	for first, fault := range faults {
		step := soak.Step(len(faults))
		for n, reached := 1+first%step, true; reached; n += step {
			synctest.Test(t, func(t *testing.T) {
				r := newSharedRun(t)
				var seen atomic.Int64
				r.run(vfs.Fault(r.disk, func(op vfs.Op) error {
					if !counts(op) || seen.Add(1) != int64(n) {
						return nil
					}
					r.snap(nil, "a kill at "+op.String())
					r.mu.Lock()
					defer r.mu.Unlock()
					r.lossy = op.Kind == vfs.OpSync
					return fault
				}), 7, 50)
				r.snap(rand.New(rand.NewPCG(uint64(n), 9)), "the stop")
				r.verify(fmt.Sprintf(", %v at operation %d", fault, n))
				if reached = seen.Load() >= int64(n); !reached {
					require.Greater(t, n, 80)
				}
			})
		}
	}
}

// A start is cut off at each of its flushes, or one of its operations fails; the next start finds the same.
func TestJournalReplayCanBeInterruptedAnywhere(t *testing.T) {
	soak.Exhaustive(t)
	var replayed int64
	for seed := uint64(0); seed < 20; seed += uint64(soak.Step(7)) {
		synctest.Test(t, func(t *testing.T) {
			r, rng := newSharedRun(t), rand.New(rand.NewPCG(seed, 6))
			r.run(r.disk, seed, 45)
			killed := r.images[len(r.images)-2]
			replayed += crashImage{killed.disk.CrashClean(), true, killed.promises, "a kill"}.verify(t, r.clock)
			for n, reached := 1, true; reached; n++ {
				disk, seen := killed.disk.CrashClean(), 0
				s, err := OpenStore(vfs.Fault(disk, func(op vfs.Op) error {
					if op.Kind != vfs.OpSync && op.Kind != vfs.OpWrite && op.Kind != vfs.OpWritev && op.Kind != vfs.OpRename && op.Kind != vfs.OpRemove {
						return nil
					}
					if seen++; seen != n {
						return nil
					}
					for range 2 {
						crashImage{disk.Crash(rng), false, killed.promises, "a power cut in the start before " + op.String()}.verify(t, r.clock)
					}
					return syscall.EIO
				}), StoreOptions{Now: r.clock.now, WriteBehindInterval: time.Hour})
				reached = seen >= n
				crashImage{disk.CrashClean(), false, killed.promises, fmt.Sprint("a failure of operation ", n, " of the start")}.verify(t, r.clock)
				if err == nil {
					stop(s)
				}
			}
		})
	}
	require.Positive(t, replayed)
}
