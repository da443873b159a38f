package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"

	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/redo"
	"github.com/millrace-mq/millrace/storage/scan"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// CheckReport is what Check found in one log.
type CheckReport struct {
	Segments int
	Archived int // of those, the archived ones
	Frames   int64
	Records  int64
	Bytes    int64
	Damage   []CheckDamage
	Notes    []string // harmless findings that the next start corrects
}

// CheckDamage is one damaged range.
type CheckDamage struct {
	File string // relative to the store's directory
	Pos  int64
	From uint64 // first offset that cannot be read
	To   uint64 // first offset after the damage; From if unknown
	Kind string
}

// OK reports that nothing is damaged.
func (r *CheckReport) OK() bool { return len(r.Damage) == 0 }

func (r *CheckReport) damaged(file string, pos int64, from, to uint64, kind string) {
	r.Damage = append(r.Damage, CheckDamage{file, pos, from, max(from, to), kind})
}

// Check reads every frame of the log in dir and verifies checksums, order, manifest, indexes and checkpoints. It
// changes nothing and needs no store. While a broker is running, an append in progress at the end of the last
// segment is reported as a note, not as damage. Frames in the journal count as part of their segment.
//
// Errors: those of the disk; damage is in the report.
func Check(fsys vfs.FS, dir string, progress func(bytes int64)) (CheckReport, error) {
	if progress == nil {
		progress = func(int64) {}
	}
	if _, ok := fsys.(redo.Overlay); !ok {
		contents, err := redo.Read(fsys)
		if err != nil {
			return CheckReport{}, err
		}
		fsys = redo.Overlay{FS: fsys, Contents: contents}
	}
	c := checker{fs: vfs.Folder(fsys, dir), dir: dir, progress: progress}
	body, _, err := sealed.ReadEither(c.fs, manifestName, "manifest", manifestVersion)
	if err == nil {
		err = c.m.Decode(body)
	}
	var damaged *sealed.Error
	if errors.As(err, &damaged) && !errors.Is(err, sealed.ErrNewer) {
		c.r.damaged(path.Join(dir, manifestName), 0, 0, 0, damaged.Err.Error())
		return c.r, nil
	}
	if err != nil {
		return c.r, err
	}
	// If MANIFEST is missing, the previous copy was read. Its truncation point no longer holds, since frames may have
	// been appended.
	if _, err := c.fs.Stat(manifestName); err != nil {
		c.m.CutTo = nil
	}
	if err := c.readDurable(fsys); err != nil {
		return c.r, err
	}
	for i := range c.m.Segments {
		if err := c.segment(&c.m.Segments[i]); err != nil {
			return c.r, err
		}
	}
	if err := c.tail(); err != nil {
		return c.r, err
	}
	a, err := c.archived()
	if err != nil {
		return c.r, err
	}
	return c.r, c.checkOtherFiles(a)
}

// archived checks the segments that ARCHIVE lists, and returns that list. A damaged ARCHIVE goes into the report and is
// not an error. An interrupted archiving is allowed for: a segment may still be in the log, or not be moved to the
// archive's directory yet.
func (c *checker) archived() (a manifest.Archive, err error) {
	body, _, err := sealed.ReadEither(c.fs, archiveName, "archive", manifestVersion)
	if errors.Is(err, fs.ErrNotExist) {
		return a, nil
	}
	if err == nil {
		err = a.Decode(body)
	}
	var damaged *sealed.Error
	if errors.As(err, &damaged) && !errors.Is(err, sealed.ErrNewer) {
		c.r.damaged(path.Join(c.dir, archiveName), 0, 0, 0, damaged.Err.Error())
		return a, nil
	}
	if err != nil {
		return a, err
	}
	for i := range a.Segments {
		e := &a.Segments[i]
		name := stem(e.Base, e.ID) + walSuffix
		if slices.ContainsFunc(c.m.Segments, func(s segmentEntry) bool { return s.ID == e.ID }) {
			continue // it is still in the log: archiving has not completed
		}
		c.r.Archived++
		if _, err := c.fs.Stat(name); err == nil {
			c.r.Notes = append(c.r.Notes, name+": archived but not moved yet; the next start moves it")
		} else {
			c.sub = archiveDir
		}
		if err := c.segment(e); err != nil {
			return a, err
		}
		c.sub = ""
	}
	return a, nil
}

// checker is the state of one call of Check.
type checker struct {
	fs       vfs.FS
	dir      string
	sub      string // subdirectory of the segment being checked
	m        manifest.Manifest
	proven   End            // the end that ENDS and checkpoints show the log to have reached
	durable  End            // proven, if the manifest's last segment is open and no file is newer
	newer    []segmentEntry // files that are newer than the manifest, by id
	last     *scan.Scan     // of the segment that was scanned last
	r        CheckReport
	progress func(int64)
}

// segment verifies every frame of one segment, and adds its counts and its damage to the report. It also checks that
// the segment ends where the manifest says, and compares its index file with an index built from the frames. A missing
// file is damage, and other errors of the disk are returned.
func (c *checker) segment(e *segmentEntry) (err error) {
	name := path.Join(c.sub, stem(e.Base, e.ID)+walSuffix)
	c.r.Segments++
	f, err := c.fs.Open(name)
	if err != nil {
		if _, serr := c.fs.Stat(name); serr != nil {
			c.r.damaged(path.Join(c.dir, name), 0, e.Base, c.endOffset(e), "file is missing")
			return nil
		}
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	size, err := f.Size()
	if err != nil {
		return err
	}
	// Bytes after the end that the manifest records are not scanned here.
	limit := size
	switch {
	case e.Sealed:
		limit = min(size, e.Size)
	case c.m.Closed != nil:
		limit = min(size, c.m.Closed.Size)
	}
	sc := scan.New(f, limit, e.Base, e.FirstIndex)
	if e.Gaps {
		sc.AllowGaps(e.EndOffset, e.EndIndex)
	}
	b := index.NewBuilder(index.Place{ID: e.ID, Base: e.Base, First: e.FirstIndex})
	seen := int64(0)
	sc.Entries = func(at index.Entry) error {
		if at.Pos-seen >= scan.WindowStep {
			c.progress(at.Pos - seen)
			seen = at.Pos
		}
		return b.Frame(at)
	}
	if err := sc.Run(); err != nil {
		return err
	}
	c.progress(limit - seen)
	c.r.Frames += sc.Frames
	c.r.Bytes += sc.Last.Pos
	c.r.Records += sc.Records
	c.last = sc
	c.holes(e, name, sc)
	c.checkEnd(e, name, size, sc)
	if !e.Sealed && c.m.Closed == nil { // its index lacks the last entries, and the next start rebuilds it
		return nil
	}
	return c.index(e, b)
}

// holes adds the unreadable ranges (holes) that a scan has found to the report. A hole among the committed frames is
// damage. A hole after them, or in a part that was being truncated, is only a note, because the next start removes it
// without losing anything that was acknowledged.
func (c *checker) holes(e *segmentEntry, name string, sc *scan.Scan) {
	committed := max(sc.Committed, e.FirstIndex-1, c.durable.Index)
	if e.Sealed {
		committed = e.EndIndex
	} else if c.m.Closed != nil {
		committed = c.m.Closed.Index
	}
	// The manifest's record of a truncation counts only if there is no newer segment file, which would make it stale.
	truncating := !e.Sealed && c.m.CutTo != nil && *c.m.CutTo >= 0 && len(c.newer) == 0
	for _, h := range sc.Holes {
		if truncating && h.Pos >= *c.m.CutTo {
			c.r.Notes = append(c.r.Notes, fmt.Sprintf("%s: its truncation to %d bytes was interrupted; the next start completes it", name, *c.m.CutTo))
			return
		}
		if h.Before.Index+1 > committed {
			c.r.Notes = append(c.r.Notes, fmt.Sprintf("%s: %d bytes at %d after the last committed frame: a torn tail, or an append in progress", name, h.End-h.Pos, h.Pos))
			return
		}
		to := h.Next
		if h.Tail {
			to = c.endOffset(e)
		}
		c.r.damaged(path.Join(c.dir, name), h.Pos, h.Before.Offset, to, h.Why.Error())
	}
}

// endOffset is the offset that a segment is known to have reached; 0 = none is known.
func (c *checker) endOffset(e *segmentEntry) uint64 {
	switch {
	case e.Sealed:
		return e.EndOffset
	case c.m.Closed != nil:
		return c.m.Closed.Offset
	}
	return c.durable.Offset
}

// checkEnd reports damage if a segment ends earlier than it should. The manifest gives the end of a sealed or cleanly
// closed segment, and the active one must reach the end that is known to be durable. It adds nothing for frames that
// holes has already reported as a damaged tail.
func (c *checker) checkEnd(e *segmentEntry, name string, size int64, sc *scan.Scan) {
	want, index := e.Size, e.EndIndex
	tailDamaged := len(sc.Holes) > 0 && sc.Holes[len(sc.Holes)-1].Tail
	switch {
	// The manifest gives the end of a sealed segment, which want and index already have.
	case e.Sealed:
	case c.m.Closed != nil:
		want, index = c.m.Closed.Size, c.m.Closed.Index
	default:
		if sc.Last.Index < c.durable.Index && !tailDamaged {
			c.r.damaged(path.Join(c.dir, name), sc.Last.Pos, sc.Last.Offset, c.durable.Offset, fmt.Sprintf("ends at index %d, but index %d was durable", sc.Last.Index, c.durable.Index))
		}
		return
	}
	if size < want {
		c.r.damaged(path.Join(c.dir, name), sc.Last.Pos, sc.Last.Offset, c.endOffset(e), fmt.Sprintf("file has %d bytes of %d", size, want))
	} else if sc.Last.Index != index && !tailDamaged {
		c.r.damaged(path.Join(c.dir, name), sc.Last.Pos, sc.Last.Offset, c.endOffset(e), fmt.Sprintf("ends at index %d, the manifest says %d", sc.Last.Index, index))
	}
}

// index compares the index file with the one built from the scan. A mismatch is only a note, because the broker
// rebuilds the index.
func (c *checker) index(e *segmentEntry, b *index.Builder) error {
	name := path.Join(c.sub, stem(e.Base, e.ID)+idxSuffix)
	got, err := sealed.ReadFile(c.fs, name)
	if err != nil {
		c.r.Notes = append(c.r.Notes, fmt.Sprintf("%s: %v", name, err))
		return nil
	}
	want := b.Built().Bytes()
	if len(got) < len(want) || !slices.Equal(got[:len(want)], want) {
		c.r.Notes = append(c.r.Notes, name+": does not match its log; it is rebuilt when it is opened")
	}
	return nil
}

// checkOtherFiles adds notes about the files that are not listed segments: segment files that no manifest names,
// unusable checkpoints and chunks, and quarantine/. The next start copes with all of these, so none is damage.
func (c *checker) checkOtherFiles(a manifest.Archive) error {
	list, err := c.fs.ReadDir(".")
	if err != nil {
		return err
	}
	known := map[uint64]bool{}
	for _, e := range slices.Concat(c.m.Segments, a.Segments) {
		known[e.ID] = true
	}
	for _, id := range slices.Concat(c.m.Removing, a.Removing) {
		known[id] = true
	}
	chunks := checkpointfile.ChunkReader{Log: c.fs}
	for _, f := range list {
		if _, id, ok := parseStem(f.Name, walSuffix); ok && !known[id] {
			c.r.Notes = append(c.r.Notes, f.Name+": not listed in a manifest; the next start adopts or quarantines it")
		}
		if _, ok := checkpointfile.Index(f.Name); ok {
			if _, err := checkpointfile.Load(c.fs, c.dir, f.Name); err != nil {
				c.r.Notes = append(c.r.Notes, err.Error())
			}
		}
		if _, ok := checkpointfile.ParseChunkName(f.Name); ok {
			if _, err := chunks.ReadCopy(f.Name); err != nil {
				c.r.Notes = append(c.r.Notes, err.Error())
			}
		}
		if f.Name == QuarantineDir {
			c.r.Notes = append(c.r.Notes, "quarantine/ is not empty")
		}
	}
	return nil
}
