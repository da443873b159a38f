package storage

import (
	"cmp"
	"errors"
	"fmt"
	"math"

	"github.com/millrace-mq/millrace/storage/index"
)

// errTruncated ends a replay whose frames may have changed. Only a former leader's replay can meet a truncation.
var errTruncated = errors.New("storage: the log was truncated during the replay")

// truncatedSince reports whether frames were removed or replaced since the written end was at the mark.
func (l *Log) truncatedSince(written mark) bool {
	return l.writtenMark().truncations != written.truncations
}

// TruncateFrom removes the frames from index on, so that others can replace them. Use it only for a suffix that was
// never committed: pages that were sent to readers could otherwise change. It does nothing if the log ends before
// index.
//
// Durability: the removal is durable when it returns nil, before anything overwrites it, so a crash cannot leave a
// stale suffix after new frames. Errors: ErrFailed if the removal could not be completed.
func (l *Log) TruncateFrom(index uint64) error {
	if s := l.segmentForIndex(index); s != nil && index <= l.Written().Index && !l.shut.Load() {
		if err := s.verifyAtIndex(index); err != nil {
			return l.refused(err)
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkWritable(); err != nil {
		return err
	}
	list := *l.segments.Load()
	if index > l.writtenMark().Index || len(list) == 0 {
		return nil
	}
	if l.replica != nil && index <= l.replica.Committed() {
		return fmt.Errorf("storage: %s: truncate from index %d, committed up to %d", l.dir, index, l.replica.Committed())
	}
	if index < list[0].firstIndex {
		return fmt.Errorf("storage: %s: truncate from index %d, the log begins at %d", l.dir, index, list[0].firstIndex)
	}
	if a := l.inArchive(); len(a) > 0 && a[len(a)-1].sealed.Load().Index >= index { // only committed frames are archived
		return fmt.Errorf("storage: %s: truncate from index %d, archived up to %d", l.dir, index, a[len(a)-1].sealed.Load().Index)
	}
	if err := l.openActive(); err != nil {
		return l.refused(err)
	}
	list = *l.segments.Load()
	n := len(list) - 1
	for list[n].firstIndex > index {
		n--
	}
	if list[n].gaps && index > list[n].firstIndex { // only committed frames are compacted
		return fmt.Errorf("storage: %s: truncate from index %d, compacted up to %d", l.dir, index, list[n].sealed.Load().Index)
	}
	at, err := l.markBefore(list[n], index)
	if err != nil {
		return err
	}
	return l.truncateTo(list, n, at)
}

// markBefore returns the mark before the frame with index want or, if compaction removed that frame, before the next
// one.
//
// Errors: *CorruptError if that position lies inside known damage; those of the disk.
func (l *Log) markBefore(s *segment, want uint64) (m mark, err error) {
	if err := s.acquire(); err != nil {
		return m, err
	}
	defer s.release()
	m = mark{End: End{s.base, s.firstIndex - 1}, seg: s}
	e, at, err := s.index.Floor(index.ByIndex, want-1)
	if err != nil {
		return m, err
	}
	if at >= 0 {
		m.Offset, m.Index, m.pos = e.Offset, e.Index-1, e.Pos
	}
	h := headerWalker{file: s.file, pos: m.pos, limit: l.segmentEnd(s).size, damage: s.damaged()}
	defer h.release()
	for m.Index+1 < want && h.next() {
		i, afterDamage := m.Index+1, h.pos != m.pos
		if s.gaps || afterDamage {
			if i, err = h.index(); err != nil {
				return m, err
			}
		}
		if afterDamage && !s.gaps {
			if i > want {
				break
			}
			m.End, m.pos, m.ts = End{h.head.Offset(), i - 1}, h.pos, max(m.ts, e.TS)
		}
		if i >= want {
			return m, nil
		}
		m.Index = i
		m.Offset = h.head.Offset() + uint64(h.head.RecordCount())
		m.pos, m.ts = h.end(), h.head.Timestamp()
	}
	if h.err == nil && m.Index+1 != want && !s.gaps {
		h.err = cmp.Or(s.damageAt(m.pos), fmt.Errorf("storage: %s: no frame with index %d", s.path(), want))
	}
	return m, h.err
}

// truncateTo makes list[n] the active segment and truncates it at m, after deleting all later segments; mu is held.
func (l *Log) truncateTo(list []*segment, n int, m mark) error {
	if err := l.leaveJournal(); err != nil {
		return err
	}
	s := list[n]
	if m.ts == 0 && m.Index > 0 { // the frame before lies in an earlier segment
		if n > 0 {
			m.ts = list[n-1].sealed.Load().lastTS
		}
	}
	l.flushMu.Lock() // keeps a flush from recording an end that is about to be removed
	defer l.flushMu.Unlock()
	if err := l.lowerEnd(m.End); err != nil {
		return l.fail(err)
	}
	l.active.release()
	l.active = nil
	l.clean.Store(min(l.clean.Load(), m.Offset))
	kept := list[: n+1 : n+1]
	again := &segment{log: l, id: s.id, base: s.base, firstIndex: s.firstIndex, firstTS: s.firstTS}
	if e := s.sealed.Load(); e != nil {
		again.firstTS, again.indexStale = e.firstTS, true // the index of a sealed segment may not have been compared with its frames
		again.space.Found(e.size)                         // before the preallocator can see it, which would start at position 0
		kept = append(list[:n:n], again)
	} else {
		again = s
	}
	l.deleting = append(l.deleting, list[n+1:]...)
	if l.replica != nil {
		l.replica.truncatingTo = m.Index
	}
	l.manifest.CutTo = &m.pos
	err := l.writeManifestOf(kept, 0)
	if m.pos < again.scanPointAt.Load() {
		again.scanPointAt.Store(0)
	}
	m.seg = again
	l.publishTruncation(kept, m, s) // also after an error, because the manifest may have changed
	if err != nil {
		return l.fail(err)
	}
	for _, gone := range list[n+1:] {
		if err := gone.drop(); err != nil {
			return l.fail(err)
		}
	}
	if again != s { // sealed files are open for reading only
		if err := s.retire(); err != nil {
			return l.fail(err)
		}
	}
	if err := l.openActive(); err != nil {
		return l.fail(err)
	}
	err = again.space.Cut(m.pos, false, func() error {
		if err := again.file.Truncate(m.pos); err != nil {
			return err
		}
		return again.file.Sync()
	})
	if err == nil {
		again.replaceDamage(m.pos, math.MaxInt64, nil) // or it would apply to the frames that are appended there
		err = l.cutActiveIndex(m.pos)
	}
	l.manifest.CutTo = nil
	if err == nil {
		err = l.writeManifest()
	}
	if err != nil {
		return l.fail(fmt.Errorf("truncate %s at %d: %w", again.path(), m.pos, err))
	}
	l.endMu.Lock()
	l.synced = l.written
	l.endMu.Unlock()
	return nil
}

// publishTruncation shows readers the remaining segments together with their new end, which was in the segment old. The
// last segment has no other record of its size, so it would look empty if it were published earlier.
func (l *Log) publishTruncation(kept []*segment, end mark, old *segment) {
	l.endMu.Lock()
	defer l.endMu.Unlock()
	l.segments.Store(&kept)
	l.truncations++
	end.truncations = l.truncations
	l.written = end
	l.journaled, l.bypassed, l.stored = 0, end.Index, 0 // only the truncation's flush makes the remaining frames durable
	if l.synced.Index > end.Index {
		l.synced = end
	}
	if l.replica != nil {
		l.replica.truncated(end, old)
	}
}

// finishTruncation completes a truncation of s, the last segment, that a crash interrupted.
func (r *recovery) finishTruncation(s *segment) (err error) {
	l, size := r.log, r.cutTo
	named := l.manifest.Segments
	if size == nil || *size < 0 || r.files[s.walName()] <= *size || len(named) == 0 || s.id != named[len(named)-1].ID {
		return nil
	}
	f, err := l.fs.OpenWrite(s.walName())
	if err != nil {
		return err
	}
	if err = f.Truncate(*size); err == nil {
		r.files[s.walName()], err = *size, f.Sync()
	}
	return errors.Join(err, f.Close())
}

// cutActiveIndex drops the index entries from pos on.
func (l *Log) cutActiveIndex(pos int64) error {
	x := l.active.index
	at := -1
	var err error
	if pos > 0 {
		_, at, err = x.Floor(index.ByPos, uint64(pos-1))
	}
	if err = errors.Join(err, x.Cut(at+1)); err != nil {
		return err
	}
	last, _, err := x.Floor(index.ByPos, math.MaxUint32)
	l.active.lastEntry = last.Pos
	return err
}
