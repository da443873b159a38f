package storage

import (
	"fmt"
	"math"

	"github.com/millrace-mq/millrace/protocol"
)

// HistorySegment names one version of a segment in a History. It keeps no file open.
type HistorySegment struct{ seg *segment }

// Archived returns the segment of a section, and whether it is one that only the archive has.
func (s *Section) Archived() (HistorySegment, bool) {
	if s.files == nil {
		return HistorySegment{}, false
	}
	seg := s.files.owner
	seg.mu.Lock()
	defer seg.mu.Unlock()
	return HistorySegment{seg}, seg.archiveOnly
}

// Cleaned reports whether compaction by key has examined all of the segment. It can also stop in the middle of one.
func (h HistorySegment) Cleaned() bool {
	h.seg.log.mu.Lock()
	defer h.seg.log.mu.Unlock()
	return h.seg.cleanSince != 0 && h.seg.cleanSince != neverClean
}

// Next returns the following segment, or the zero value after the last. gap means that records are missing in between.
func (h HistorySegment) Next() (next HistorySegment, gap bool) {
	end, list := h.seg.sealed.Load(), h.seg.log.files.Load().history
	if end == nil {
		return HistorySegment{}, false
	}
	i := max(startingAfter(list, end.Index), positionOf(list, h.seg)+1) // the segment may be empty, or no longer listed
	if i == len(list) {
		// Unless it is the last, a merged segment has replaced it together with its successors.
		return HistorySegment{}, i > 0 && list[i-1] != h.seg
	}
	return HistorySegment{list[i]}, list[i].firstIndex != end.Index+1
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
// Errors: ErrNoFrame if the segment was removed or replaced, if the log was truncated meanwhile, or for damage that is known
// only now; *CorruptError if that could not be recorded; those of f and the disk.
func (h HistorySegment) Replay(offset uint64, producers bool, f func(protocol.Frame) error) error {
	v := h.seg.log.view()
	r := replay{view: v, offset: offset, marks: marksOf(producers), f: f}
	err := r.segment(h.seg)
	switch {
	case isGone(err):
		return fmt.Errorf("%w: %s was removed or truncated", ErrNoFrame, h.seg.path())
	case r.damage == nil:
		return err
	case h.seg.damageAt(r.damage.Pos) == nil: // the damage could not be recorded
		return r.damage
	}
	return fmt.Errorf("%w: %s is damaged", ErrNoFrame, h.seg.path())
}
