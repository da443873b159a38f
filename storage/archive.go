package storage

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"sort"
	"time"

	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// The archive holds whole segments that retention or compaction removed from the log, each in its most complete
// version:
//
//	MANIFEST                  ARCHIVE                 archive/
//	S1 S2 S3 S4               –                                     S1 is to be archived
//	S1 S2 S3 S4               S1                                    1  ARCHIVE lists it
//	S2 S3 S4                  S1                                    2  MANIFEST drops it
//	S2 S3 S4                  S1                      S1.wal .idx   3  its files move, both directories are synced
//	S2 S3′ S4                 S1 S3                   S1.wal S3.wal compaction: step 2 replaces S3 with S3′
//
// If both files list a segment, step 2 did not happen, and recovery keeps the segment in the log. If only ARCHIVE lists
// it and its files are still in the log's directory, recovery moves them. S3′ is marked as archived, so it is not
// archived again by a later compaction or retention: S3 holds everything that it does.
const (
	archiveName = manifest.ArchiveName
	archiveDir  = "archive"
)

// maxArchived limits the segments in a log's archive, because ARCHIVE is read whole. The oldest segments beyond the
// limit are removed.
const maxArchived = 100_000

// isArchived reports whether the archive has s.
func (l *Log) isArchived(s *segment) bool { return positionOf(l.inArchive(), s) >= 0 }

// archivedOf returns the segments of list that the archive has.
func (l *Log) archivedOf(list []*segment) []*segment {
	return slices.DeleteFunc(slices.Clone(list), func(s *segment) bool { return !l.isArchived(s) })
}

// archivedWithin returns the archived segments that have any index from first to last.
func (l *Log) archivedWithin(first, last uint64) []*segment {
	list := l.inArchive()
	list = list[:startingAfter(list, last)]
	return list[sort.Search(len(list), func(i int) bool { return list[i].sealed.Load().Index >= first }):]
}

// changeArchive rewrites ARCHIVE, the list of archived segments, with some segments added and others removed, and then
// deletes the files of the removed ones. ARCHIVE names those as being removed, so that recovery can finish a deletion
// that a crash interrupts. After an error, either version of ARCHIVE may be on disk. The caller holds mu.
func (l *Log) changeArchive(added, removed []*segment) error {
	byIndex := func(a, b *segment) int { return cmp.Compare(a.firstIndex, b.firstIndex) }
	removed = slices.SortedFunc(slices.Values(removed), byIndex)
	isRemoved := func(s *segment) bool { return positionOf(removed, s) >= 0 }
	next := slices.DeleteFunc(slices.Concat(l.inArchive(), added), isRemoved)
	slices.SortFunc(next, byIndex)
	before := l.archiveDeleting
	l.archiveDeleting = slices.Concat(before, removed)
	if err := l.writeArchive(next); err != nil {
		l.archiveDeleting = before
		return err
	}
	l.unmoved = slices.DeleteFunc(l.unmoved, isRemoved)
	if err := dropAll(removed); err != nil {
		l.store.noteError(fmt.Errorf("storage: remove archived segments of %s: %w", l.dir, err))
	}
	return nil
}

// Archived returns the bytes of frames in the archive and the number of its segments.
func (l *Log) Archived() (bytes int64, segments int) {
	list := l.inArchive()
	return sizeOfSealed(list), len(list)
}

// writeArchive writes ARCHIVE with the segments of list, and only then shows them to readers. ARCHIVE also names the
// segments whose files are being deleted; a segment leaves that list once a sync of the directory has made its deletion
// durable. A compacted segment raises the file's version, so that releases without compaction refuse it. The caller
// holds mu.
func (l *Log) writeArchive(list []*segment) error {
	if slices.ContainsFunc(l.archiveDeleting, (*segment).isRemoved) {
		if err := l.fs.SyncDir(archiveDir); err != nil {
			return err
		}
		l.archiveDeleting = slices.DeleteFunc(l.archiveDeleting, (*segment).isRemoved)
	}
	var a manifest.Archive
	version := Version
	for _, s := range list {
		if s.gaps {
			version = manifestVersion
		}
		a.Segments = append(a.Segments, entryOf(s))
		a.Damage = append(a.Damage, s.damaged()...)
	}
	a.Removing = idsOf(l.archiveDeleting)
	body, err := json.Marshal(&a)
	if err != nil {
		return err
	}
	if err := sealed.Write(l.fs, archiveName, "archive", version, append(body, '\n')); err != nil {
		return err
	}
	l.publishArchive(list)
	return nil
}

func idsOf(list []*segment) (ids []uint64) {
	for _, s := range list {
		ids = append(ids, s.id)
	}
	return ids
}

// listInArchive is the first step of archiving: it adds to ARCHIVE the segments of list that should be kept. If a
// replica's archive already has parts of a segment, only the missing ranges are added. The caller holds mu, and
// afterwards drops the segments from MANIFEST and calls moveToArchive.
func (l *Log) listInArchive(list []*segment) error {
	var added []*segment
	for _, s := range list {
		switch {
		case !l.needsArchiving(s):
		case len(l.archivedWithin(s.firstIndex, s.sealed.Load().Index)) == 0:
			added = append(added, s)
		case l.replica != nil: // adds nothing if s is listed already, after step 2 has failed
			if err := l.replica.archiveSlices(s); err != nil {
				return err
			}
		}
	}
	if len(added) == 0 {
		return nil
	}
	if err := vfs.MakeDir(l.fs, archiveDir); err != nil {
		return err
	}
	return l.changeArchive(added, nil) // MANIFEST still lists them, so after an error either version is safe
}

// needsArchiving reports whether the sealed segment s must be archived before the log removes or rewrites it. That is
// so if the archive is on, has no fuller version of s, and would not remove s again at once because of its age.
func (l *Log) needsArchiving(s *segment) bool {
	o, end := l.opts.Load(), s.sealed.Load()
	return o.Archive && !s.archived && end.size > 0 && !onlyFillsArchive(entryOf(s)) && !l.olderThan(end, l.now(), o.ArchiveAge)
}

// onlyFillsArchive reports whether a segment is not worth archiving: it has no messages, and has or had many control
// records. Readers can cause any number of those, so such segments would push messages out of the archive.
func onlyFillsArchive(e segmentEntry) bool {
	return e.EndOffset == e.Base && (e.Gaps || e.Size >= fewControlBytes)
}

// olderThan reports whether the newest frame before e is older than age. It is false while removal by age is paused.
func (l *Log) olderThan(e *sealedEnd, now uint64, age time.Duration) bool {
	return age > 0 && e.lastTS > 0 && now > e.lastTS && time.Duration(now-e.lastTS) > age && !l.store.agePaused()
}

// moveToArchive is the last step of archiving: it moves the files of segments that MANIFEST has dropped into the
// archive's directory. A segment that cannot be moved stays readable where it is, and RetainArchive retries it, so
// errors are only reported. The caller holds mu.
func (l *Log) moveToArchive(list []*segment) {
	if len(list) == 0 {
		return
	}
	var err error
	for _, s := range list {
		s.mu.Lock()
		s.archiveOnly = true
		merr := s.move()
		s.mu.Unlock()
		if merr != nil {
			l.unmoved = append(l.unmoved, s)
			err = errors.Join(err, merr)
			continue
		}
		s.closeIfIdle() // the rewrite has read it, and it is rarely read again
		l.store.count.archived.Add(1)
		l.store.count.archivedBytes.Add(uint64(s.sealed.Load().size))
	}
	err = errors.Join(err, l.fs.SyncDir(archiveDir), l.fs.SyncDir("."))
	if err != nil {
		l.store.noteError(fmt.Errorf("storage: move segments of %s to its archive: %w", l.dir, err))
	}
}

// move moves the files of s into the archive's directory; s.mu is held. Open descriptors stay valid.
func (s *segment) move() error {
	from, idx := s.walName(), s.idxName()
	if err := ignoreMissing(s.log.fs.Rename(idx, path.Join(archiveDir, idx))); err != nil { // the index moves first and may be missing, so that a retry works
		return err
	}
	if err := s.log.fs.Rename(from, path.Join(archiveDir, from)); err != nil {
		return err
	}
	s.moved.Store(true)
	return nil
}

// RetainArchive removes archived segments, oldest first, according to LogOptions.ArchiveAge and ArchiveBytes and the
// limit of 100,000 segments. As in Retain, age comes from the frames and is ignored while the clock is ahead.
//
// Durability: ARCHIVE drops a segment before its files are deleted, which happens after the last reader has
// finished. Errors: ErrClosed; those of the disk. Removals before the error are not undone.
func (l *Log) RetainArchive() (removed int, err error) {
	if limit := l.opts.Load().ArchiveBytes; limit > 0 && sizeOfSealed(l.inArchive()) > limit {
		// The limit applies only to published bytes, so they are counted once the files exceed it.
		l.countUsage(l.inArchive)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return 0, ErrClosed
	}
	if state, _ := l.State(); state != 0 { // a read-only or failed log changes no files
		return 0, nil
	}
	if again := l.unmoved; len(again) > 0 { // these are archived, but moving their files has failed
		l.unmoved = nil
		l.moveToArchive(again)
	}
	o, now, n := l.opts.Load(), l.now(), 0
	list := l.inArchive()
	var total int64
	for _, s := range list {
		total += s.published()
	}
	for _, s := range list {
		e := s.sealed.Load()
		tooLarge := o.ArchiveBytes > 0 && total > o.ArchiveBytes
		if !l.olderThan(e, now, o.ArchiveAge) && !tooLarge && len(list)-n <= maxArchived {
			break
		}
		total -= s.published()
		n++
	}
	return l.dropArchived(n)
}

// dropArchived removes the first n segments of the archive; mu is held.
func (l *Log) dropArchived(n int) (int, error) {
	old := l.inArchive()
	for i, s := range old[:n] { // a segment whose step 2 failed still belongs to the log
		if !s.archiveOnly {
			n = i
			break
		}
	}
	if n == 0 {
		return 0, nil
	}
	if err := l.changeArchive(nil, old[:n]); err != nil {
		return 0, err
	}
	l.store.count.unarchived.Add(uint64(n))
	return n, nil
}

// readArchive reads ARCHIVE, or ARCHIVE.prev if that is missing or damaged. If neither is usable, the archive is empty.
// why describes the damage, if there was any, so that recovery can rebuild the list from the files.
func (l *Log) readArchive() (a manifest.Archive, why string, err error) {
	for _, name := range []string{archiveName, archiveName + ".prev"} {
		body, _, err := sealed.Read(l.fs, name, "archive", manifestVersion)
		if err == nil {
			err = a.Decode(body)
		}
		var damaged *sealed.Error
		switch {
		case err == nil:
			return a, why, nil
		case errors.Is(err, sealed.ErrNewer):
			return a, why, err
		case errors.As(err, &damaged):
			why = err.Error()
		case !errors.Is(err, fs.ErrNotExist):
			return a, why, err
		}
	}
	return manifest.Archive{}, why, nil
}
