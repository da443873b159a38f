package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// rebuildIndex builds a new index for s from its log file, when the stored one is missing or wrong. It first verifies
// all frames, unless verified says that this has just been done, so that damage is recorded and left out of the index.
// The caller holds mu.
func (s openSegment) rebuildIndex(verified bool) (*index.Index, error) {
	if !verified { // index and log file disagree, and the log file may be the damaged one
		if _, err := s.verify(); err != nil {
			return nil, err
		}
	}
	b, err := extendIndex(s.segment, s.file, nil, s.end.size)
	if err != nil {
		return nil, err
	}
	x := b.Map(s.end.size, !s.sealed)
	s.unverified.Store(nil)
	s.scanPointAt.Store(0)
	s.trustIndex(x)
	s.log.store.count.indexRebuilds.Add(1)
	return x, nil
}

// builderBefore returns an index builder that has all the given entries but the last. The caller continues with the
// frame of that last entry, which adds the entry again, with the flags of its whole block.
func (s *segment) builderBefore(kept []index.Entry) (*index.Builder, error) {
	b := index.NewBuilder(s.indexPlace())
	for _, e := range kept[:max(0, len(kept)-1)] {
		if err := b.Frame(e); err != nil {
			return nil, err
		}
	}
	return b, nil
}

// extendIndex builds an index from its first entries, which precede any known damage, and the frames up to size. It
// follows their headers without verifying checksums.
func extendIndex(s *segment, f vfs.File, kept []index.Entry, size int64) (*index.Builder, error) {
	b, err := s.builderBefore(kept)
	if err != nil {
		return nil, err
	}
	nextIndex, pos := s.firstIndex, s.lastOf(kept).Pos
	indexRange := func(limit int64) error {
		h := headerWalker{file: f, pos: pos, limit: limit}
		defer h.release()
		for h.next() {
			// Frames may be missing after damage or in a compacted segment, so the index is then read from the frame instead
			// of counted.
			if s.gaps || h.pos == pos && pos > 0 {
				i, err := h.index()
				if err != nil {
					return err
				}
				nextIndex = i
			}
			flags, err := h.flags()
			if err != nil {
				return err
			}
			e := index.Entry{Offset: h.head.Offset(), Index: nextIndex, Pos: h.pos, TS: h.head.Timestamp(), Flags: flags}
			if err := b.Frame(e); err != nil {
				return err
			}
			nextIndex++
		}
		return h.err
	}
	// Index the intact ranges between the damaged ones, and then the rest.
	for _, d := range s.damaged() {
		if d.Pos >= size {
			break
		}
		if err := indexRange(d.Pos); err != nil {
			return nil, err
		}
		pos = d.EndPos
	}
	if pos < size {
		return b, indexRange(size)
	}
	return b, nil
}

// indexAt reads the index out of the tail of the frame at [pos, end).
func indexAt(f vfs.File, pos, end int64) (uint64, error) {
	var tail [8]byte
	if _, err := f.ReadAt(tail[:], end-protocol.TailSize); err != nil && !errors.Is(err, io.EOF) {
		return 0, fmt.Errorf("storage: tail of the frame at %d: %w", pos, err)
	}
	return binary.BigEndian.Uint64(tail[:]), nil
}

// checkIndexAgainst is a cheap check that the index x belongs to the log file f, for opening a segment without a scan.
// The last entry must describe the frame at its position, and the frames after it must fit in one block, or an entry
// would be missing.
func checkIndexAgainst(f vfs.File, x *index.Index, size int64, damage []manifest.Damage) error {
	if size == 0 {
		return nil
	}
	e, err := x.At(x.Len() - 1)
	if err != nil {
		return err
	}
	h := headerWalker{file: f, pos: e.Pos, limit: size, damage: damage}
	defer h.release()
	if !h.next() || h.head.Offset() != e.Offset || h.head.Timestamp() != e.TS {
		return errors.Join(fmt.Errorf("%w: last entry points to %d", index.ErrOdd, e.Pos), h.err)
	}
	if got, err := h.index(); err != nil || got != e.Index {
		return errors.Join(fmt.Errorf("%w: last entry has index %d, the frame %d", index.ErrOdd, e.Index, got), err)
	}
	for h.next() {
		if h.pos-e.Pos >= index.BlockBytes {
			return fmt.Errorf("%w: no entry after %d", index.ErrOdd, e.Pos)
		}
	}
	return h.err
}

// findEntry returns the last index entry whose column c is at most v, and its ordinal. It is Index.Floor for readers,
// which do not hold the append lock. It verifies the entry's block and the frame after it, so the caller may then
// follow their headers. Without such an entry, it returns the start of s and the ordinal -1.
func (s openSegment) findEntry(c index.Column, v uint64) (index.Entry, int, error) {
	// While some frames have not been verified since the log was opened, verify those that the entry leads to.
	if s.unverified.Load() != nil {
		e, at, err := s.lookup(c, v)
		if err == nil {
			err = s.verifyRange(e.Pos, s.entryAfter(at).Pos+1)
		}
		if err != nil || s.unverified.Load() != nil {
			return e, at, err
		}
		// The whole segment is verified now. That may have found the index wrong and replaced it, so the entry is
		// looked up again below.
	}
	return s.lookup(c, v)
}

// lookup is Index.Floor. If the index's pages are inaccessible, it rebuilds the index and repeats the lookup.
func (s openSegment) lookup(c index.Column, v uint64) (index.Entry, int, error) {
	e, at, err := s.index.Floor(c, v)
	if at >= 0 {
		s.log.store.count.indexHits.Add(1)
	} else {
		e = s.lastOf(nil)
		s.log.store.count.indexMisses.Add(1)
	}
	if !errors.Is(err, index.ErrFault) {
		return e, at, err
	}
	if err := s.replaceUnreadableIndex(err); err != nil {
		return index.Entry{}, 0, err
	}
	return s.lookup(c, v)
}

// flagged is Index.Flagged for readers, with the same retry as lookup.
func (s openSegment) flagged(flag uint32, from, to int64) (index.Entry, int64, bool, error) {
	e, end, ok, err := s.index.Flagged(flag, from, to)
	if !errors.Is(err, index.ErrFault) {
		return e, end, ok, err
	}
	if err := s.replaceUnreadableIndex(err); err != nil {
		return index.Entry{}, 0, false, err
	}
	return s.index.Flagged(flag, from, to)
}

// replaceUnreadableIndex replaces an index whose mapped pages are inaccessible. It takes the append lock.
func (s openSegment) replaceUnreadableIndex(why error) error {
	s.log.mu.Lock()
	defer s.log.mu.Unlock()
	if err := s.checkCurrent(); err != nil {
		return err
	}
	if err := index.Guard(func() { s.index.Touch() }); err == nil {
		return nil // another goroutine has replaced it
	}
	return s.reindex(s.log.view().sizeOf(s.segment), why)
}

// reindex replaces the index with one built in memory from the first size bytes; the append lock is held.
func (d *descriptors) reindex(size int64, why error) error {
	store := d.owner.log.store
	store.noteError(fmt.Errorf("storage: index of %s is rebuilt: %w", d.owner.path(), why))
	store.count.indexRebuilds.Add(1)
	b, err := extendIndex(d.owner, d.file, nil, size)
	if err != nil {
		return err
	}
	d.index.Replace(b.Built())
	return nil
}
