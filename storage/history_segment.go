package storage

import (
	"cmp"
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

// Next returns the following segment, or the zero value after the last. gap means that records are missing in between.
func (h HistorySegment) Next() (next HistorySegment, gap bool) {
	s := nextInHistory(h.seg.log.list(true), h.seg)
	return HistorySegment{s}, s != nil && s.firstIndex != h.seg.sealed.Load().Index+1
}

// DamageAfter returns where the first known damage that ends after an offset begins, or math.MaxUint64.
func (h HistorySegment) DamageAfter(offset uint64) uint64 {
	first := uint64(math.MaxUint64)
	for _, d := range h.seg.damaged() {
		if d.To > offset {
			first = min(first, d.From)
		}
	}
	return first
}

// Replay is Log.Replay for the segment, or with producers Log.ReplayProducers. It begins at or before an offset.
//
// Errors: ErrNoFrame if the segment was removed or replaced; *CorruptError for damage that was not known; those of f and
// the disk.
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
	err := r.run(s.limit(s.log.writtenMark()))
	return cmp.Or(r.damage, err)
}
