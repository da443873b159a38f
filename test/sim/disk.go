package sim

import (
	"errors"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/sim/seeded"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// diskSize is the capacity that a disk reports.
const diskSize = 1 << 40

// pacedRange is the size of the ranges in which a store writes journaled appends back. Other write-back is seldom aligned
// to it.
const pacedRange = 256 << 10

// The causes with which a disk ends its node in the middle of an operation.
var (
	errKilled   = errors.New("killed during a disk call")
	errPowerCut = errors.New("power cut during a disk call")
)

// Kinds of disk calls.
var (
	readCalls  = []vfs.OpKind{vfs.OpRead}
	writeCalls = []vfs.OpKind{vfs.OpWrite, vfs.OpWritev, vfs.OpCreate, vfs.OpAllocate, vfs.OpMkdirAll}
	syncCalls  = []vfs.OpKind{vfs.OpSync, vfs.OpSyncDir}
	nameCalls  = []vfs.OpKind{vfs.OpCreate, vfs.OpRename, vfs.OpRemove, vfs.OpRemoveAll, vfs.OpTruncate}
)

// disk decides what happens to each call to the disk of a node, and measures its use.
type disk struct {
	history *workload.History
	owner   string
	latency time.Duration // of the slowest flush
	holds   *holds

	mu       sync.Mutex
	rng      *rand.Rand
	fault    *diskFault // nil = none
	failed   bool       // a call has ever failed
	blocked  bool       // a call has ever been stalled or held
	used     diskUsage
	segments map[string]int // how many were created, by the directory of their partition
}

// diskFault affects calls of some kinds, after a number of them have succeeded.
type diskFault struct {
	kinds  []vfs.OpKind
	prefix string // of the names of the files; empty = all
	skip   int
	once   bool
	effect func(vfs.Op) error // may block
}

// diskUsage counts the calls to a disk.
type diskUsage struct {
	bytesRead int64
	changes   int // calls that write, flush or rename
	lastWrite vfs.Op
	digest    uint64
}

func newDisk(r *run, owner string) *disk {
	d := &disk{history: r.History, owner: owner, rng: r.Rand(owner + " disk")}
	d.holds = newHolds(r.History, owner)
	d.segments = map[string]int{}
	if seeded.Active() { // with the ordinary runtime, a sleep under a lock stops virtual time
		d.latency = workload.Pick(r.Choices, "disk_latency", 50, 0, time.Millisecond, 10*time.Millisecond)
	}
	return d
}

// decide returns the error of a call, after any delay.
func (d *disk) decide(op vfs.Op) error {
	delay, fault := d.observe(op)
	if delay > 0 {
		time.Sleep(delay)
	}
	d.holds.delay(op)
	if fault == nil {
		return nil
	}
	err := fault.effect(op)
	if err != nil {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.failed = true
	}
	return err
}

// observe counts a call, and returns its latency and the fault that applies to it.
func (d *disk) observe(op vfs.Op) (delay time.Duration, fault *diskFault) {
	d.mu.Lock()
	defer d.mu.Unlock()
	const prime = 1099511628211
	for _, n := range [...]uint64{uint64(d.history.Now()), uint64(op.Kind), xxhash.Sum64String(op.Name), uint64(op.Pos), uint64(op.Size)} {
		d.used.digest = (d.used.digest ^ n) * prime
	}
	switch {
	case op.Kind == vfs.OpRead:
		d.used.bytesRead += op.Size
	case op.Kind == vfs.OpStartWriteback && op.Size == pacedRange && op.Pos%pacedRange == 0:
		d.history.Reach("paced write-back")
	case slices.Contains(syncCalls, op.Kind):
		delay = workload.Between(d.rng, 0, d.latency)
	case slices.Contains(writeCalls, op.Kind), slices.Contains(nameCalls, op.Kind):
		d.used.changes++
		d.used.lastWrite = op
		d.countFile(op)
	}
	f := d.fault
	if f == nil || !slices.Contains(f.kinds, op.Kind) || !strings.HasPrefix(op.Name, f.prefix) {
		return delay, nil
	}
	f.skip--
	if f.skip == -1 {
		d.history.Note(d.owner, "the disk fault begins with %v", op)
	}
	if f.skip >= 0 || f.once && f.skip < -1 {
		return delay, nil
	}
	return delay, f
}

// countFile counts the writing of files that only some runs have.
func (d *disk) countFile(op vfs.Op) {
	switch {
	case op.Kind == vfs.OpCreate && path.Ext(op.Name) == ".wal":
		if dir, ok := partitionOf(op.Name); ok {
			d.segments[dir]++
		}
	case op.Kind == vfs.OpWrite && path.Base(op.Name) == "SCANPOINT":
		d.history.Reach("scan point")
	case path.Ext(op.To) == checkpointfile.ChunkSuffix:
		d.history.Reach("checkpoint chunk")
	case op.Kind == vfs.OpRemove && path.Ext(op.Name) == checkpointfile.ChunkSuffix:
		d.history.Reach("removed chunk")
	case op.Kind == vfs.OpWrite && op.Name == "ACCESS": // a whole table is written under another name
		d.history.Reach("edit of users or rules")
	case path.Ext(op.To) != checkpointfile.Suffix: // a checkpoint gets its name by a rename
	case strings.HasPrefix(op.To, "meta/"):
		d.history.Reach("metadata snapshot")
	default:
		d.history.Reach("checkpoint")
	}
}

func (d *disk) inject(f diskFault) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.fault = &f
}

func (d *disk) repair() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.fault = nil
}

func (d *disk) isFailing() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.fault != nil
}

func (d *disk) hasFailed() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.failed
}

// noteBlocked records that calls may take longer than a node waits for a read.
func (d *disk) noteBlocked() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.blocked = true
}

func (d *disk) hasBlocked() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.blocked
}

// busiestLog returns the directory of the partition that has got the most segments; empty = none.
func (d *disk) busiestLog() (busiest string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, dir := range slices.Sorted(maps.Keys(d.segments)) {
		if d.segments[dir] > d.segments[busiest] {
			busiest = dir
		}
	}
	return busiest
}

func (d *disk) usage() diskUsage {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.used
}

// filesBelow returns the paths of all files below a directory. A missing directory has none.
func filesBelow(fsys vfs.FS, dir string) (names []string) {
	entries, _ := fsys.ReadDir(dir)
	for _, e := range entries {
		name := path.Join(dir, e.Name)
		if e.Dir {
			names = append(names, filesBelow(fsys, name)...)
		} else {
			names = append(names, name)
		}
	}
	return names
}
