package storage

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/format/redo"
	"github.com/millrace-mq/millrace/storage/ahead"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/scan"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// mark is a position in a log: just after the frame with index End.Index.
type mark struct {
	End
	seg         *segment // nil in an empty log
	pos         int64
	ts          uint64 // append time of the frame before it, ns
	truncations uint64 // Log.truncations when the mark was taken
}

// sealedEnd is where a sealed segment ends; it never changes.
type sealedEnd struct {
	End
	size            int64
	firstTS, lastTS uint64
}

// segment is one .wal file and its index.
//
// The files are opened by the first acquire. They stay open until the segment has no references and the store's
// fileCache evicts it, or it is removed from the log. The number of descriptors therefore does not grow with the number
// of segments, and no reader sees a closed file.
type segment struct {
	// immutable
	log        *Log
	id         uint64
	base       uint64 // first offset
	firstIndex uint64 // index of the first frame, even if compaction has removed that frame
	gaps       bool   // compacted: frames may be missing
	removals   int64  // as in segmentEntry

	sealed atomic.Pointer[sealedEnd] // set once, under the append lock; nil = active
	damage atomic.Pointer[[]Damage]  // ascending by Pos; replaced under the append lock

	unverified  atomic.Pointer[[]byteRange] // ascending; replaced under mu; nil = none
	indexSum    atomic.Uint64               // checksum of a sealed segment's index; 0 = unknown
	scanPointAt atomic.Int64                // the durable position when the last scan point was saved

	// guarded by mu
	mu          sync.Mutex // held while the files are opened or closed
	refs        int
	verified    bool // scanned or written since the log was opened, except for the unverified ranges
	indexStale  bool // the index file could not be kept up to date, and must be rebuilt
	dropped     bool // removed from the log: acquire fails
	archiveOnly bool // only readers of the History can acquire it
	removed     bool // its files are deleted
	keepFiles   bool // dropped, but its files now belong to another segment
	file        vfs.File
	index       *index.Index

	lruSeq uint64 // guarded by fileCache.mu: identifies its current entry in the queue; 0 = none

	// owned by the append lock while the segment is active
	firstTS   uint64
	lastEntry int64 // pos of the last index entry
	journaled redo.Segment

	// owned by the append lock: compaction state, as in segmentEntry
	tombstones int64
	cleanSince uint64

	outgrewDiskAt int64 // owned by compaction: the size at which a rewrite last ran out of space; 0 = none did

	archived bool // its range is or was in the archive, in a fuller version

	cold  atomic.Bool // of a replica: sealed before the log was opened, and Replica.Range has not opened it yet
	moved atomic.Bool // its files are in the archive's directory
	space ahead.Space
}

// segmentOf builds a segment from its entry in MANIFEST or ARCHIVE.
func (l *Log) segmentOf(e *segmentEntry) *segment {
	s := &segment{log: l, id: e.ID, base: e.Base, firstIndex: e.FirstIndex, firstTS: e.FirstTS, gaps: e.Gaps, removals: e.Removals, tombstones: e.Tombstones, cleanSince: e.CleanSince, archived: e.Archived}
	if e.Sealed {
		s.sealed.Store(&sealedEnd{End: End{e.EndOffset, e.EndIndex}, size: e.Size, firstTS: e.FirstTS, lastTS: e.LastTS})
		s.indexSum.Store(e.IndexSum)
	}
	return s
}

// seal marks the active segment as complete at end; the append lock is held.
func (s *segment) seal(end mark) {
	s.sealed.Store(&sealedEnd{End: end.End, size: end.pos, firstTS: s.firstTS, lastTS: end.ts})
	s.trustIndex(s.index)
}

func (s *segment) walName() string { return s.name(walSuffix) }
func (s *segment) idxName() string { return s.name(idxSuffix) }

func (s *segment) name(suffix string) string {
	if s.moved.Load() {
		return path.Join(archiveDir, stem(s.base, s.id)+suffix)
	}
	return stem(s.base, s.id) + suffix
}

func (s *segment) place() index.Place {
	return index.Place{FS: s.log.fs, Name: s.idxName(), ID: s.id, Base: s.base, First: s.firstIndex}
}
func (s *segment) path() string { return path.Join(s.log.dir, s.walName()) }

func (s *segment) damaged() []Damage {
	if d := s.damage.Load(); d != nil {
		return *d
	}
	return nil
}

// acquire opens the files if need be and keeps them open until release.
//
// Errors: errGone if the segment was removed; those of the disk.
func (s *segment) acquire() error { return s.acquireFor(false) }

// acquireFor is acquire. With history it also accepts a segment that is only in the archive.
func (s *segment) acquireFor(history bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dropped || s.archiveOnly && !history {
		return errGone
	}
	if s.file == nil {
		if err := s.open(); err != nil {
			return err
		}
	}
	s.refs++
	if !s.log.acquired.Load() {
		s.log.acquired.Store(true)
	}
	return nil
}

// acquireOpen is acquire for background work: it fails if the files are not already open.
func (s *segment) acquireOpen() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dropped || s.file == nil {
		return false
	}
	s.refs++
	return true
}

// open opens the log file and its index; mu is held. A missing or inconsistent index is rebuilt from the log file.
func (s *segment) open() error {
	end := s.sealed.Load()
	open := s.log.fs.OpenWrite
	if end != nil {
		open = s.log.fs.Open
	}
	f, err := open(s.walName())
	if err != nil {
		return err
	}
	size := s.log.segmentEnd(s).size
	var seen *index.Index
	if end != nil && !s.verified {
		if size > verifySection && len(s.damaged()) == 0 {
			s.deferVerification(size)
			s.verified = true
		} else if seen, err = s.verify(f, end); err != nil {
			return errors.Join(err, f.Close())
		}
	}
	var x *index.Index
	err = index.ErrOdd
	if !s.indexStale {
		x, err = s.place().Open(size, end == nil)
	}
	if err == nil {
		err = errors.Join(s.checkIndexSum(f, x, size), checkIndexAgainst(f, x, size, s.damaged()))
		if err == nil && seen != nil && len(s.damaged()) == 0 {
			err = x.Same(seen)
		}
		if err != nil {
			err = errors.Join(err, x.Close())
		}
	}
	if err != nil {
		if seen == nil { // index and log file disagree, and the log file may be the damaged one
			_, err = s.verify(f, s.log.segmentEnd(s))
		} else {
			err = nil
		}
		if err == nil {
			x, err = rebuildIndex(s, f, size)
		}
		if err == nil {
			s.unverified.Store(nil)
			s.scanPointAt.Store(0)
			s.trustIndex(x)
			s.log.store.count.indexRebuilds.Add(1)
		}
	}
	if err != nil {
		return errors.Join(fmt.Errorf("storage: index of %s: %w", s.path(), err), f.Close())
	}
	if end == nil {
		f = newBufferedFile(f, s.log.store)
	}
	s.setFiles(f, x)
	return nil
}

// checkIndexSum compares x with the checksum in the manifest or the scan point, if there is one.
func (s *segment) checkIndexSum(f vfs.File, x *index.Index, size int64) error {
	sum, entries := s.indexSum.Load(), x.Len()
	if s.sealed.Load() == nil {
		if p, ok := s.readScanPoint(f, size); ok {
			sum, entries = p.IndexSum, int(p.Entries)
			s.scanPointAt.Store(int64(p.Pos))
		}
	}
	if sum != 0 && sumOfIndex(x, entries) != sum {
		return fmt.Errorf("%w: wrong checksum", index.ErrOdd)
	}
	return nil
}

// setFiles installs the open files; mu is held, or s is not shared yet.
func (s *segment) setFiles(f vfs.File, x *index.Index) {
	s.file, s.index = f, x
	s.log.store.count.openSegments.Add(1)
	s.log.store.wake(s.log)
}

func (s *segment) isOpen() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.file != nil
}

// scanner returns a scan of the segment's first size bytes.
func (s *segment) scanner(f vfs.File, size int64) *scan.Scan {
	sc := scan.New(f, size, s.base, s.firstIndex)
	end := s.sealed.Load()
	if s.gaps {
		sc.AllowGaps(end.Offset, end.Index)
	}
	return sc
}

// scannerFrom returns a scan from the frame of an index entry up to position size.
func (s *segment) scannerFrom(f vfs.File, e index.Entry, size int64) *scan.Scan {
	sc := s.scanner(f, size)
	sc.Pos, sc.Last = e.Pos, scan.Mark{Offset: e.Offset, Index: e.Index - 1, Pos: e.Pos}
	return sc
}

// verify scans a whole segment and records its damage, so that readers get an error instead of damaged bytes; mu is
// held. It returns the index built from the intact frames.
func (s *segment) verify(f vfs.File, end *sealedEnd) (*index.Index, error) {
	size, err := f.Size()
	if err != nil {
		return nil, err
	}
	b := index.NewBuilder(s.place())
	sc := s.scanner(f, min(size, end.size))
	sc.Entries = b.Frame
	if err := sc.Run(); err != nil {
		return nil, err
	}
	found := s.damageOf(sc, end.size, end.Offset)
	if n := len(found); (sc.Last.Index != end.Index || sc.Last.Pos != end.size) && (n == 0 || found[n-1].EndPos != end.size) {
		pos := sc.Last.Pos
		found = append(found, Damage{Segment: s.id, Pos: pos, EndPos: end.size, From: sc.Last.Offset, To: end.Offset,
			Kind: fmt.Sprintf("file has %d bytes of %d", size, end.size)})
	}
	if len(found) > len(s.damaged()) {
		s.log.store.noteError(&CorruptError{Path: s.path(), Pos: found[0].Pos, From: found[0].From, To: found[0].To, Err: errors.New(found[0].Kind)})
	}
	s.damage.Store(&found)
	s.verified = true
	return b.Built(), nil
}

// release drops the reference that acquire took.
func (s *segment) release() {
	s.mu.Lock()
	if s.refs--; s.refs < 0 {
		panic("storage: segment released more often than acquired")
	}
	idle := s.refs == 0 && s.file != nil
	remove := s.refs == 0 && s.dropped && !s.keepFiles
	retired := s.keepFiles
	s.mu.Unlock()
	switch {
	case remove && !s.log.shut.Load(): // the name may belong to another log by now; recovery finishes the deletion
		s.log.store.noteError(s.remove())
	case idle && (retired || s.log.shut.Load()): // no list has it, so nothing else would close it
		s.log.store.noteError(s.closeIfIdle())
	case idle:
		s.log.store.files.idle(s)
	}
}

// closeIfIdle closes the files if the segment has no references.
func (s *segment) closeIfIdle() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.refs > 0 || s.file == nil {
		return nil
	}
	return s.closeFiles()
}

// closeFiles closes the log file and its index; mu is held and the segment has no references.
func (s *segment) closeFiles() error {
	err := errors.Join(s.index.Close(), s.file.Close())
	s.indexStale = s.index.InMemory() || err != nil
	s.file, s.index = nil, nil
	s.log.store.count.openSegments.Add(-1)
	return err
}

// drop marks a segment that no list holds any more. Its files are deleted now, or by the last release.
func (s *segment) drop() error {
	s.mu.Lock()
	s.dropped = true
	busy := s.refs > 0
	s.mu.Unlock()
	s.log.store.files.forget(s)
	if busy {
		return nil
	}
	return s.remove()
}

// retire takes s out of use and leaves its files to the segment that replaced it.
func (s *segment) retire() error {
	s.mu.Lock()
	s.dropped, s.keepFiles = true, true
	s.mu.Unlock()
	s.log.store.files.forget(s)
	return s.closeIfIdle()
}

// remove deletes the files of a segment that has no references and that no manifest lists.
func (s *segment) remove() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var err error
	if s.file != nil {
		err = s.closeFiles()
	}
	var size int64
	if end := s.sealed.Load(); end != nil {
		size = end.size
	}
	err = errors.Join(err, s.log.store.reclaim.remove(s.log.fs, s.walName(), size), ignoreMissing(s.log.fs.Remove(s.idxName())))
	s.removed = err == nil
	return err
}

// isRemoved reports whether the files are deleted. The deletion is durable once their directory is synced.
func (s *segment) isRemoved() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.removed
}

// fileCache limits how many unreferenced segments keep their files open. It closes the least recently used first.
//
//	queue: (a,1) (b,2) (a,7) (c,8)     a was used again, so (a,1) is stale: 1 is no longer its lruSeq
type fileCache struct {
	limit int

	mu     sync.Mutex // guards the fields below and segment.lruSeq
	queue  []lruEntry
	lruSeq uint64
	live   int // segments with a current entry

	forgotten int // calls of forget since the stale entries were removed
}

type lruEntry struct {
	seg    *segment
	lruSeq uint64
}

// idle records that s has no references. It may close the files of the least recently used segment.
func (c *fileCache) idle(s *segment) {
	var victim *segment
	c.mu.Lock()
	if s.lruSeq == 0 {
		c.live++
	}
	c.lruSeq++
	s.lruSeq = c.lruSeq
	c.queue = append(c.queue, lruEntry{s, s.lruSeq})
	if c.live > c.limit {
		for victim == nil {
			if p := c.queue[0]; p.seg.lruSeq == p.lruSeq {
				victim = p.seg
				victim.lruSeq = 0
				c.live--
			}
			c.queue = c.queue[1:]
		}
	}
	if len(c.queue) > 64+4*c.live {
		c.removeStale()
	}
	c.mu.Unlock()
	if victim != nil {
		s.log.store.noteError(victim.closeIfIdle())
	}
}

// forget drops segments whose files are gone or closed.
func (c *fileCache) forget(list ...*segment) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range list {
		if s.lruSeq != 0 {
			s.lruSeq = 0
			c.live--
		}
	}
	// A stale entry keeps its log in memory, but removing each at once would visit the segments of all other logs.
	const entriesPerCall = 64
	if c.forgotten++; c.forgotten*entriesPerCall >= len(c.queue) {
		c.removeStale()
	}
}

// removeStale visits the whole queue; mu is held.
func (c *fileCache) removeStale() {
	c.queue = slices.DeleteFunc(c.queue, func(p lruEntry) bool { return p.seg.lruSeq != p.lruSeq })
	c.forgotten = 0
}
