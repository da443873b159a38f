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

// mark is a place in a log: behind the frame with that index.
type mark struct {
	End
	seg         *segment // nil in an empty log
	pos         int64
	ts          uint64 // append time of the frame before it, ns
	truncations uint64 // Log.life when it was taken
}

// sealedEnd is where a sealed segment ends; it never changes.
type sealedEnd struct {
	End
	size            int64
	firstTS, lastTS uint64
}

// segment is one .wal file and its index.
//
// Its files open when somebody acquires it and stay open until nobody holds it and the store's
// cache of open files closes it, or it is removed from the log. So the number of descriptors
// does not grow with the number of segments, and no reader ever meets a closed file.
type segment struct {
	// immutable
	log        *Log
	id         uint64
	base       uint64 // first offset
	firstIndex uint64 // of the first frame; with gaps of the first one that there was
	gaps       bool   // compacted: frames may be missing between those that are there

	sealed atomic.Pointer[sealedEnd] // set once, by the append lock; nil = active
	damage atomic.Pointer[[]Damage]  // ascending by Pos; replaced under the append lock

	// guarded by mu
	mu          sync.Mutex // opening, closing and counting users of the files
	refs        int
	verified    bool // scanned in this life, or written in it
	indexStale  bool // the file of its index could not be made anew, and is not believed
	dropped     bool // removed from the log: nobody acquires it any more
	archiveOnly bool // of the archive: only readers of the history acquire it
	removed     bool // its files are gone
	keepFiles   bool // gone, but the files are another segment's now
	file        vfs.File
	index       *index.Index

	lruSeq uint64 // guarded by the file cache's mu: its place among idle ones; 0 = none

	// owned by the append lock while the segment is active
	firstTS   uint64
	lastEntry int64 // pos of the last index entry
	journaled redo.Segment

	// owned by the append lock: what compaction knows, as in segmentEntry
	tombstones int64
	cleanSince uint64

	archived bool // its range is or was in the archive, in a fuller version

	cold  atomic.Bool // of a replica: sealed before the log was opened, and Replica.Range has not opened it yet
	moved atomic.Bool // its files are in the archive's directory
	space ahead.Space
}

// segmentOf is what a list says of a segment.
func (l *Log) segmentOf(e *segmentEntry) *segment {
	s := &segment{log: l, id: e.ID, base: e.Base, firstIndex: e.FirstIndex, firstTS: e.FirstTS, gaps: e.Gaps, tombstones: e.Tombstones, cleanSince: e.CleanSince, archived: e.Archived}
	if e.Sealed {
		s.sealed.Store(&sealedEnd{End: End{e.EndOffset, e.EndIndex}, size: e.Size, firstTS: e.FirstTS, lastTS: e.LastTS})
	}
	return s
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
// Errors: errGone when the segment was removed meanwhile; those of the disk.
func (s *segment) acquire() error { return s.acquireFor(false) }

// acquireFor is acquire, for a reader of the history also of an archived segment.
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

// acquireOpen is acquire for background work: it never opens anything.
func (s *segment) acquireOpen() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dropped || s.file == nil {
		return false
	}
	s.refs++
	return true
}

// open opens log and index; mu is held. A sealed segment's index that is missing or odd is
// rebuilt from the log.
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
		if seen, err = s.verify(f, end); err != nil {
			return errors.Join(err, f.Close())
		}
	}
	var x *index.Index
	if err = index.ErrOdd; !s.indexStale {
		x, err = s.place().Open(size, end == nil)
	}
	if err == nil {
		err = checkIndexAgainst(f, x, size, s.damaged())
		if err == nil && seen != nil && len(s.damaged()) == 0 {
			err = x.Same(seen)
		}
		if err != nil {
			err = errors.Join(err, x.Close())
		}
	}
	if err != nil {
		if seen == nil { // one of the two is wrong, and it may be the log
			_, err = s.verify(f, s.log.segmentEnd(s))
		} else {
			err = nil
		}
		if err == nil {
			x, err = rebuildIndex(s, f, size)
		}
		if err == nil {
			s.log.store.count.indexRebuilds.Add(1)
		}
	}
	if err != nil {
		return errors.Join(fmt.Errorf("storage: index of %s: %w", s.path(), err), f.Close())
	}
	if end == nil {
		f = newBufferedFile(f, &s.log.store.pages)
	}
	s.setFiles(f, x)
	return nil
}

// setFiles takes the open files; mu is held, or nobody else knows s.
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

// scan returns a scan of the segment's first size bytes.
func (s *segment) scanner(f vfs.File, size int64) *scan.Scan {
	sc := scan.New(f, size, s.base, s.firstIndex)
	if end := s.sealed.Load(); s.gaps {
		sc.AllowGaps(end.Offset, end.Index)
	}
	return sc
}

// verify scans a segment that was sealed in an earlier life, before anything of it is served for
// the first time: sealed segments are not scanned at the start, and what is damaged in them
// must be an answer and not bytes that a reader cannot make sense of. It costs one pass, which
// brings the file into the cache. It returns the index that the frames seen make. mu is held.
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

// release gives back what acquire took.
func (s *segment) release() {
	s.mu.Lock()
	if s.refs--; s.refs < 0 {
		panic("storage: segment released more often than acquired")
	}
	idle := s.refs == 0 && s.file != nil
	remove := s.refs == 0 && s.dropped && !s.keepFiles
	s.mu.Unlock()
	switch {
	case remove:
		s.log.store.noteError(s.remove())
	case idle && s.log.shut.Load(): // the last reader of a closed log
		s.log.store.noteError(s.closeIfIdle())
	case idle:
		s.log.store.files.idle(s)
	}
}

// closeIfIdle closes the files when nobody holds them.
func (s *segment) closeIfIdle() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.refs > 0 || s.file == nil {
		return nil
	}
	return s.closeFiles()
}

// closeFiles closes log and index; mu is held and nobody is inside.
func (s *segment) closeFiles() error {
	err := errors.Join(s.index.Close(), s.file.Close())
	s.indexStale = s.index.InMemory() || err != nil
	s.file, s.index = nil, nil
	s.log.store.count.openSegments.Add(-1)
	return err
}

// drop marks a segment that is in no list any more; its files go now or with the last user.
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

// remove deletes the files of a segment that nobody holds and no manifest names.
func (s *segment) remove() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var err error
	if s.file != nil {
		err = s.closeFiles()
	}
	err = errors.Join(err, s.log.fs.Remove(s.walName()), ignoreMissing(s.log.fs.Remove(s.idxName())))
	s.removed = err == nil
	return err
}

// isRemoved tells whether the files are gone, durably once their directory is synced.
func (s *segment) isRemoved() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.removed
}

// fileCache bounds how many idle segments keep their files open: the one that has been
// idle longest is closed first.
//
//	queue: (a,1) (b,2) (a,7) (c,8)     a was used again: its first place, whose ticket is not a's any more, counts for nothing
type fileCache struct {
	limit int

	mu     sync.Mutex // the queue and the tickets of all segments
	queue  []lruEntry
	lruSeq uint64
	live   int // segments with a ticket
}

type lruEntry struct {
	seg    *segment
	lruSeq uint64
}

// idle notes that s has no user; it may close the files of an older one.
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
		c.queue = slices.DeleteFunc(c.queue, func(p lruEntry) bool { return p.seg.lruSeq != p.lruSeq })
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
	c.queue = slices.DeleteFunc(c.queue, func(p lruEntry) bool { return p.seg.lruSeq != p.lruSeq })
}
