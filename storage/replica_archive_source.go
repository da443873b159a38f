package storage

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"sort"

	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// archivePage is how many archived segments one reply lists.
const archivePage = 4096

// listArchive answers requestArchive: the offset of the last trim u64 | a manifest.Archive with the segments from an
// index on. It leaves out segments whose file is known to be missing.
func (r *Replica) listArchive(from uint64) ([]byte, error) {
	l := r.log
	var page manifest.Archive
	l.mu.Lock()
	list := l.inArchive()
	for _, s := range list[sort.Search(len(list), func(i int) bool { return list[i].firstIndex >= from }):] {
		if len(page.Segments) == archivePage {
			break
		}
		if len(s.damaged()) > 0 { // a missing file is recorded as damage, so only damaged segments need the check
			if _, err := l.fs.Stat(s.walName()); errors.Is(err, fs.ErrNotExist) {
				continue
			}
		}
		page.Segments, page.Damage = append(page.Segments, entryOf(s)), append(page.Damage, s.damaged()...)
	}
	l.mu.Unlock()
	body, err := json.Marshal(&page)
	return append(binary.BigEndian.AppendUint64(nil, r.trimmed.Load()), body...), err
}

// useArchived calls use with the archived segment that has the given id, while its file cannot move.
func (l *Log) useArchived(id uint64, use func(*segment) ([]byte, error)) ([]byte, error) {
	list := l.inArchive()
	i := slices.IndexFunc(list, func(s *segment) bool { return s.id == id })
	if i < 0 {
		return nil, fmt.Errorf("storage: %s: %w", l.dir, errGone)
	}
	list[i].mu.Lock()
	defer list[i].mu.Unlock()
	return use(list[i])
}

// archivedChunk returns the next chunk, from position pos, of the archived segment with the given ID, for another
// replica that copies it. If the file is shorter than it should be, zeros stand for the missing end, so that the rest
// of a damaged segment can still be copied.
func (l *Log) archivedChunk(id uint64, pos int64) ([]byte, error) {
	return l.useArchived(id, func(s *segment) ([]byte, error) {
		f, err := l.fs.Open(s.walName())
		if err != nil {
			return nil, err
		}
		chunk, err := readChunk(f, pos, s.sealed.Load().size)
		if errors.Is(err, io.EOF) {
			err = nil
		}
		return chunk, errors.Join(err, f.Close())
	})
}

// checkArchived verifies an archived segment for another replica whose copy of it has failed. It records any damage,
// which later listings then include, so that the other replica can stop expecting an intact copy. The reply is one byte
// if the segment is damaged, and empty otherwise.
func (l *Log) checkArchived(id uint64) ([]byte, error) {
	return l.useArchived(id, func(s *segment) ([]byte, error) {
		f, err := l.fs.Open(s.walName())
		own := l.view().segmentWith(&descriptors{owner: s, file: f}) // verification needs no index
		if errors.Is(err, fs.ErrNotExist) {
			err = own.setDamage([]manifest.Damage{{Segment: s.id, EndPos: own.end.size, From: s.base, To: own.end.Offset, Kind: "file is missing"}})
		} else if err == nil {
			_, err = own.verify()
			err = errors.Join(err, f.Close())
		}
		if err != nil || len(s.damaged()) == 0 {
			return nil, err
		}
		return []byte{1}, nil
	})
}

// ArchiveIn returns a source for CopyArchive and ArchiveLack that reads the archive of an earlier copy of this log in
// dir. That copy must not be open, and needs only its ARCHIVE and archive/.
//
// Errors: dir has archived segments but no readable list of them; those of the disk.
func (r *Replica) ArchiveIn(dir string) (ask func(request []byte) (reply []byte, err error), err error) {
	l := &Log{store: r.log.store, dir: dir, fs: vfs.Folder(r.log.store.fs, dir)}
	a, why, err := l.readArchive()
	if err != nil {
		return nil, err
	}
	files, err := l.fs.ReadDir(archiveDir)
	if ignoreMissing(err) != nil {
		return nil, err
	}
	unlisted := why != "" || len(a.Segments)+len(a.Removing) == 0
	if unlisted && slices.ContainsFunc(files, func(e vfs.Entry) bool { return path.Ext(e.Name) == walSuffix }) {
		return nil, fmt.Errorf("storage: %s is missing or damaged", path.Join(dir, archiveName))
	}
	var list []*segment
	for i := range a.Segments {
		s := l.segmentOf(&a.Segments[i])
		s.moved.Store(true)
		list = append(list, s)
	}
	l.files.Store(newFileSet(0, nil, list))
	return (&Replica{log: l}).Serve, nil
}
