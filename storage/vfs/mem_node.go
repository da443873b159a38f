package vfs

import (
	"bytes"
	"maps"
	"slices"
)

// sectorSize is the unit that a disk usually writes atomically.
const sectorSize = 512

// memNode is a file or a directory of a Mem. All its fields are guarded by the mutex of its memDisk.
//
//	file       synced  ──Sync── data        the two differ only in sectors that
//	                                        are dirty
//	directory  durable ──SyncDir── names    the two differ only by the pending
//	                                        changes of the disk
//
// A crash image shares arrays with the disk that it was taken from, because most files are never written again. A
// shared array is frozen: it is never modified, and a writer copies it first.
type memNode struct {
	// immutable
	dir bool

	counted uint64   // memDisk.counts when its size was last added up
	copy    *memNode // while CrashClean runs

	// of a directory
	names   map[string]*memNode // as seen now
	durable map[string]*memNode // as a power loss leaves it
	placed  *change             // the last change that gave the directory its name; nil for a root
	removed bool                // no entry can be created in it any more

	// of a file
	data   []byte // as read now; zeros from its length to its capacity
	synced []byte // as of the last Sync
	dirty  sectorSet
	lost   sectorSet // dirty sectors that Sync skips; see loseDirty
	low    int       // the least size since the last Sync
	high   int       // the greatest size since the last Sync

	writeErrors writeErrors

	dataFrozen   bool // then data has no capacity beyond its length: see thaw
	syncedFrozen bool // see freeze

	paged pagedContent // of a file of a volatile disk, in place of data
}

func newMemDir() *memNode {
	return &memNode{dir: true, names: make(map[string]*memNode), durable: make(map[string]*memNode)}
}

func (n *memNode) size() int64 { return max(int64(len(n.data)), n.paged.size) }

func (n *memNode) entry(name string) Entry {
	return Entry{Name: name, Size: n.size(), Dir: n.dir}
}

// walk calls visit for every file and directory from n on, by name.
func (n *memNode) walk(visit func(*memNode)) {
	visit(n)
	for _, name := range slices.Sorted(maps.Keys(n.names)) {
		n.names[name].walk(visit)
	}
}

// freeze returns the first size bytes of the file's synced content, for a crash image to keep without copying. It marks
// that memory as shared, so that the next sync that changes it makes a copy first.
func (n *memNode) freeze(size int) []byte {
	n.syncedFrozen = true
	return n.synced[:size:size]
}

// thaw copies data if it is frozen, so that it can be modified.
func (n *memNode) thaw() {
	if n.dataFrozen {
		n.realloc(len(n.data))
	}
}

// write copies p into the file at pos, extending the file if needed. The sectors become dirty, so that a crash may lose
// them. Sectors that a failed sync had lost can now be synced again.
func (n *memNode) write(p []byte, pos int) {
	if len(p) == 0 {
		return
	}
	end := pos + len(p)
	if end > len(n.data) {
		n.resize(end)
	}
	n.thaw()
	copy(n.data[pos:end], p)
	n.dirty.set(pos, end)
	n.lost.unset(pos, end)
}

// resize sets the file's size; new bytes are zeros. The part that is cut off becomes dirty, because a crash may bring
// its old bytes back. It also records the smallest and largest size since the last sync, between which a crash chooses.
func (n *memNode) resize(size int) {
	old := len(n.data)
	if size < old {
		if n.dataFrozen {
			n.data = n.data[:size:size]
		} else {
			clear(n.data[size:])
		}
		n.dirty.set(size, old)
		n.lost.unset(size, old)
	}
	if size > cap(n.data) {
		n.realloc(max(size, 2*cap(n.data)))
	}
	n.data = n.data[:size]
	n.low, n.high = min(n.low, size), max(n.high, size)
}

// realloc copies data into a new array of the given capacity.
func (n *memNode) realloc(capacity int) {
	n.data, n.dataFrozen = append(make([]byte, 0, capacity), n.data...), false
}

// sync makes the file's content durable, by copying the dirty sectors into synced. Sectors that an earlier failed sync
// has lost are skipped and stay dirty, as on Linux. If a crash image shares synced, it is copied before the first real
// change.
func (n *memNode) sync() {
	if len(n.data) > len(n.synced) {
		n.synced, n.syncedFrozen = copyOf(n.synced, len(n.data)), false
	}
	n.synced = n.synced[:len(n.data)]
	for pos := 0; pos < len(n.data); pos += sectorSize {
		if !n.dirty.has(pos) || n.lost.has(pos) {
			continue
		}
		end := min(pos+sectorSize, len(n.data))
		if n.syncedFrozen {
			if bytes.Equal(n.synced[pos:end], n.data[pos:end]) {
				continue // for example the last sector of a file that was only truncated
			}
			n.synced, n.syncedFrozen = bytes.Clone(n.synced), false
		}
		copy(n.synced[pos:end], n.data[pos:end])
	}
	n.dirty = slices.Clone(n.lost)
	n.low, n.high = len(n.data), len(n.data)
}

// loseDirty simulates a failed sync: the dirty sectors stay readable, but never reach the disk unless they are written
// again.
func (n *memNode) loseDirty() { n.lost = slices.Clone(n.dirty) }

// dropLost reverts the sectors that a failed sync lost to their synced content. Their pages count as clean, so a cache
// may drop them.
func (n *memNode) dropLost() {
	for pos := 0; pos < len(n.data); pos += sectorSize {
		if !n.lost.has(pos) {
			continue
		}
		n.thaw()
		var disk [sectorSize]byte
		if pos < len(n.synced) {
			copy(disk[:], n.synced[pos:min(pos+sectorSize, len(n.synced))])
		}
		copy(n.data[pos:min(pos+sectorSize, len(n.data))], disk[:min(sectorSize, len(n.data)-pos)])
		n.lost.unset(pos, pos+1)
		n.dirty.unset(pos, pos+1)
	}
}

// copyOf returns a copy of b with another size; new bytes are zeros.
func copyOf(b []byte, size int) []byte {
	made := make([]byte, size)
	copy(made, b)
	return made
}

// sectorSet is a set of sectors, one bit each, addressed by positions.
type sectorSet []uint64

// set adds the sectors from pos up to end.
func (s *sectorSet) set(pos, end int) {
	if pos >= end {
		return
	}
	last := (end - 1) / sectorSize
	for len(*s) <= last/64 {
		*s = append(*s, 0)
	}
	for i := pos / sectorSize; i <= last; i++ {
		(*s)[i/64] |= 1 << (i % 64)
	}
}

// unset removes the sectors from pos up to end.
func (s sectorSet) unset(pos, end int) {
	if pos >= end {
		return
	}
	for i := pos / sectorSize; i <= (end-1)/sectorSize && i/64 < len(s); i++ {
		s[i/64] &^= 1 << (i % 64)
	}
}

func (s sectorSet) empty() bool {
	return !slices.ContainsFunc(s, func(bits uint64) bool { return bits != 0 })
}

func (s sectorSet) has(pos int) bool {
	i := pos / sectorSize
	return i/64 < len(s) && s[i/64]&(1<<(i%64)) != 0
}
