package storage

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"path"
	"slices"

	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/scan"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// archivedFiles loads ARCHIVE and the listing of the archive's directory, for restoreArchive to compare. list is the
// listing of the log's directory; without an archive there, nothing is read. Archived segments without any ARCHIVE file
// count as damage to ARCHIVE, so that the list is rebuilt from them.
func (r *recovery) archivedFiles(list []vfs.Entry) error {
	if !slices.ContainsFunc(list, func(e vfs.Entry) bool { return e.Dir && e.Name == archiveDir }) {
		return nil
	}
	var err error
	if r.archive, r.archiveDamage, err = r.log.readArchive(); err != nil {
		return err
	}
	files, err := r.log.fs.ReadDir(archiveDir)
	if err != nil {
		return err
	}
	r.inArchive = make(map[string]int64, len(files))
	for _, e := range files {
		r.inArchive[e.Name] = e.Size
		if path.Ext(e.Name) == walSuffix && len(r.archive.Segments) == 0 && r.archiveDamage == "" && !r.hasFileOrPrev(archiveName) {
			r.archiveDamage = archiveName + " is missing" // for example, a copy of the directory omitted it
		}
	}
	r.archived = make(map[uint64]bool, len(r.archive.Segments))
	for _, e := range r.archive.Segments {
		_, inArchiveDir := r.inArchive[stem(e.Base, e.ID)+walSuffix]
		r.archived[e.ID] = inArchiveDir
	}
	return nil
}

// hasFileOrPrev reports whether the log's directory has name or name.prev.
func (r *recovery) hasFileOrPrev(name string) bool {
	_, ok := r.files[name]
	_, prev := r.files[name+".prev"]
	return ok || prev
}

// restoreArchive builds the archive's segment list, finishes interrupted moves and deletions, and handles unlisted
// files. The log's own segment list must be loaded first.
func (r *recovery) restoreArchive() error {
	l := r.log
	dirty := r.archiveDamage != ""
	kept := map[uint64]bool{}
	for _, s := range r.segments {
		kept[s.id] = true
	}
	var list, moving []*segment
	for i := range r.archive.Segments {
		e := &r.archive.Segments[i]
		name := stem(e.Base, e.ID) + walSuffix
		_, inLogDir := r.files[name]
		size, inArchiveDir := r.inArchive[name]
		// Drop the entry if its archiving did not complete. That is so if the log still lists the segment. Without a
		// manifest, a file that is not in the archive's directory is assumed to be the log's too.
		if kept[e.ID] || !inArchiveDir && !r.found {
			dirty = true
			continue
		}
		s := l.segmentOf(e)
		s.archiveOnly = true
		// moved tells readers to look in the archive's directory. A missing file counts as moved.
		s.moved.Store(inArchiveDir || !inLogDir)
		switch {
		case inArchiveDir && size < e.Size:
			r.damageArchived(s, manifest.Damage{Segment: e.ID, Pos: size, EndPos: e.Size, From: e.Base, To: e.EndOffset, Kind: fmt.Sprintf("file has %d bytes of %d", size, e.Size)})
		case inArchiveDir && inLogDir: // the rename's new entry became durable before the old one was removed
			r.archive.Removing = append(r.archive.Removing, e.ID)
		case inLogDir: // the crash came before the rename, which is done below
			moving = append(moving, s)
			delete(r.files, name)
		case !inArchiveDir:
			r.damageArchived(s, manifest.Damage{Segment: e.ID, EndPos: e.Size, From: e.Base, To: e.EndOffset, Kind: "file is missing"})
		}
		list = append(list, s)
	}
	for _, d := range r.archive.Damage {
		if i := slices.IndexFunc(list, func(s *segment) bool { return s.id == d.Segment }); i >= 0 {
			r.damageArchived(list[i], d)
		}
	}
	l.publishArchive(list)
	if l.readOnly != "" { // change nothing, so that the next start finds the same state
		return nil
	}
	l.moveToArchive(moving)
	if err := r.finishDeletions(); err != nil {
		return err
	}
	adopted, err := r.strayArchived()
	if err != nil || !dirty && !adopted {
		return err
	}
	return r.ignoreNoSpace(l.writeArchive(l.inArchive()))
}

// damageArchived records damage of an archived segment, unless a known damaged range already covers it.
func (r *recovery) damageArchived(s *segment, d manifest.Damage) {
	if d.EndPos > 0 && slices.ContainsFunc(s.damaged(), func(old manifest.Damage) bool { return old.Pos <= d.Pos && d.EndPos <= old.EndPos }) {
		return
	}
	r.damage(s, d)
}

// finishDeletions removes the files that a crash left behind, in the log's directory and in the archive. Those are the
// files of the segments that MANIFEST or ARCHIVE marks as being removed, and index files without a log file. It never
// removes a file of a segment that is still listed for its directory.
func (r *recovery) finishDeletions() error {
	removing := map[uint64]bool{}
	for _, id := range slices.Concat(r.log.manifest.Removing, r.archive.Removing) {
		removing[id] = true
	}
	for _, s := range r.segments {
		delete(removing, s.id)
	}
	// remove deletes the leftover files of one directory, and syncs it if there were any.
	remove := func(files map[string]int64, dir string, listed func(id uint64) bool) error {
		n := 0
		for _, name := range slices.Sorted(maps.Keys(files)) { // in a fixed order, so that simulations are repeatable
			base, id, isLog := parseStem(name, walSuffix)
			isIndex := false
			if !isLog {
				base, id, isIndex = parseStem(name, idxSuffix)
			}
			isSegmentFile := isLog || isIndex
			if !isSegmentFile || listed(id) {
				continue
			}
			_, hasLog := files[stem(base, id)+walSuffix]
			orphanedIndex := isIndex && !hasLog
			if !removing[id] && !orphanedIndex {
				continue
			}
			if err := ignoreMissing(r.log.fs.Remove(path.Join(dir, name))); err != nil {
				return err
			}
			delete(files, name)
			n++
		}
		if n == 0 {
			return nil
		}
		return r.log.fs.SyncDir(dir)
	}
	kept, archived := map[uint64]bool{}, map[uint64]bool{}
	for _, s := range r.segments {
		kept[s.id] = true
	}
	for _, e := range r.archive.Segments {
		archived[e.ID] = true
	}
	if err := remove(r.files, ".", func(id uint64) bool { return kept[id] }); err != nil {
		return err
	}
	return remove(r.inArchive, archiveDir, func(id uint64) bool { return archived[id] })
}

// strayArchived handles files in the archive that ARCHIVE does not list. If ARCHIVE was unreadable, intact files are
// adopted. All others are quarantined.
func (r *recovery) strayArchived() (adopted bool, err error) {
	listed := map[string]bool{}
	for _, s := range r.log.inArchive() {
		listed[stem(s.base, s.id)+walSuffix] = true
	}
	for _, name := range slices.Sorted(maps.Keys(r.inArchive)) {
		base, id, ok := parseStem(name, walSuffix)
		if !ok || listed[name] {
			continue
		}
		var s *segment
		if r.archiveDamage != "" {
			if s, err = r.adoptArchived(base, id, r.inArchive[name]); err != nil {
				return adopted, err
			}
		}
		if s == nil {
			if err := r.quarantine(path.Join(archiveDir, name)); err != nil {
				return adopted, err
			}
			continue
		}
		next := append(slices.Clone(r.log.inArchive()), s)
		slices.SortFunc(next, func(a, b *segment) int { return cmp.Compare(a.firstIndex, b.firstIndex) })
		r.log.publishArchive(next)
		r.archived[id], adopted = true, true
	}
	return adopted, nil
}

// adoptArchived rebuilds the description of an archived segment by scanning its file, for when ARCHIVE is lost. It
// returns nil if the file is damaged, belongs to a segment of the log, or overlaps another archived segment. If frames
// are missing in it, nothing says why, so the segment counts as repaired.
func (r *recovery) adoptArchived(base, id uint64, size int64) (s *segment, err error) {
	s = &segment{log: r.log, id: id, base: base, firstIndex: 1, archiveOnly: true, gaps: true}
	s.moved.Store(true)
	f, err := r.log.fs.Open(s.walName())
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	sc := scan.New(f, size, base, 1)
	first, _, err := sc.FrameAt(0)
	if err != nil || first == nil {
		return nil, err
	}
	s.firstIndex = first.Index()
	sc.Last.Index = s.firstIndex - 1
	sc.AllowGaps(math.MaxUint64, math.MaxUint64)
	if err := sc.Run(); err != nil || len(sc.Holes) > 0 || sc.Pos != size {
		return nil, err
	}
	s.gaps = uint64(sc.Frames) != sc.Last.Index+1-s.firstIndex || uint64(sc.Records) != sc.Last.Offset-base
	if s.gaps {
		s.removed = manifest.Unknown()
	}
	s.sealed.Store(&sealedEnd{End: End{sc.Last.Offset, sc.Last.Index}, size: size, firstTS: sc.First, lastTS: sc.Last.TS})
	for _, other := range r.segments {
		if other.id == id { // the directory was copied while the segment was being moved
			return nil, nil
		}
	}
	for _, other := range r.log.inArchive() {
		if other.firstIndex <= sc.Last.Index && s.firstIndex <= other.sealed.Load().Index {
			return nil, nil
		}
	}
	return s, nil
}
