package storage

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"slices"

	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/scan"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// readDurable finds how far ENDS and checkpoints show the log to have been durable, and then the files that are newer
// than the manifest. It runs before any segment is scanned, so that a running broker can only have added frames.
func (c *checker) readDurable(root vfs.FS) (err error) {
	if c.proven, err = recordedEnd(root, c.dir); err != nil {
		return err
	}
	list, err := c.fs.ReadDir(".")
	for _, f := range list {
		if base, id, ok := parseStem(f.Name, walSuffix); ok && id >= c.m.NextSegment {
			c.newer = append(c.newer, segmentEntry{ID: id, Base: base})
		}
		if index, ok := checkpointfile.Index(f.Name); ok && index > c.proven.Index {
			if _, err := checkpointfile.Load(c.fs, c.dir, f.Name); err == nil { // checkOtherFiles reports unusable checkpoints
				c.proven.Index = index
			}
		}
	}
	slices.SortFunc(c.newer, func(a, b segmentEntry) int { return cmp.Compare(a.ID, b.ID) })
	// The proven end applies to the manifest's last segment only if that is still the active one. Otherwise tail checks
	// it.
	if c.m.Closed == nil && len(c.newer) == 0 {
		c.durable = c.proven
	}
	return err
}

// tail reports damage that would make the log read-only at startup although the manifest's segments are intact: a newer
// file does not follow them, or the log ends before an end that was durable. Restoring older copies of files can cause
// either. It also reports damage in the frames that are newer than the manifest.
func (c *checker) tail() error {
	if !c.r.OK() {
		return nil
	}
	end, name, pos, base := End{}, manifestName, int64(0), uint64(0)
	endKnown := len(c.m.Segments) > 0
	if endKnown {
		e, sc := c.m.Segments[len(c.m.Segments)-1], c.last
		name, base = stem(e.Base, e.ID)+walSuffix, e.Base
		// A cleanly closed segment was scanned only up to the size that it had then. If it has grown, scan all of it.
		if closed := c.m.Closed; closed != nil && !e.Sealed {
			file, err := c.fs.Stat(name)
			if err == nil && file.Size > closed.Size {
				sc, _, err = c.scanWhole(&e)
			}
			if err != nil {
				return err
			}
			c.committedHoles(name, sc, closed.Index)
		}
		end, pos = End{sc.Last.Offset, sc.Last.Index}, sc.Last.Pos
	}
	// Check that each file that is newer than the manifest continues the log.
	for _, e := range c.newer {
		if e.Base < base && slices.ContainsFunc(c.m.Segments, func(s segmentEntry) bool { return s.Base == e.Base }) {
			continue // left by a compaction
		}
		e.FirstIndex, e.Gaps = 1, true // its first index is not known
		sc, first, err := c.scanWhole(&e)
		if err != nil {
			return err
		}
		file := stem(e.Base, e.ID) + walSuffix
		if endKnown && (e.Base != end.Offset || sc.Frames > 0 && first.Index != end.Index+1) {
			c.r.damaged(path.Join(c.dir, file), 0, end.Offset, e.Base, fmt.Sprintf("does not follow %s, which ends at offset %d, index %d", name, end.Offset, end.Index))
			return nil
		}
		c.committedHoles(file, sc, end.Index)
		if sc.Frames > 0 {
			end, name, pos, endKnown = End{sc.Last.Offset, sc.Last.Index}, file, sc.Last.Pos, true
		}
	}
	if end.Index < c.proven.Index {
		c.r.damaged(path.Join(c.dir, name), pos, end.Offset, c.proven.Offset, fmt.Sprintf("ends at index %d, but index %d was durable", end.Index, c.proven.Index))
	}
	return nil
}

// committedHoles reports the holes among the committed frames after index after, which were written after the manifest.
// A hole at the end of the file is left to the caller.
func (c *checker) committedHoles(name string, sc *scan.Scan, after uint64) {
	committed := max(sc.Committed, c.proven.Index)
	for _, h := range sc.Holes {
		if !h.Tail && max(h.Before.Index, after) < committed {
			c.r.damaged(path.Join(c.dir, name), h.Pos, h.Before.Offset, h.Next, h.Why.Error())
		}
	}
}

// scanWhole scans the file of an unsealed segment to its end. first is the position of its first intact frame.
func (c *checker) scanWhole(e *segmentEntry) (sc *scan.Scan, first index.Entry, err error) {
	f, err := c.fs.Open(stem(e.Base, e.ID) + walSuffix)
	if err != nil {
		return nil, first, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	size, err := f.Size()
	if err != nil {
		return nil, first, err
	}
	sc = scan.New(f, size, e.Base, e.FirstIndex)
	if e.Gaps {
		sc.AllowGaps(^uint64(0), ^uint64(0))
	}
	sc.Entries = func(at index.Entry) error {
		if sc.Frames == 0 {
			first = at
		}
		return nil
	}
	err = sc.Run()
	return sc, first, err
}
