package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// rebuildIndex builds the index of s from the first size bytes of its log file; s.mu is held. It follows headers
// without verifying checksums, because bytes below a published end were verified when they were appended. Damage is
// recorded and skipped.
func rebuildIndex(s *segment, f vfs.File, size int64) (*index.Index, error) {
	b, err := buildIndex(s, f, size)
	if _, odd := errors.AsType[*badFrameError](err); odd { // damage that is not recorded yet
		if _, err = s.verify(f, s.log.segmentEnd(s)); err == nil {
			b, err = buildIndex(s, f, size)
		}
	}
	if err != nil {
		return nil, err
	}
	return b.Map(size, s.sealed.Load() == nil), nil
}

func buildIndex(s *segment, f vfs.File, size int64) (*index.Builder, error) {
	return extendIndex(s, f, nil, size)
}

// builderBefore returns a builder that continues at the last of the given entries.
func (s *segment) builderBefore(kept []index.Entry) (*index.Builder, error) {
	b := index.NewBuilder(s.place())
	for _, e := range kept[:max(0, len(kept)-1)] {
		if err := b.Frame(e); err != nil {
			return nil, err
		}
	}
	return b, nil
}

// extendIndex builds an index from its first entries, which precede any known damage, and the frames up to size.
func extendIndex(s *segment, f vfs.File, kept []index.Entry, size int64) (*index.Builder, error) {
	b, err := s.builderBefore(kept)
	if err != nil {
		return nil, err
	}
	next, pos := s.firstIndex, s.lastOf(kept).Pos
	indexRange := func(limit int64) error {
		h := headerWalker{file: f, pos: pos, limit: limit}
		defer h.release()
		for h.next() {
			if s.gaps || h.pos == pos && pos > 0 { // after damage or a gap, read the index from the frame
				i, err := h.index()
				if err != nil {
					return err
				}
				next = i
			}
			flags, err := h.flags()
			if err != nil {
				return err
			}
			e := index.Entry{Offset: h.head.Offset(), Index: next, Pos: h.pos, TS: h.head.Timestamp(), Flags: flags}
			if err := b.Frame(e); err != nil {
				return err
			}
			next++
		}
		return h.err
	}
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

// checkIndexAgainst checks that the last entry of x matches the log file, and that no entry is missing after it.
func checkIndexAgainst(f vfs.File, x *index.Index, size int64, damage []Damage) error {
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

// floor is Index.Floor for readers, which do not hold the append lock. It verifies the entry's block and the frame after
// it, whose headers the caller may then follow.
func (s *segment) floor(c index.Column, v uint64) (index.Entry, int, error) {
	if s.unverified.Load() != nil {
		e, at, err := s.lookup(c, v)
		if err == nil {
			err = s.verifyRange(e.Pos, s.entryAfter(at, s.log.segmentEnd(s)).Pos+1)
		}
		if err != nil || s.unverified.Load() != nil { // otherwise the index may have been replaced
			return e, at, err
		}
	}
	return s.lookup(c, v)
}

// lookup is Index.Floor. If the index's pages are inaccessible, it rebuilds the index and repeats the lookup.
func (s *segment) lookup(c index.Column, v uint64) (index.Entry, int, error) {
	e, at, err := s.index.Floor(c, v)
	if at >= 0 {
		s.log.store.count.indexHits.Add(1)
	} else {
		s.log.store.count.indexMisses.Add(1)
	}
	if !errors.Is(err, index.ErrFault) {
		return e, at, err
	}
	if err := s.log.reindex(s, err); err != nil {
		return index.Entry{}, 0, err
	}
	return s.index.Floor(c, v)
}

// flagged is Index.Flagged for readers, with the same retry as lookup.
func (s *segment) flagged(flag uint32, from, to int64) (index.Entry, int64, bool, error) {
	e, end, ok, err := s.index.Flagged(flag, from, to)
	if !errors.Is(err, index.ErrFault) {
		return e, end, ok, err
	}
	if err := s.log.reindex(s, err); err != nil {
		return index.Entry{}, 0, false, err
	}
	return s.index.Flagged(flag, from, to)
}

// reindex replaces an index whose mapped pages are inaccessible with one in memory. It takes the append lock.
func (l *Log) reindex(s *segment, why error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := index.Guard(func() { s.index.Touch() }); err == nil {
		return nil // another goroutine has replaced it
	}
	return l.reindexLocked(s, l.segmentEnd(s).size, why)
}

// reindexLocked replaces the index of s with one built in memory from its first size bytes; mu is held.
func (l *Log) reindexLocked(s *segment, size int64, why error) error {
	l.store.noteError(fmt.Errorf("storage: index of %s is rebuilt: %w", s.path(), why))
	l.store.count.indexRebuilds.Add(1)
	b, err := buildIndex(s, s.file, size)
	if err != nil {
		return err
	}
	s.index.Replace(b.Built())
	return nil
}

// segmentEnd returns where the frames of s end, whether s is sealed or active.
func (l *Log) segmentEnd(s *segment) *sealedEnd {
	if end := s.sealed.Load(); end != nil {
		return end
	}
	if w := l.writtenMark(); w.seg == s {
		return &sealedEnd{End: w.End, size: w.pos}
	}
	if end := s.sealed.Load(); end != nil { // sealed between the two looks
		return end
	}
	return &sealedEnd{}
}
