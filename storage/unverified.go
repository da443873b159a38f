package storage

import (
	"errors"
	"io"
	"sort"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/scan"
)

// Frames that were stored before the log was opened are verified when a reader first reaches them, together with their
// index entries. That only establishes that a range is intact. If it is not, the whole segment is scanned, because the
// extent of damage, and whether the log or its index is wrong, cannot be decided from a part.
const (
	// verifyStep is the least that is verified at a time, in bytes. It bounds the number of a segment's unverified
	// ranges.
	verifyStep = 256 << 10

	// verifySection is the most that is verified for one section, in bytes, whatever the reader's credit. A sealed
	// segment up to this size is verified when it is opened.
	verifySection = 1 << 20
)

// byteRange is the positions [from, to) of a file.
type byteRange struct{ from, to int64 }

// deferVerification leaves the first size bytes of s to be verified by their first readers.
func (s *segment) deferVerification(size int64) {
	if size > 0 {
		s.unverified.Store(&[]byteRange{{0, size}})
	}
}

// nextUnverified returns the first unverified range from pos on.
func (s *segment) nextUnverified(pos int64) (byteRange, bool) {
	p := s.unverified.Load()
	if p == nil {
		return byteRange{}, false
	}
	list := *p
	i := sort.Search(len(list), func(i int) bool { return list[i].to > pos })
	if i == len(list) {
		return byteRange{}, false
	}
	return byteRange{max(pos, list[i].from), list[i].to}, true
}

// verifyRange verifies the frames that overlap [from, to), unless that has been done. Afterwards their damage is
// recorded and their index entries are right. The append lock is not held.
//
// Errors: those of setDamage and the disk.
func (s openSegment) verifyRange(from, to int64) error {
	for {
		r, ok := s.nextUnverified(from)
		if !ok || r.from >= to {
			return nil
		}
		if err := s.checkCurrent(); err != nil {
			return err
		}
		// At least verifyStep is verified at a time, so that small reads do not each cause a scan.
		r.to = min(r.to, max(to, r.from+verifyStep))
		intact, err := s.verifyBlocks(r)
		if errors.Is(err, index.ErrOdd) || errors.Is(err, index.ErrFault) || errors.Is(err, io.EOF) {
			// A frame or the index is wrong, and only a scan of the whole segment can tell which.
			return s.verifyWhole()
		}
		if err != nil {
			return err
		}
		s.markVerified(intact)
	}
}

// verifyForSection verifies the frames that a reader is about to get, about limit bytes from pos on, and returns the
// limit that the reader may use. If some of them are not verified yet, it lowers the limit, so that one read never
// waits for more than about verifySection bytes to be checked.
func (s openSegment) verifyForSection(pos, limit int64) (int64, error) {
	r, ok := s.nextUnverified(pos)
	if !ok {
		return limit, nil
	}
	limit = min(limit, max(r.from-pos, verifySection))
	return limit, s.verifyRange(pos, pos+max(limit, 1))
}

// intactUpToResult reports whether e's block, which ends at to, has intact frames and then a RESULT record. A replay
// skips that record, so it can leave its verification to the reader of the result. After false, verifyRange finds any
// damage or failure of the disk.
func (s openSegment) intactUpToResult(e index.Entry, to int64) bool {
	const firstRead = 1 << 10
	w := scan.NewWindow(s.file, min(to, e.Pos+firstRead))
	defer w.Release()
	for pos, next := e.Pos, e.Index; ; next++ {
		head, err := w.Bytes(pos, protocol.MinFrame)
		if err != nil || len(head) < protocol.MinFrame {
			return false
		}
		size, why := protocol.SizeStored(head, protocol.MaxDataFrame)
		if why != nil {
			return false
		}
		end := pos + int64(size)
		if end == to {
			return protocol.HeaderOf(head).KeySize() == 0 && isResult(head[protocol.HeaderSize:])
		}
		if end+protocol.MinFrame > w.Size {
			w.Size = min(to, e.Pos+index.BlockBytes+protocol.MinFrame) // every frame of a block begins before that
		}
		f, why, err := w.FrameAt(pos)
		if err != nil || why != nil || f.Index() != next {
			return false
		}
		pos = end
	}
}

// verifyBlocks scans the index blocks that overlap r, and returns their whole range, which is then known to be intact.
// Besides the frames' checksums, it checks that each block's index entry describes the block's first frame and has all
// of its flags, and that the last frame leads up to the next entry.
//
// Errors: index.ErrOdd if a frame is damaged or the index disagrees with the frames; those of the index and the disk.
func (s openSegment) verifyBlocks(r byteRange) (byteRange, error) {
	first, at, err := s.index.Floor(index.ByPos, uint64(r.from))
	if err != nil {
		return r, err
	}
	if at <= 0 {
		first, at = index.Entry{Offset: s.base, Index: s.firstIndex}, 0
	}
	_, last, err := s.index.Floor(index.ByPos, uint64(r.to-1))
	if err != nil {
		return r, err
	}
	next := s.entryAfter(last)
	sc := s.scannerFrom(s.file, first, next.Pos)
	var block index.Entry
	sc.Entries = func(frame index.Entry) (err error) {
		// At the first frame of each block, compare the frame with the block's index entry.
		if sc.Frames == 0 || frame.Pos-block.Pos >= index.BlockBytes {
			block, err = s.index.At(at)
			at++
			if err != nil || !sameFrame(block, frame) {
				return errors.Join(err, index.ErrOdd)
			}
		}
		// The entry must have every flag of the frame. A surplus flag, as after a truncation, is harmless.
		if frame.Flags&^block.Flags != 0 {
			return index.ErrOdd
		}
		return nil
	}
	if err := sc.Run(); err != nil {
		return r, err
	}
	adjoins := sc.Last.Index+1 == next.Index && sc.Last.Offset == next.Offset
	if s.gaps {
		adjoins = sc.Last.Index < next.Index && sc.Last.Offset <= next.Offset
	}
	if len(sc.Holes) > 0 || sc.Pos != next.Pos || at != last+1 || !adjoins {
		return r, index.ErrOdd
	}
	return byteRange{first.Pos, next.Pos}, nil
}

// entryAfter returns the index entry after the one with that ordinal or, if there is none before the end, the entry that a
// frame at the end would have.
func (s openSegment) entryAfter(ordinal int) index.Entry {
	end := s.end
	if ordinal+1 < s.index.Len() {
		if e, err := s.index.At(ordinal + 1); err == nil && e.Pos < end.size {
			return e
		}
	}
	return index.Entry{Offset: end.Offset, Index: end.Index + 1, Pos: end.size}
}

// sameFrame reports whether two index entries describe the same frame. Their flags may differ, because an entry of the
// index has the flags of its whole block.
func sameFrame(a, b index.Entry) bool {
	a.Flags = b.Flags
	return a == b
}

// markVerified records that the range r is intact, unless a truncation has outdated the view meanwhile. When the last
// range is verified, the whole index is known to be right, and its checksum is kept for the manifest.
func (s openSegment) markVerified(r byteRange) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.checkCurrent() == nil && s.removeUnverified(r) {
		s.trustIndex(s.index)
	}
}

// removeUnverified removes r from the unverified ranges, and reports whether it was the last; mu is held.
func (s *segment) removeUnverified(r byteRange) (last bool) {
	old := s.unverified.Load()
	if old == nil {
		return false
	}
	left := make([]byteRange, 0, len(*old)+1)
	for _, u := range *old {
		if u.from < r.from {
			left = append(left, byteRange{u.from, min(u.to, r.from)})
		}
		if u.to > r.to {
			left = append(left, byteRange{max(u.from, r.to), u.to})
		}
	}
	if len(left) > 0 {
		s.unverified.Store(&left)
		return false
	}
	s.unverified.Store(nil)
	return true
}

// verifyWhole scans all of s after a check of one range has failed, because only a full scan shows whether the log or
// its index is wrong. It records any damage to the frames. If they are intact, it replaces a differing index.
func (s openSegment) verifyWhole() error {
	if !s.sealed { // appends would change its end and its index
		s.log.mu.Lock()
		defer s.log.mu.Unlock()
		s.end, s.sealed = s.log.view().endOf(s.segment)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.checkCurrent(); err != nil {
		return err
	}
	if s.unverified.Load() == nil { // another reader was first
		return nil
	}
	seen, err := s.verify()
	if err != nil {
		return err
	}
	if len(s.damaged()) == 0 && s.index.Same(seen) != nil {
		s.index.Replace(seen)
		s.trustIndex(seen)
		s.log.store.count.indexRebuilds.Add(1)
	}
	s.unverified.Store(nil)
	return nil
}

// trustIndex remembers the checksum of the index x, which is known to agree with all frames of s. The manifest stores
// the checksum, so that a later start can trust the index file without scanning the segment. Only large sealed segments
// need one, since small ones are scanned whole when they are opened.
func (s *segment) trustIndex(x *index.Index) {
	switch end := s.sealed.Load(); {
	case end == nil:
	case end.size > verifySection:
		s.indexSum.Store(sumOfIndex(x, x.Len()))
	default: // a repair may have left the checksum of a larger version
		s.indexSum.Store(0)
	}
}

// sumOfIndex returns the checksum of the header and the first n entries of x; 0 if they are missing or unreadable.
func sumOfIndex(x *index.Index, n int) (sum uint64) {
	if n > x.Len() || index.Guard(func() { sum = xxhash.Sum64(x.Bytes()[:index.Size(n)]) }) != nil {
		return 0
	}
	return sum
}
