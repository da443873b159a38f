package storage

import (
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

// The archive holds whole segments that retention or compaction took out of the log, each in the
// fullest version that there was:
//
//	MANIFEST                  ARCHIVE                 archive/
//	S1 S2 S3 S4               –                                     S1 is to go
//	S1 S2 S3 S4               S1                                    1  ARCHIVE names it
//	S2 S3 S4                  S1                                    2  MANIFEST forgets it
//	S2 S3 S4                  S1                      S1.wal .idx   3  its files move, both directories are synced
//	S2 S3′ S4                 S1 S3                   S1.wal S3.wal the same with a successor: 2 puts S3′ in its place
//
// A start that finds a segment in both files takes it for one of the log: 2 did not happen. One that
// ARCHIVE alone names and that lies beside MANIFEST is moved then. S3′ is marked: its range was
// archived, and what a later compaction or retention takes of it is no more than that.
const (
	archiveName = manifest.ArchiveName
	archiveDir  = "archive"
)

// maxArchived bounds the archive of a log; the oldest segments beyond go. It bounds the file ARCHIVE,
// which is read as a whole.
const maxArchived = 100_000

// inArchive is the archive's list. Load the log's own before it: a segment is in this one before it
// leaves the other.
func (l *Log) inArchive() []*segment { return *l.archived.Load() }

// isArchived reports whether the archive has s.
func (l *Log) isArchived(s *segment) bool {
	list := l.inArchive()
	i := sort.Search(len(list), func(i int) bool { return list[i].firstIndex >= s.firstIndex })
	return i < len(list) && list[i] == s
}

// overlapsArchive reports whether the archive has a part of the range of s.
func (l *Log) overlapsArchive(s *segment) bool {
	list := l.inArchive()
	i := sort.Search(len(list), func(i int) bool { return list[i].sealed.Load().Index >= s.firstIndex })
	return i < len(list) && list[i].firstIndex <= s.sealed.Load().Index
}

// Archived returns the bytes of frames in the archive and the number of its segments.
func (l *Log) Archived() (bytes int64, segments int) {
	list := l.inArchive()
	for _, s := range list {
		bytes += s.sealed.Load().size
	}
	return bytes, len(list)
}

// writeArchive writes ARCHIVE; mu is held.
func (l *Log) writeArchive() error {
	if slices.ContainsFunc(l.archiveDeleting, (*segment).isRemoved) {
		if err := l.fs.SyncDir(archiveDir); err != nil {
			return err
		}
		l.archiveDeleting = slices.DeleteFunc(l.archiveDeleting, (*segment).isRemoved)
	}
	var a manifest.Archive
	version := Version
	for _, s := range l.inArchive() {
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
	return WriteSealed(l.fs, archiveName, "archive", version, append(body, '\n'))
}

func idsOf(list []*segment) (ids []uint64) {
	for _, s := range list {
		ids = append(ids, s.id)
	}
	return ids
}

// listInArchive has ARCHIVE name those of list that the archive is to hold, step 1; mu is held. The caller has
// MANIFEST forget them, and carries them then.
func (l *Log) listInArchive(list []*segment) (saved []*segment, err error) {
	o := l.opts.Load()
	now := l.now()
	old := l.inArchive()
	next := slices.Clone(old)
	for _, s := range list {
		e := s.sealed.Load()
		if l.isArchived(s) { // step 2 failed
			saved = append(saved, s)
			continue
		}
		if !o.Archive || s.archived || e.size == 0 || l.olderThan(e, now, o.ArchiveAge) || l.overlapsArchive(s) {
			continue
		}
		saved = append(saved, s)
		at := sort.Search(len(next), func(i int) bool { return next[i].firstIndex > s.firstIndex })
		next = slices.Insert(next, at, s)
	}
	if len(next) == len(old) {
		return saved, nil
	}
	if err := vfs.MakeDir(l.fs, archiveDir); err != nil {
		return nil, err
	}
	l.archived.Store(&next)
	if err := l.writeArchive(); err != nil { // MANIFEST names them, whatever is on disk
		l.archived.Store(&old)
		return nil, err
	}
	return saved, nil
}

// olderThan reports whether the newest frame before e is older than age.
func (l *Log) olderThan(e *sealedEnd, now uint64, age time.Duration) bool {
	return age > 0 && e.lastTS > 0 && now > e.lastTS && time.Duration(now-e.lastTS) > age && !l.store.agePaused()
}

// moveToArchive moves the files of segments that MANIFEST forgot into the archive, step 3; mu is held. What
// cannot be moved stays where it is, readable, until the next try.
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
		l.store.count.archived.Add(1)
		l.store.count.archivedBytes.Add(uint64(s.sealed.Load().size))
	}
	err = errors.Join(err, l.fs.SyncDir(archiveDir), l.fs.SyncDir("."))
	if err != nil {
		l.store.noteError(fmt.Errorf("storage: move segments of %s to its archive: %w", l.dir, err))
	}
}

// move moves the files of s; its mu is held. Those who have them open do not notice.
func (s *segment) move() error {
	if s.moved.Load() {
		return nil
	}
	from, idx := s.walName(), s.idxName()
	if err := ignoreMissing(s.log.fs.Rename(idx, path.Join(archiveDir, idx))); err != nil { // derived, and first: a retry finds the rest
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
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return 0, ErrClosed
	}
	if state, _ := l.State(); state != 0 {
		return 0, nil
	}
	if again := l.unmoved; len(again) > 0 {
		l.unmoved = nil
		l.moveToArchive(again)
	}
	o, now, n := l.opts.Load(), l.now(), 0
	list := l.inArchive()
	total, _ := l.Archived()
	for _, s := range list {
		e := s.sealed.Load()
		if !l.olderThan(e, now, o.ArchiveAge) && (o.ArchiveBytes <= 0 || total <= o.ArchiveBytes) && len(list)-n <= maxArchived {
			break
		}
		total -= e.size
		n++
	}
	return l.dropArchived(n)
}

// dropArchived removes the first n segments of the archive; mu is held.
func (l *Log) dropArchived(n int) (int, error) {
	old := l.inArchive()
	for i, s := range old[:n] { // one whose step 2 failed is the log's still
		if !s.archiveOnly {
			n = i
			break
		}
	}
	if n == 0 {
		return 0, nil
	}
	kept := old[n:len(old):len(old)]
	l.archived.Store(&kept)
	before := l.archiveDeleting
	l.archiveDeleting = append(before[:len(before):len(before)], old[:n]...)
	if err := l.writeArchive(); err != nil {
		l.archived.Store(&old)
		l.archiveDeleting = before
		return 0, err
	}
	l.unmoved = slices.DeleteFunc(l.unmoved, func(s *segment) bool { return slices.Contains(old[:n], s) })
	var err error
	for _, s := range old[:n] {
		err = errors.Join(err, s.drop())
	}
	l.store.count.unarchived.Add(uint64(n))
	if err != nil {
		err = fmt.Errorf("storage: remove archived segments of %s: %w", l.dir, err)
	}
	return n, err
}

// readArchive reads ARCHIVE, or what was there before it. why tells that the newest was unreadable.
func (l *Log) readArchive() (a manifest.Archive, why string, err error) {
	for _, name := range []string{archiveName, archiveName + ".prev"} {
		body, _, err := sealed.Read(l.fs, name, "archive", manifestVersion)
		if err == nil {
			err = a.Decode(body)
		}
		var damaged *SealedError
		switch {
		case err == nil:
			return a, why, nil
		case errors.Is(err, ErrNewer):
			return a, why, err
		case errors.As(err, &damaged):
			why = err.Error()
		case !errors.Is(err, fs.ErrNotExist):
			return a, why, err
		}
	}
	return manifest.Archive{}, why, nil
}
