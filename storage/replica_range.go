package storage

import (
	"fmt"
	"sort"

	"github.com/millrace-mq/millrace/storage/diskwatch"
	"github.com/millrace-mq/millrace/storage/index"
)

// Estimate returns the last index, and the size, of about limit bytes of frames from index from on. It goes by the
// average frame size of their segment and does no I/O.
func (r *Replica) Estimate(from uint64, limit int64) (last uint64, size int64) {
	v := r.log.view()
	s := v.segmentForIndex(from)
	if s == nil {
		return from, 0
	}
	end, _ := v.endOf(s)
	if end.Index < max(from, s.firstIndex) {
		return from, 0
	}
	average := max(1, end.size/int64(end.Index-s.firstIndex+1))
	last = min(end.Index, from+uint64(max(1, limit/average))-1)
	return last, int64(last-from+1) * average
}

// Cold reports whether reading the frame at index would first open its segment, which takes seconds if its index
// must be rebuilt.
func (r *Replica) Cold(index uint64) bool {
	s := r.log.files.Load().segmentForIndex(index)
	return s != nil && s.cold.Load()
}

// Range returns the frames from index from to index to, or as many of them as lie in one segment and take about limit
// bytes, and the index of the last one. Unlike Log.Next it includes hidden and uncommitted frames.
//
// Ownership: as for any Section, except that a truncation changes the bytes of uncommitted frames.
// Errors: ErrNoFrame before First or after the written end; *CorruptError; those of the disk.
func (r *Replica) Range(from, to uint64, limit int64) (section Section, last uint64, err error) {
	last, err = withView(r.log, func(v view) (last uint64, err error) {
		section.Release() // of an outdated attempt
		section, last, err = r.rangeOf(v, from, to, limit)
		return last, err
	})
	return section, last, err
}

// rangeOf implements Range for one view of the log. It refuses a compacted segment, whose frames a follower must get in
// a snapshot. On success the section keeps the segment open until it is released.
func (r *Replica) rangeOf(v view, from, to uint64, limit int64) (Section, uint64, error) {
	seg := v.segmentForIndex(from)
	if seg == nil || seg.gaps || from < seg.firstIndex || from > to || to > v.written.Index {
		return Section{}, 0, fmt.Errorf("%w: indexes %d to %d of %s", ErrNoFrame, from, to, r.log.dir)
	}
	s, err := v.acquire(seg)
	if err != nil {
		return Section{}, 0, err
	}
	s.cold.Store(false) // the segment has been opened, so later reads of it are not slow; see Cold
	section, last, err := r.rangeIn(s, from, min(to, s.end.Index), limit)
	if err != nil {
		s.release()
	}
	return section, last, err
}

// rangeIn returns the section of s with the frames from index from to index to, and the index of its last frame. A
// range above limit bytes is cut short at an index entry, but keeps at least one frame. The section is sent without
// being read, so rangeIn first makes sure that it is verified, undamaged and readable.
func (r *Replica) rangeIn(s openSegment, from, to uint64, limit int64) (Section, uint64, error) {
	start, err := r.positionAfter(s, from-1)
	if err != nil {
		return Section{}, 0, err
	}
	end, err := r.positionAfter(s, to)
	if err != nil {
		return Section{}, 0, err
	}
	if end-start > limit {
		e, at, err := s.findEntry(index.ByPos, uint64(start+limit))
		if err == nil && e.Pos <= start && at+1 < s.index.Len() { // the first frame alone exceeds the limit
			e, err = s.index.At(at + 1)
		}
		if err != nil {
			return Section{}, 0, err
		}
		if e.Pos > start && e.Pos < end {
			end, to = e.Pos, e.Index-1
		}
	}
	if err := s.verifyRange(start, end); err != nil {
		return Section{}, 0, err
	}
	for _, d := range s.damaged() {
		if d.Pos < end && d.EndPos > start {
			return Section{}, 0, s.damageAt(d.Pos)
		}
	}
	// A read that fails while it is sent ends the connection to the follower, which all partitions share.
	if err := diskwatch.Check(s.file, start, end-start); err != nil {
		return Section{}, 0, err
	}
	return Section{Size: end - start, pos: start, files: s.descriptors}, to, nil
}

// positionAfter returns the file position in s at which the frame with this index ends, or 0 for an index before s. The
// replica remembers where its recent appends end, so sending new frames needs no read. Any other position is found
// through the index and the frames' headers.
func (r *Replica) positionAfter(s openSegment, index uint64) (int64, error) {
	if index < s.firstIndex {
		return 0, nil
	}
	r.log.endMu.Lock()
	m := r.visible
	if i := sort.Search(len(r.ends), func(i int) bool { return r.ends[i].Index >= index }); i < len(r.ends) && r.ends[i].Index == index {
		m = r.ends[i]
	}
	r.log.endMu.Unlock()
	if m.Index == index && m.seg == s.segment {
		return m.pos, nil
	}
	m, err := s.markBefore(index + 1)
	return m.pos, s.recordDamage(err)
}
