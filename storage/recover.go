package storage

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/scan"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// OpenLog opens or creates the log in dir, and recovers it if it was not closed cleanly.
//
// Recovery verifies the last segment from its scan point on. Earlier frames are verified when they are first read.
// Let S be the highest index that any valid frame, a checkpoint or ENDS shows to be committed. Invalid bytes
// above S are a torn tail, which is copied to quarantine/ and truncated. Invalid bytes at or below S are damage:
// they stay in place, readers get an error, and later frames are kept. Recovery is idempotent.
//
// Errors: those of the disk, sealed.ErrNewer. A log with missing data opens read-only, and the report gives the reason.
func (s *Store) OpenLog(dir string, o LogOptions) (*Log, Report, error) {
	start := s.opts.Now()
	if err := s.journal.checkReopen(dir); err != nil {
		return nil, Report{}, err
	}
	// The directory is created only if it has no manifest. One with a manifest is already durable.
	if _, err := s.fs.Stat(path.Join(dir, manifestName)); err != nil {
		if err := vfs.MakeDir(s.fs, dir); err != nil {
			return nil, Report{}, err
		}
	}
	l := &Log{store: s, dir: dir, fs: openLogDir(s.fs, dir, ErrClosed), maxSegments: maxSegments, maxSegmentBytes: MaxSegmentBytes, maxKafkaSegmentBytes: maxKafkaSegmentBytes}
	l.SetOptions(o)
	l.term.Store(1)
	l.files.Store(newFileSet(0, nil, nil))
	r := recovery{log: l}
	err := r.run()
	if err == nil {
		err = s.register(l)
	}
	if err != nil {
		return nil, r.report, fmt.Errorf("storage: open %s: %w", dir, errors.Join(err, l.closeFiles()))
	}
	for _, seg := range l.segments() {
		if e := seg.sealed.Load(); e != nil && seg.gaps {
			l.gaps.Store(e.Offset) // the end of the last segment in which frames may be missing
		}
	}
	if l.readOnly == "" {
		l.takeSlot() // its entry in ENDS, the file that records each log's durable end
	}
	r.report.Epoch = l.epoch.Load()
	r.report.Elapsed = time.Duration(s.opts.Now() - start)
	return l, r.report, nil
}

// recovery is the state of one call of OpenLog.
type recovery struct {
	log      *Log
	report   Report
	segments []*segment       // of the log, until load has found all of them
	files    map[string]int64 // sizes of the files in the log's directory
	found    bool             // there was a manifest
	dirty    bool             // the manifest must be rewritten
	cutTo    *int64           // Manifest.CutTo as it was read
	overlong []*segment       // divided in place, and their files still have some of the moved frames

	reasons int             // number of reasons why the log is read-only
	missing missingSegments // the reasons that a trim can clear

	archive       manifest.Archive // the content of ARCHIVE
	archiveDamage string           // why ARCHIVE could not be read; empty if it could
	inArchive     map[string]int64 // sizes of the files in the archive's directory; nil = no archive
	archived      map[uint64]bool  // ids that ARCHIVE lists, and whether the archive's directory has their files

	checkpoint     uint64          // index that a checkpoint shows to have been durable
	badCheckpoints []*sealed.Error // newer checkpoints that cannot be used
}

// run recovers the log. It reads the manifest, the archive's list and the newest checkpoint, builds the list of
// segments, and finds the end of the last one. If a checkpoint or ENDS shows that the log once reached further,
// acknowledged data is missing, and the log becomes read-only. Otherwise run finishes interrupted work and saves the
// result in the manifest.
func (r *recovery) run() error {
	l := r.log
	list, err := l.fs.ReadDir(".")
	if err != nil {
		return err
	}
	r.files = make(map[string]int64, len(list))
	for _, e := range list {
		if !e.Dir {
			r.files[e.Name] = e.Size
		}
	}
	found, why, err := l.readManifest()
	if err == nil {
		err = r.archivedFiles(list)
	}
	if err == nil {
		err = r.newestCheckpoint()
	}
	if err != nil {
		return err
	}
	// findEnd completes an interrupted truncation (CutTo), so the next manifest must not record it.
	r.found, r.cutTo, l.manifest.CutTo = found, l.manifest.CutTo, nil
	if why != "" {
		r.report.SetAside = append(r.report.SetAside, why)
	}
	r.dirty = !found || why != ""
	l.epoch.Store(l.manifest.Epoch)
	l.clean.Store(l.manifest.Clean)
	if err := r.load(); err != nil {
		return err
	}
	for id := range r.archived { // an outdated manifest may not know that the archive has used these ids
		l.manifest.NextSegment = max(l.manifest.NextSegment, id+1)
	}
	// Find where the log ends, and compare that with what is known to have been durable.
	if err := r.findEnd(); err != nil {
		return err
	}
	if r.checkpoint > l.written.Index {
		r.readOnly("a checkpoint shows that index %d was durable, but the log ends at %d", r.checkpoint, l.written.Index)
	}
	if end := l.store.ends.Of(l.dir); end.Index > l.written.Index {
		r.readOnly("offsets up to %d were durable (index %d), the log ends at offset %d", end.Offset, end.Index, l.written.Offset)
	}
	if l.readOnly != "" { // change nothing, so that the next start finds the same state
		// If missing sealed segments are the only problem, a trim past them can make the log writable again.
		if r.reasons == len(r.missing.segments) && r.missing.segments[r.reasons-1] != l.written.seg {
			r.missing.finish = append(r.missing.finish, r.dropCheckpoints)
			l.missing = &r.missing
		}
		return nil
	}
	l.store.noteError(r.finishDivisions())
	if err := r.ignoreNoSpace(r.dropCheckpoints()); err != nil || !r.dirty {
		return err
	}
	return r.ignoreNoSpace(l.writeManifest())
}

// ignoreNoSpace lets a log open on a full disk. The first append writes the manifest; otherwise the next start repeats
// the recovery.
func (r *recovery) ignoreNoSpace(err error) error {
	if !vfs.NoSpace(err) {
		return err
	}
	r.log.store.noteError(fmt.Errorf("storage: %s was opened without saving the result of recovery: %w", r.log.dir, err))
	r.log.manifestDirty = true
	return nil
}

// load builds the log's list of segments from the manifest, and compares it with the files. A missing file makes the
// log read-only, and a file that is too short is recorded as damage. It then restores the archive, adopts files that
// are newer than the manifest, and quarantines other unlisted ones.
func (r *recovery) load() error {
	l := r.log
	if err := r.findSuccessors(); err != nil {
		return err
	}
	var list []*segment
	for _, e := range l.manifest.Segments {
		s := l.segmentOf(&e)
		size, ok := r.files[s.walName()]
		switch {
		case !ok && e.Sealed:
			if len(list) == 0 && r.archived[e.ID] { // retention has archived it since
				r.dirty = true
				continue
			}
			r.readOnly("segment %s, offsets [%d, %d), is missing", s.walName(), e.Base, e.EndOffset)
			r.damage(s, manifest.Damage{Segment: e.ID, EndPos: e.Size, From: e.Base, To: e.EndOffset, Kind: "file is missing"})
			if e.EndIndex >= e.FirstIndex {
				// A trim past it can make the log writable again.
				r.missing.segments = append(r.missing.segments, s)
			}
		case !ok:
			r.readOnly("segment %s is missing", s.walName())
			continue
		case e.Sealed && size < e.Size:
			if err := r.recordShortFile(s, size); err != nil {
				return err
			}
		// A file longer than its entry counts only if the manifest is current. An outdated one cannot prove that the rest
		// is surplus.
		case e.Sealed && e.Gaps && size > e.Size && !r.dirty:
			// A division in place was interrupted before it cut the file; finishDivisions does that.
			r.overlong = append(r.overlong, s)
		}
		list = append(list, s)
	}
	byID := make(map[uint64]*segment, len(list))
	for _, s := range list {
		byID[s.id] = s
	}
	for _, d := range l.manifest.Damage {
		if s := byID[d.Segment]; s != nil {
			r.damage(s, d)
		}
	}
	r.segments = list
	if !r.found {
		r.checkOrphanedIndex()
	}
	if err := r.restoreArchive(); err != nil {
		return err
	}
	err := r.resolveUnlisted()
	l.files.Store(l.withSegments(r.segments))
	return err
}

// checkOrphanedIndex makes a log without a manifest read-only if an index file shows that a later segment is missing. A
// lone index at offset 0 proves nothing, because a crash can leave one in a new log.
func (r *recovery) checkOrphanedIndex() {
	var wal, idx uint64
	for name := range r.files {
		if base, _, ok := parseStem(name, walSuffix); ok {
			wal = max(wal, base)
		} else if base, _, ok := parseStem(name, idxSuffix); ok {
			idx = max(idx, base)
		}
	}
	if idx > wal {
		r.readOnly("the manifest and the segment at offset %d are missing", idx)
	}
}

// recordShortFile scans a sealed segment whose file is too short, and records the missing part as damage.
func (r *recovery) recordShortFile(s *segment, size int64) (err error) {
	f, err := r.log.fs.Open(s.walName())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	sc := s.scanner(f, size)
	if err := sc.Run(); err != nil {
		return err
	}
	end := s.sealed.Load()
	pos := sc.Last.Pos
	r.damage(s, manifest.Damage{Segment: s.id, Pos: pos, EndPos: end.size, From: sc.Last.Offset, To: end.Offset,
		Kind: fmt.Sprintf("file has %d bytes of %d", size, end.size)})
	r.dirty = true
	return nil
}

// resolveUnlisted handles the log files that the manifest does not list. A file whose id the manifest had not assigned
// yet is newer than the manifest, and is adopted if it continues the log. Any other was left by a removal or rewrite,
// and is quarantined, never deleted.
func (r *recovery) resolveUnlisted() error {
	l := r.log
	listed := map[string]bool{}
	list := r.segments
	for _, s := range list {
		listed[s.walName()] = true
	}
	type file struct {
		base, id uint64
		name     string
	}
	var newer, old []file
	for name := range r.files {
		base, id, ok := parseStem(name, walSuffix)
		if !ok || listed[name] {
			continue
		}
		if id >= l.manifest.NextSegment {
			newer = append(newer, file{base, id, name})
		} else {
			old = append(old, file{base, id, name})
		}
	}
	// A successor of listed segments may be newer than the manifest, so its id must be counted as used.
	for _, s := range list {
		l.manifest.NextSegment = max(l.manifest.NextSegment, s.id+1)
	}
	slices.SortFunc(newer, func(a, b file) int { return cmp.Compare(a.id, b.id) })
	slices.SortFunc(old, func(a, b file) int { return strings.Compare(a.name, b.name) })
	for _, f := range newer {
		l.manifest.NextSegment = max(l.manifest.NextSegment, f.id+1)
		l.manifest.Closed = nil // the log has been written since that clean close
		r.dirty = true
		if r.leftover(f.base) { // it is from an unfinished rewrite, and cannot continue the log
			old = append(old, f)
			continue
		}
		ok, err := r.adopt(f.base, f.id)
		if err != nil {
			return err
		}
		if !ok {
			old = append(old, f)
		}
	}
	if l.readOnly != "" { // move nothing, so that the next start finds the same state
		return nil
	}
	for _, f := range old {
		if err := r.quarantine(f.name); err != nil {
			return err
		}
	}
	return nil
}

// leftover reports whether an unlisted file that begins at the offset base was left by an unfinished rewrite. It was if
// a listed segment other than the last has the same base, since such a file cannot continue the log.
func (r *recovery) leftover(base uint64) bool {
	list := r.segments
	_, found := slices.BinarySearchFunc(list, base, func(s *segment, base uint64) int { return cmp.Compare(s.base, base) })
	return found && base < list[len(list)-1].base
}

// adopt handles a segment file that is newer than the manifest, as after a crash during a roll. If its frames continue
// the log, it is appended to the list, the previous last segment is sealed, and adopt returns true. A file that leaves
// a gap, or whose position cannot be known, makes the log read-only, because data may be missing.
func (r *recovery) adopt(base, id uint64) (bool, error) {
	l := r.log
	list := r.segments
	s := &segment{log: l, id: id, base: base, firstIndex: 1}
	f, err := l.fs.Open(s.walName())
	if err != nil {
		return false, err
	}
	size := r.files[s.walName()]
	head := scan.New(f, size, base, 1)
	frame, _, err := head.FrameAt(0)
	if err = errors.Join(err, f.Close()); err != nil {
		return false, err
	}
	if frame != nil {
		if frame.Header().Offset() != base {
			return false, nil
		}
		s.firstIndex = frame.Index()
	}
	// Check that the file continues the last segment, which is sealed first.
	if n := len(list); n > 0 {
		last := list[n-1]
		if last.sealed.Load() == nil {
			if err := r.sealAt(last, base, s.firstIndex, frame != nil); err != nil {
				return false, err
			}
		}
		end := last.sealed.Load()
		if frame == nil {
			if last.firstIndex == end.Index+1 { // both segments are empty, left by failed attempts to create one
				last.sealed.Store(nil)
				last.usage.Store(0)
				return false, nil
			}
			s.firstIndex = end.Index + 1
		}
		if end.Offset != base || end.Index+1 != s.firstIndex {
			r.readOnly("%s does not follow %s, which ends at offset %d, index %d", s.walName(), last.walName(), end.Offset, end.Index)
			return false, nil
		}
	} else if frame == nil && (size > 0 || base > 0) {
		r.readOnly("%s is damaged at its start, and no manifest gives its position", s.walName())
		return false, nil
	}
	r.segments = append(list, s)
	return true, nil
}

// sealAt scans a segment that a newer file follows, and seals it where its frames end. If the newer file has a frame
// (known), offset and index are those of that frame. Unreadable bytes at the end of s were then durable, and count as
// damage instead of a torn tail.
func (r *recovery) sealAt(s *segment, offset, index uint64, known bool) error {
	sc, err := r.scanSegment(s, 0)
	if err != nil {
		return err
	}
	end := sealedEnd{End: End{sc.Last.Offset, sc.Last.Index}, size: sc.Last.Pos, firstTS: sc.First, lastTS: sc.Last.TS}
	for _, h := range sc.Holes {
		d := manifest.Damage{Segment: s.id, Pos: h.Pos, EndPos: h.End, From: h.Before.Offset, To: h.Next, Kind: h.Why.Error()}
		if h.Tail && known { // a later segment has frames, so these were durable
			end.Offset, end.Index, end.size = offset, index-1, h.End
			d.To = offset
		} else if h.Tail {
			continue
		}
		r.damage(s, d)
	}
	s.sealed.Store(&end)
	r.dirty = true
	return nil
}

// quarantine moves a file that the log cannot use into quarantine/, under a name that is still free, and notes that in
// the report. The file is kept because it may hold messages that an operator wants to recover. Its index is deleted,
// since it can be rebuilt.
func (r *recovery) quarantine(name string) error {
	if err := vfs.MakeDir(r.log.fs, QuarantineDir); err != nil {
		return err
	}
	first := path.Join(QuarantineDir, path.Base(name))
	to := first
	for n := 1; ; n++ { // never overwrite a quarantined file
		if _, err := r.log.fs.Stat(to); errors.Is(err, fs.ErrNotExist) {
			break
		} else if err != nil {
			return err
		}
		to = fmt.Sprintf("%s.%d", first, n)
	}
	if err := r.log.fs.Rename(name, to); err != nil {
		return err
	}
	delete(r.files, name)
	r.report.SetAside = append(r.report.SetAside, name)
	if idx := strings.TrimSuffix(name, walSuffix) + idxSuffix; idx != name {
		if err := ignoreMissing(r.log.fs.Remove(idx)); err != nil { // derived
			return err
		}
	}
	return errors.Join(r.log.fs.SyncDir(QuarantineDir), r.log.fs.SyncDir(path.Dir(name)))
}

// writeIndex replaces the index file of s. If that fails, the first reader rebuilds the index, in memory if necessary.
func (r *recovery) writeIndex(s *segment, b *index.Builder) {
	err := b.Write(false)
	s.indexStale = err != nil
	r.log.store.noteError(err)
}

// findEnd sets the log's written and durable ends. The manifest gives them if the last segment is sealed, or was closed
// cleanly and has not changed size since; such frames are verified later, when they are first read. Otherwise it
// finishes any interrupted truncation, and scans the last segment.
func (r *recovery) findEnd() error {
	l := r.log
	list := l.segments()
	if len(list) == 0 {
		r.report.Clean = true
		return nil
	}
	s := list[len(list)-1]
	if end := s.sealed.Load(); end != nil {
		l.written = mark{End: end.End, seg: s, pos: end.size, ts: end.lastTS}
		l.synced = l.written
		return nil
	}
	if c := l.manifest.Closed; c != nil && r.files[s.walName()] == c.Size { // larger: it was appended to since
		s.firstTS = c.FirstTS
		l.written = mark{End: End{c.Offset, c.Index}, seg: s, pos: c.Size, ts: c.LastTS}
		l.synced = l.written
		s.space.Found(c.Size)
		s.deferVerification(c.Size)
		r.report.Clean = true
		return nil
	}
	if err := r.finishTruncation(s); err != nil {
		return err
	}
	return r.scanTail(s)
}

// scanTail finds the end of the last segment after an unclean stop. Unreadable bytes among the frames known to be
// committed are recorded as damage. Those after them are a torn tail, an append that the crash interrupted, and are
// quarantined and truncated. If committed frames are missing, or the end cannot be decided, the log becomes read-only,
// and its file is left as it was found.
func (r *recovery) scanTail(s *segment) error {
	l := r.log
	committed := max(s.firstIndex-1, r.checkpoint, l.store.ends.Of(l.dir).Index)
	// The file is shorter than at its last clean close, when all its frames were durable.
	if c := l.manifest.Closed; c != nil && r.files[s.walName()] < c.Size {
		committed = max(committed, c.Index)
	}
	scanned, err := r.scanSegment(s, committed)
	if err != nil {
		return err
	}
	r.clearDamage(s) // the scan supersedes it
	sc := scanned.Scan
	committed = max(committed, sc.Committed)
	keep, torn := r.classifyHoles(s, sc, committed)
	// Claims comes from frames after the hole that may only be part of a message's body. If they are real, the tail was
	// durable and must not be cut.
	if sc.GaveUp || torn != nil && sc.Claims > torn.Before.Index {
		r.readOnly("%s is damaged after %d, and the data that follows may or may not belong to the log", s.walName(), keep.pos)
	}
	if keep.Index < committed {
		r.readOnly("%s was emptied or truncated, or a later segment is missing: frames up to index %d were settled, the log ends at index %d", s.walName(), committed, keep.Index)
	}
	keep.seg = s
	s.firstTS = sc.First
	l.written, l.synced = keep, keep
	if l.readOnly != "" { // the remaining steps are put off until a trim makes the log writable again
		// The index is not rebuilt in that step, because readers may have opened and checked it by then.
		r.missing.finish = append(r.missing.finish, func() error {
			if torn != nil {
				if err := r.quarantineTail(s, sc, *torn); err != nil {
					return err
				}
			}
			return r.syncTail(s, keep, torn != nil)
		})
		return nil
	}
	if torn != nil {
		err := r.quarantineTail(s, sc, *torn)
		if vfs.NoSpace(err) {
			r.readOnly("the disk is full: cannot quarantine %d bytes after the last valid frame", r.report.TornBytes)
			r.report.TornBytes, r.report.TornFrames = 0, 0
			return nil
		}
		// The index still has entries for the removed frames, so it is rebuilt.
		if err == nil && r.report.TornFrames > 0 {
			err = r.reindex(s, scanned.kept, keep.pos)
		}
		if err != nil {
			return err
		}
	}
	return r.syncTail(s, keep, torn != nil)
}

// classifyHoles records the holes at or below the committed index as damage. The first hole above it starts the torn
// tail, which includes everything after it. keep is the end of the frames that remain.
func (r *recovery) classifyHoles(s *segment, sc *scan.Scan, committed uint64) (keep mark, torn *scan.Hole) {
	keep = mark{End: End{s.base, s.firstIndex - 1}}
	if sc.Frames > 0 {
		keep = mark{End: End{sc.Last.Offset, sc.Last.Index}, pos: sc.Last.Pos, ts: sc.Last.TS}
	}
	for i := range sc.Holes {
		h := &sc.Holes[i]
		if h.Before.Index+1 > committed {
			return mark{End: End{h.Before.Offset, h.Before.Index}, pos: h.Pos, ts: h.Before.TS}, h
		}
		d := manifest.Damage{Segment: s.id, Pos: h.Pos, EndPos: h.End, From: h.Before.Offset, To: h.Next, Kind: h.Why.Error()}
		if h.Tail {
			r.readOnly("frames up to index %d were committed, but those after index %d cannot be read", committed, h.Before.Index)
			d.To = h.Before.Offset + 1 // no intact frame follows to show where the lost offsets end
			keep = mark{End: End{h.Before.Offset, h.Before.Index}, pos: h.Pos, ts: h.Before.TS}
		}
		r.damage(s, d)
		r.dirty = true
	}
	return keep, nil
}

// syncTail ends the recovery of the last segment: it truncates a torn tail after keep, and flushes the file. It raises
// the log's epoch if readers may have seen frames that are now gone, which is so after a torn tail and in any log that
// shows frames before their flush. The new epoch tells readers that those offsets may be reused.
func (r *recovery) syncTail(s *segment, keep mark, torn bool) (err error) {
	l := r.log
	// A manifest without a ceiling is from a version that kept no ENDS. If that version crashed, nothing shows whether an
	// empty segment was always empty or has lost its frames.
	unproven := !l.store.WasClean() && r.found && l.manifest.Ceiling == 0 && l.manifest.Closed == nil && keep.pos == 0
	if !l.durable.Load() || torn || unproven {
		l.epoch.Add(1)
		r.report.LostSuffix = true
	}
	f, err := l.fs.OpenWrite(s.walName())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if r.report.TornBytes > 0 {
		if err := f.Truncate(keep.pos); err != nil {
			return err
		}
	}
	if err := f.Sync(); err != nil {
		return err
	}
	size, err := f.Size()
	if err != nil {
		return err
	}
	s.space.Found(size)
	l.manifest.Closed = nil
	r.dirty = true
	return nil
}

// quarantineTail copies the bytes from the hole to the last nonzero byte into quarantine/; syncTail then truncates
// them. That includes intact frames after the hole, none of which is known to be committed.
func (r *recovery) quarantineTail(s *segment, sc *scan.Scan, h scan.Hole) (err error) {
	f, err := r.log.fs.Open(s.walName())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	// Find where the torn bytes end. If intact frames follow the hole, they are included.
	end := h.End
	if !h.Tail {
		end = sc.Pos
		if last := sc.Holes[len(sc.Holes)-1]; last.Tail {
			end = last.End
		}
		r.report.TornFrames = int64(sc.Last.Index - h.Before.Index)
	}
	r.report.TornBytes = end - h.Pos
	if err := vfs.MakeDir(r.log.fs, QuarantineDir); err != nil {
		return err
	}
	name := path.Join(QuarantineDir, fmt.Sprintf("%s.%d.torn", s.walName(), h.Pos))
	if err := ignoreMissing(r.log.fs.Remove(name)); err != nil { // left by an interrupted recovery
		return err
	}
	if err := vfs.CopyRange(r.log.fs, f, h.Pos, end-h.Pos, name); err != nil {
		return err
	}
	if err := errors.Join(r.log.fs.SyncDir(QuarantineDir), r.log.fs.SyncDir(".")); err != nil {
		return err
	}
	left := slices.DeleteFunc(slices.Clone(s.damaged()), func(d manifest.Damage) bool { return d.Pos >= h.Pos })
	s.damage.Store(&left)
	return nil
}
