package storage

import (
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"slices"

	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Image is a copy of a leader's log that is made of open files, so that retention and compaction cannot change it.
// Replica.Image opens the checkpoints and segments, Cut then chooses the end, and Files completes it. The checkpoints
// are older than the end, as they must be.
//
// Ownership: one goroutine. Bounds: a descriptor for each segment, checkpoint and copy of a chunk.
type Image struct {
	replica  *Replica
	files    []ImageFile
	segments []*segment // in the order of their files, which are the last ones of files
	manifest manifest.Manifest
	archive  manifest.Archive
	cut      view

	generation uint64 // of the segments
	closed     bool
}

// ImageFile is a file of an Image: either Data, or the first Size bytes of File.
type ImageFile struct {
	Name string // in the log's directory
	Size int64
	Data []byte
	File vfs.File // open until Image.Close
}

// Image opens the log's files, unless there are more than limit.
func (r *Replica) Image(limit int) (*Image, error) {
	l := r.log
	l.checkpointMu.Lock() // until the segments are open, so that they have all frames after the older checkpoint
	defer l.checkpointMu.Unlock()
	if l.shut.Load() {
		return nil, ErrClosed
	}
	m := &Image{replica: r}
	l.images.Add(1)
	err := m.openCheckpoints(limit)
	if err == nil {
		err = m.openSegments(limit)
	}
	if err != nil {
		return nil, errors.Join(err, m.Close())
	}
	return m, nil
}

// checkRoom refuses more open files than limit.
func (m *Image) checkRoom(more, limit int) error {
	if n := m.Len() + more; n > limit {
		return fmt.Errorf("storage: %s: %d more files would be open, and only %d more may be", m.replica.log.dir, n, limit)
	}
	return nil
}

// openCheckpoints opens the checkpoints and their chunks. checkpointMu is held.
func (m *Image) openCheckpoints(limit int) error {
	files, err := m.replica.log.fs.ReadDir(".")
	if err != nil {
		return err
	}
	files = slices.DeleteFunc(files, func(f vfs.Entry) bool {
		_, isCheckpoint := checkpointfile.Index(f.Name)
		_, isChunk := checkpointfile.ParseChunkName(f.Name)
		return !isCheckpoint && !isChunk
	})
	if err := m.checkRoom(len(files), limit); err != nil {
		return err
	}
	for _, f := range files {
		err = errors.Join(err, m.addFile(f.Name, f.Name, -1))
	}
	return err
}

// openSegments opens the segments of the archive and of the log.
func (m *Image) openSegments(limit int) (err error) {
	l := m.replica.log
	l.mu.Lock()
	defer l.mu.Unlock()
	list, archived := l.segments(), l.inArchive()
	if err := m.checkRoom(len(list)+len(archived), limit); err != nil {
		return err
	}
	m.manifest.Clean, m.generation = l.clean.Load(), l.files.Load().generation
	for _, s := range archived {
		if !slices.Contains(list, s) {
			m.archive.Segments, m.archive.Damage = append(m.archive.Segments, entryOf(s)), append(m.archive.Damage, s.damaged()...)
			err = errors.Join(err, m.addFile(s.walName(), path.Join(archiveDir, path.Base(s.walName())), s.sealed.Load().size))
		}
	}
	for _, s := range list {
		err = errors.Join(err, m.addSegment(s))
	}
	return err
}

// addFile opens the file name, and adds its first size bytes to the image under the name as. A negative size means all
// of it.
func (m *Image) addFile(name, as string, size int64) error {
	f, err := m.replica.log.fs.Open(name)
	if err != nil {
		return err
	}
	if size < 0 {
		size, err = f.Size()
	}
	m.files = append(m.files, ImageFile{Name: as, Size: size, File: f})
	return err
}

// addSegment adds a segment of the log. Files sets its size later, when the cut is known.
func (m *Image) addSegment(s *segment) error {
	m.segments = append(m.segments, s)
	return m.addFile(s.walName(), s.walName(), 0)
}

// Len is the number of open files.
func (m *Image) Len() int { return len(m.files) }

// Cut makes the written end the end of the image. It does no I/O.
func (m *Image) Cut() { m.cut = m.replica.log.view() }

// Files returns the files of a log that ends at the cut and has the given epoch. The caller has made sure that the
// cut is committed. Call it once.
//
// Errors: those of the disk; ErrClosed; one if the log was truncated since Image, or if a segment that began after Image
// has been removed or compacted already.
func (m *Image) Files(epoch uint32) ([]ImageFile, error) {
	l, end := m.replica.log, m.cut.written
	if end.seg == nil || len(m.segments) == 0 {
		return nil, fmt.Errorf("storage: %s: an image of an empty log", l.dir)
	}
	if err := m.flush(); err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkCurrent(m.generation); err != nil {
		return nil, fmt.Errorf("storage: %s: %w", l.dir, err)
	}
	// The log may have begun new segments between Image and the cut.
	for last := m.segments[len(m.segments)-1]; last.firstIndex < end.seg.firstIndex; last = m.segments[len(m.segments)-1] {
		e := last.sealed.Load()
		var next *segment
		if e != nil {
			next = l.files.Load().segmentForIndex(e.Index + 1)
		}
		if next == nil || next.firstIndex != e.Index+1 || next.gaps {
			return nil, fmt.Errorf("storage: %s: %w", l.dir, errGone)
		}
		if err := m.addSegment(next); err != nil {
			return nil, err
		}
	}
	files, c := m.files[len(m.files)-len(m.segments):], &m.manifest
	for i, s := range m.segments {
		e := entryOf(s)
		// The last segment may have grown since the cut, so it is described as sealed there.
		if i == len(m.segments)-1 {
			e = segmentEntry{ID: s.id, Base: s.base, FirstIndex: s.firstIndex}
			if end.pos > 0 {
				e.Sealed, e.Size, e.EndOffset, e.EndIndex, e.FirstTS, e.LastTS, e.Gaps = true, end.pos, end.Offset, end.Index, s.firstTS, end.ts, s.gaps
			}
		}
		files[i].Size = e.Size
		c.Segments, c.Damage = append(c.Segments, e), append(c.Damage, s.damaged()...)
	}
	c.Epoch, c.Term, c.NextSegment, c.Replica = epoch, m.replica.TermAt(end.Index), l.manifest.NextSegment, m.replica.saved(l.files.Load(), min(l.Durable().Index, end.Index))
	body, err := json.Marshal(c)
	list := append(slices.Clip(m.files), sealedImageFile(manifestName, manifest.Kind, body))
	if err == nil && len(m.archive.Segments) > 0 {
		body, err = json.Marshal(&m.archive)
		list = append(list, sealedImageFile(archiveName, "archive", body))
	}
	return list, err
}

// flush writes the log's buffered appends to the segment that holds the cut. The image reads through descriptors of its
// own, which would not see bytes that are still in the write buffer. A segment whose files are closed has no buffer.
func (m *Image) flush() error {
	s, ok := m.cut.acquireOpen(m.cut.written.seg)
	if !ok {
		return nil
	}
	defer s.release()
	if f, buffered := s.file.(*bufferedFile); buffered {
		return f.drain()
	}
	return nil
}

func sealedImageFile(name, kind string, body []byte) ImageFile {
	data := sealed.Encode(kind, manifestVersion, append(body, '\n'))
	return ImageFile{Name: name, Size: int64(len(data)), Data: data}
}

// Close closes the files.
func (m *Image) Close() (err error) {
	for _, f := range m.files {
		err = errors.Join(err, f.File.Close())
	}
	m.files = nil
	if !m.closed {
		m.closed = true
		m.replica.log.images.Add(-1)
	}
	return err
}
