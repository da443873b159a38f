package storage

import (
	"errors"
	"fmt"
	"math"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/window"
)

// HistorySegment names one version of a segment in a History. It keeps no file open.
type HistorySegment struct{ seg *segment }

// Archived returns the segment of a section, and whether it is one that only the archive has.
func (s *Section) Archived() (HistorySegment, bool) {
	if s.seg == nil {
		return HistorySegment{}, false
	}
	s.seg.mu.Lock()
	defer s.seg.mu.Unlock()
	return HistorySegment{s.seg}, s.seg.archiveOnly
}

// Rewritten reports whether compaction or a repair wrote the segment.
func (h HistorySegment) Rewritten() bool { return h.seg.gaps }

// Repaired reports whether the segment may lack frames that compaction has not removed.
func (h HistorySegment) Repaired() bool { return h.seg.gaps && h.seg.removals == 0 }

// Cleaned reports whether compaction by key has examined all of the segment. It can also stop in the middle of one.
func (h HistorySegment) Cleaned() bool {
	h.seg.log.mu.Lock()
	defer h.seg.log.mu.Unlock()
	return h.seg.cleanSince != 0 && h.seg.cleanSince != neverClean
}

// Next returns the following segment, or the zero value after the last. gap means that records are missing in between.
func (h HistorySegment) Next() (next HistorySegment, gap bool) {
	s := nextInHistory(h.seg.log.list(true), h.seg)
	return HistorySegment{s}, s != nil && s.firstIndex != h.seg.sealed.Load().Index+1
}

// DamageAfter returns the offsets of the first known damage that ends after an offset, or math.MaxUint64. They are
// equal if it has only control records.
func (h HistorySegment) DamageAfter(offset uint64) (from, to uint64) {
	from, to = math.MaxUint64, math.MaxUint64
	for _, d := range h.seg.damaged() {
		if d.To > offset {
			from, to = min(from, d.From), min(to, d.To)
		}
	}
	return from, to
}

// Replay is Log.Replay for the segment, or with producers Log.ReplayProducers. It begins at or before an offset.
//
// Errors: ErrNoFrame if the segment was removed or replaced, or has damage that is known only now; *CorruptError if that
// could not be recorded; those of f and the disk.
func (h HistorySegment) Replay(offset uint64, producers bool, f func(protocol.Frame) error) error {
	s := h.seg
	if err := s.acquireFor(true); errors.Is(err, errGone) {
		return fmt.Errorf("%w: %s was removed", ErrNoFrame, s.path())
	} else if err != nil {
		return err
	}
	defer s.release()
	r := replay{seg: s, marks: index.Marked, f: f, w: window.New(s.file, 0)}
	defer r.w.Release()
	if producers {
		r.marks |= index.Producer
	}
	if offset > s.base {
		e, _, err := s.floor(index.ByOffset, offset)
		if err != nil {
			return err
		}
		r.from = max(e.Index, 1) - 1
	}
	end := s.log.writtenMark()
	err := r.run(s.limit(end))
	damage, found := errors.AsType[*CorruptError](r.damage)
	if !found {
		return err
	}
	err = s.recordDamage(&badFrameError{pos: damage.Pos, before: damage.Pos, why: damage.Err}, end)
	if s.damageAt(damage.Pos) == nil {
		return err
	}
	return fmt.Errorf("%w: %s is damaged", ErrNoFrame, s.path())
}
