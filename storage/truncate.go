package storage

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/vfs"
)

var errNoSuchIndex = errors.New("no frame with index")

// TruncateFrom removes the frames from index on, so that others can replace them. Use it only for a suffix that was
// never committed: pages that were sent to readers could otherwise change. It does nothing if the log ends before
// index.
//
// Durability: the removal is durable when it returns nil, before anything overwrites it, so a crash cannot leave a
// stale suffix after new frames. Errors: ErrFailed if the removal could not be completed.
func (l *Log) TruncateFrom(index uint64) error {
	for {
		if err := l.view().truncateFrom(index); !isGone(err) {
			return err
		}
	}
}

// truncateFrom is one attempt of TruncateFrom, and returns errGone if the log changed under the view. It finds the
// position before it takes the append lock, because that may verify frames. It refuses to remove frames that are known
// to be committed.
func (v view) truncateFrom(index uint64) error {
	l := v.log
	if _, err := l.State(); err != nil || l.shut.Load() {
		return cmp.Or(err, ErrClosed)
	}
	if index > v.written.Index || len(v.segments) == 0 {
		return nil
	}
	n := startingAfter(v.segments, index) - 1
	if n < 0 {
		return fmt.Errorf("storage: %s: truncate from index %d, the log begins at %d", l.dir, index, v.segments[0].firstIndex)
	}
	s, err := v.acquire(v.segments[n])
	if err != nil {
		return l.refused(err)
	}
	defer s.release()
	at, err := s.markBefore(index)
	if isCorrupt(err) || errors.Is(err, errNoSuchIndex) { // the log is at fault, and not the disk
		return cmp.Or(s.checkCurrent(), err)
	}
	if err != nil {
		return cmp.Or(s.checkCurrent(), l.refused(err))
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if err := v.checkWritable(); err != nil {
		return err
	}
	if n = positionOf(l.segments(), s.segment); n < 0 {
		return errGone
	}
	if err := l.checkUncommitted(s, index); err != nil {
		return fmt.Errorf("storage: %s: truncate from index %d, %w", l.dir, index, err)
	}
	if err := l.openActive(); err != nil {
		return l.refused(err)
	}
	if at.ts == 0 && n > 0 { // the frame before lies in an earlier segment
		at.ts = l.segments()[n-1].sealed.Load().lastTS
	}
	// A compacted segment cannot take appends, so it is removed whole.
	if s.gaps {
		return l.truncateBefore(n, at)
	}
	return l.truncateTo(s, at)
}

// checkUncommitted fails if the frame with that index, which is in s, is known to be committed. Only such frames are
// archived or compacted.
func (l *Log) checkUncommitted(s openSegment, index uint64) error {
	archive := l.inArchive()
	switch {
	case l.replica != nil && index <= l.replica.Committed():
		return fmt.Errorf("committed up to %d", l.replica.Committed())
	case len(archive) > 0 && lastIndexOf(archive) >= index:
		return fmt.Errorf("archived up to %d", lastIndexOf(archive))
	case s.gaps && (index > s.firstIndex || l.replica != nil):
		return fmt.Errorf("compacted up to %d", s.end.Index)
	}
	return nil
}

// markBefore returns the mark before the frame with index want or, if compaction removed that frame, before the next
// one. The append lock is not held.
//
// Errors: *CorruptError if that position lies inside known damage; those of the disk.
func (s openSegment) markBefore(want uint64) (m mark, err error) {
	e, _, err := s.findEntry(index.ByIndex, want-1)
	if err != nil {
		return m, err
	}
	m = mark{End: End{e.Offset, e.Index - 1}, seg: s.segment, pos: e.Pos}
	h := headerWalker{file: s.file, pos: m.pos, limit: s.end.size, damage: s.damaged()}
	defer h.release()
	for m.Index+1 < want && h.next() {
		i, afterDamage := m.Index+1, h.pos != m.pos
		// Frames may be missing before this one, so its index is read instead of counted.
		if s.gaps || afterDamage {
			if i, err = h.index(); err != nil {
				return m, err
			}
		}
		// The walk has skipped damage. If the wanted frame was in it, fail below. Otherwise move the mark past the damage.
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
		h.err = cmp.Or(s.damageAt(m.pos), fmt.Errorf("storage: %s: %w %d", s.path(), errNoSuchIndex, want))
	}
	return m, h.err
}

// truncateTo makes s the active segment and truncates it at m, after removing all later segments; mu is held.
//
// The manifest makes the truncation durable, and readers then get the shorter view. Only after that does the file change.
func (l *Log) truncateTo(s openSegment, m mark) error {
	if err := l.leaveJournal(); err != nil {
		return err
	}
	l.flushMu.Lock() // keeps a flush from recording an end that is about to be removed
	defer l.flushMu.Unlock()
	if err := l.giveUpTail(m.End); err != nil {
		return l.fail(err)
	}
	list := l.segments()
	n := positionOf(list, s.segment) + 1
	next := l.nextGeneration(list[:n:n])
	d := l.draftOf(next)
	d.reopened = s.segment
	if l.replica != nil {
		d.replica = l.replica.saved(next, min(l.Durable().Index, m.Index))
	}
	// If a crash comes before the file is cut, recovery completes the truncation from CutTo. The second write of the
	// manifest, below, clears it.
	l.manifest.CutTo = &m.pos
	gone, err := l.saveRemoving(d, list[n:])
	l.manifest.CutTo = nil
	if err != nil {
		return l.fail(err)
	}
	markTruncated(gone)
	err = errors.Join(l.publishTruncation(next, s, m), dropAll(gone))
	if err == nil {
		err = l.openActive()
	}
	if err == nil {
		err = s.space.Cut(m.pos, false, func() error { return truncateDurably(l.active.file, m.pos) })
	}
	if err == nil {
		err = l.writeManifest()
	}
	if err != nil {
		return l.fail(fmt.Errorf("truncate %s at %d: %w", s.path(), m.pos, err))
	}
	l.endMu.Lock()
	l.synced = l.written
	l.endMu.Unlock()
	return nil
}

// markTruncated notes on each segment that a truncation has removed it, and not retention. view.reseek needs that to
// tell that a cursor's offsets may now hold other messages.
func markTruncated(list []*segment) {
	for _, s := range list {
		s.truncated.Store(true)
	}
}

// giveUpTail prepares the removal of the frames after end. It writes out the buffer and releases the active segment. It
// also lowers the compacted offset and the end in ENDS, so that recovery does not take the removed frames for lost. The
// caller holds mu and flushMu.
func (l *Log) giveUpTail(end End) error {
	if err := l.active.file.(*bufferedFile).drain(); err != nil { // it may hold frames that stay
		return err
	}
	l.releaseActive()
	l.clean.Store(min(l.clean.Load(), end.Offset))
	return l.lowerEnd(end)
}

// publishTruncation shows readers the files that remain, and reopens s as the active segment that ends at m. It gets new
// descriptors and a new index, so the lookups of outdated readers see no change.
func (l *Log) publishTruncation(next *fileSet, s openSegment, m mark) error {
	s.mu.Lock() // no reader acquires s, or records what it has found in it, halfway through
	defer s.mu.Unlock()
	s.end, s.sealed = l.view().endOf(s.segment) // it may have been sealed since it was acquired
	kept := s.entriesBefore(m.pos)

	l.endMu.Lock()
	l.files.Store(next)
	s.segment.sealed.Store(nil)
	s.usage.Store(0)
	l.written = m
	l.journaled, l.bypassed, l.stored = 0, m.Index, 0 // only the truncation's flush makes the remaining frames durable
	if l.synced.Index >= m.Index {
		l.synced = m
	}
	if l.replica != nil {
		l.replica.truncated(m)
	}
	l.endMu.Unlock()

	s.forgetFrom(m.pos)
	if err := s.detachLocked(); err != nil {
		return err
	}
	s.indexStale = true
	return l.view().open(s.segment, kept)
}

// entriesBefore returns the index entries before the position pos, so that the index of a shortened segment need not be
// rebuilt from its start. It returns nil if they cannot be trusted: the segment has damage, or its index is unreadable
// or was never checked.
func (s openSegment) entriesBefore(pos int64) (entries []index.Entry) {
	// The index of an active segment is trusted. That of a segment which an older release has sealed has no checksum, so
	// its flags are unchecked until all frames are verified.
	unchecked := s.sealed && s.indexSum.Load() == 0 && s.unverified.Load() != nil
	if unchecked || len(s.damaged()) > 0 || index.Guard(func() { entries = s.indexPlace().Decode(s.index.Bytes()) }) != nil {
		return nil
	}
	return slices.DeleteFunc(entries, func(e index.Entry) bool { return e.Pos >= pos })
}

// forgetFrom discards what is known about the bytes from pos on, and about s as a whole. Otherwise it would apply to the
// frames that are appended there. mu and the append lock are held.
func (s openSegment) forgetFrom(pos int64) {
	left := slices.DeleteFunc(slices.Clone(s.damaged()), func(d manifest.Damage) bool { return d.Pos >= pos })
	s.damage.Store(&left)
	s.removeUnverified(byteRange{pos, math.MaxInt64})
	s.indexSum.Store(0)
	s.scanPointAt.Store(0)
	s.cold.Store(false)
	s.tombstones, s.cleanSince = 0, 0
	if s.sealed {
		s.firstTS = s.end.firstTS
	}
}

func truncateDurably(f vfs.File, size int64) error {
	if err := f.Truncate(size); err != nil {
		return err
	}
	return f.Sync()
}

// truncateBefore removes the segments from position n on, which begin at m, and starts a new empty one there. It is
// used when the cut falls at the start of a compacted segment, whose file cannot take appends. It first reserves the
// new segment's ID in the manifest, as replaceTail requires. The caller holds mu.
func (l *Log) truncateBefore(n int, m mark) error {
	if err := l.leaveJournal(); err != nil {
		return err
	}
	l.manifest.NextSegment++
	if err := l.writeManifest(); err != nil {
		return l.refused(err)
	}
	return l.replaceTail(l.segments()[:n], m, nil)
}

// replaceTail makes the log consist of sealed segments, which end at m, and a new active one; mu is held. The manifest
// has reserved its last id for that, so that recovery does not adopt the file. For a replica, terms replace the known
// ones, and everything up to m is committed.
//
// Durability: after a crash the log is the old one or the new one; the new one once it returns nil.
func (l *Log) replaceTail(sealed []*segment, m mark, terms []termStart) error {
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	if err := l.giveUpTail(m.End); err != nil {
		return l.fail(err)
	}
	tail, err := l.newSegment(l.manifest.NextSegment-1, m.End)
	if err != nil {
		return l.fail(err)
	}
	d := draft{files: l.nextGeneration(append(slices.Clip(sealed), tail)), end: m.Offset}
	if l.replica != nil {
		d.replica = &manifest.Replica{Terms: slices.Clone(terms), UpTo: m.Index, Trimmed: l.replica.trimmed.Load()}
	}
	removed := slices.DeleteFunc(slices.Clone(l.segments()), func(s *segment) bool { return positionOf(sealed, s) >= 0 })
	gone, err := l.saveRemoving(d, removed)
	if err != nil {
		return l.fail(errors.Join(err, tail.detach()))
	}
	markTruncated(gone)
	l.activate(tail)
	m.seg, m.pos = tail, 0

	l.endMu.Lock()
	l.files.Store(d.files)
	l.written, l.synced = m, m
	l.journaled, l.bypassed, l.stored = 0, 0, 0
	if r := l.replica; r != nil {
		r.terms, r.ends, r.commit, r.visible = terms, nil, m.Index, m
	}
	l.endMu.Unlock()

	l.store.noteError(dropAll(gone))
	return nil
}

// finishTruncation completes a truncation of s, the last segment, that a crash interrupted. The manifest records the
// new size before the file is cut. If the file is still longer, it is cut now, or the scan would bring the removed
// frames back.
func (r *recovery) finishTruncation(s *segment) (err error) {
	l, size := r.log, r.cutTo
	listed := l.manifest.Segments
	if size == nil || *size < 0 || r.files[s.walName()] <= *size || len(listed) == 0 || s.id != listed[len(listed)-1].ID {
		return nil
	}
	f, err := l.fs.OpenWrite(s.walName())
	if err != nil {
		return err
	}
	r.files[s.walName()] = *size
	return errors.Join(truncateDurably(f, *size), f.Close())
}
