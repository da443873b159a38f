package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/redo"
	"github.com/millrace-mq/millrace/storage/scan"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// This file reads the directories of stopped members without changing them. Opening their logs would replay the
// journal and truncate torn tails.

// survivor is the locked directory of a stopped member.
type survivor struct {
	Directory
	view      vfs.FS // Disk as a replay of its journal would leave it
	node      meta.NodeID
	bootstrap *bootstrapState
}

// readSurvivor reads the identity and the journal of a stopped member, without changing its directory. The journal may
// hold writes that never reached the logs' files, so the survivor gets a view of the disk with those writes applied.
func readSurvivor(d Directory) (*survivor, error) {
	if !IsMember(d.Disk) {
		return nil, errors.New("it does not belong to a member of a cluster")
	}
	node, f, err := readIdentity(d.Disk)
	if err != nil {
		return nil, err
	}
	journal, err := redo.Read(d.Disk)
	if err != nil {
		return nil, err
	}
	if len(journal.Damage) > 0 {
		return nil, fmt.Errorf("its journal is damaged: %s: %s", journal.Damage[0].File, journal.Damage[0].Why)
	}
	return &survivor{d, redo.Overlay{FS: d.Disk, Contents: journal}, node, f}, nil
}

// logCopy is one survivor's copy of a log.
type logCopy struct {
	at       *survivor
	segments []manifest.Segment
	cutTo    *int64 // size to which the last segment is being truncated; nil = it is not
	start    uint64
	end      scan.Mark // after the last frame; Index is 0 if there is no copy
	term     uint32    // of that frame
	damage   string    // the first damage that was seen; sealed segments are not read
}

// compare orders two copies of a log as a Raft election does: by the term of the last frame, and then by its index. The
// result is positive if c is the more recent.
func (c *logCopy) compare(other logCopy) int {
	return cmp.Or(cmp.Compare(c.term, other.term), cmp.Compare(c.end.Index, other.end.Index))
}

// bestCopy returns the intact copy that Raft would elect, or else the best damaged one. The first survivor wins a tie.
// It also returns the other damaged copies, because they may hold what the best one lacks.
func bestCopy(survivors []*survivor, dir string) (best logCopy, unused []DamagedCopy, err error) {
	var copies []logCopy
	intact := func(c logCopy) int {
		if c.damage == "" && c.end.Index > 0 {
			return 1
		}
		return 0
	}
	for i, s := range survivors {
		c := logCopy{at: s}
		if err := c.read(vfs.Folder(s.view, dir)); err != nil {
			return best, nil, fmt.Errorf("%s: %w", path.Join(s.Name, dir), err)
		}
		if i == 0 || cmp.Or(intact(c)-intact(best), c.compare(best)) > 0 {
			best = c
		}
		copies = append(copies, c)
	}
	for _, c := range copies {
		if c.damage != "" && c.at != best.at {
			unused = append(unused, DamagedCopy{From: c.at.Name, Newer: c.compare(best) > 0, End: c.end.Offset, Last: timeOf(c.end.TS), Damage: c.damage})
		}
	}
	return best, unused, nil
}

// readManifest reads a log's MANIFEST. A missing one is empty.
func readManifest(log vfs.FS) (m manifest.Manifest, err error) {
	body, _, err := sealed.ReadEither(log, manifest.Name, manifest.Kind, manifest.Version)
	if errors.Is(err, fs.ErrNotExist) {
		return m, nil
	} else if err != nil {
		return m, err
	}
	err = m.Decode(body)
	return m, err
}

// read finds the last frame and term of a log from its manifest and its last segment, so that copies can be compared.
// Damage is recorded in c.damage and is not an error. A log that does not exist leaves c empty.
func (c *logCopy) read(log vfs.FS) error {
	m, err := readManifest(log)
	if _, damaged := errors.AsType[*sealed.Error](err); damaged && !errors.Is(err, sealed.ErrNewer) {
		c.damage = err.Error()
		return nil
	} else if err != nil || len(m.Segments) == 0 {
		return err
	}
	c.segments, c.start = m.Segments, m.Segments[0].Base
	if _, err := log.Stat(manifest.Name); err == nil { // a previous manifest's truncation may be complete
		c.cutTo = m.CutTo
	}
	if len(m.Damage) > 0 {
		c.damage = m.Damage[0].Kind
	}
	for _, s := range m.Segments {
		if e, err := log.Stat(s.File()); errors.Is(err, fs.ErrNotExist) || err == nil && e.Size < s.Size {
			c.damage = s.File() + " is missing or truncated"
		} else if err != nil {
			return err
		}
	}
	// The manifest's values stand in for a last segment that has no intact frame.
	last := m.Segments[len(m.Segments)-1]
	c.end = (scan.Mark{Offset: last.Base, Index: last.FirstIndex - 1})
	if len(m.Segments) > 1 {
		c.end.TS = m.Segments[len(m.Segments)-2].LastTS
	}
	if m.Replica != nil && len(m.Replica.Terms) > 0 {
		c.term = m.Replica.Terms[len(m.Replica.Terms)-1].Term
	}
	sc, err := c.scanSegment(log, last, func(f protocol.Frame) error { c.term = f.Term(); return nil })
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	if sc.Frames > 0 {
		c.end = sc.Last
	}
	// A hole among the committed frames is damage. A later one is only a torn tail.
	if len(sc.Holes) > 0 && sc.Holes[0].Before.Index < sc.Committed {
		c.damage = fmt.Sprintf("%s is unreadable at %d", last.File(), sc.Holes[0].Pos)
	}
	return nil
}

// scanSegment calls each for the intact frames of a segment that a start would keep.
func (c *logCopy) scanSegment(log vfs.FS, s manifest.Segment, each func(protocol.Frame) error) (_ *scan.Scan, err error) {
	file, err := log.Open(s.File())
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	size, err := file.Size()
	if err != nil {
		return nil, err
	}
	if !s.Sealed && c.cutTo != nil && *c.cutTo >= 0 {
		size = min(size, *c.cutTo) // a start would complete this interrupted truncation
	}
	sc, frames := scan.New(file, size, s.Base, s.FirstIndex), scan.NewWindow(file, size)
	defer frames.Release()
	if s.Gaps {
		sc.AllowGaps(s.EndOffset, s.EndIndex)
	}
	sc.Entries = func(e index.Entry) error {
		f, why, err := frames.FrameAt(e.Pos)
		if f == nil {
			return cmp.Or(err, why)
		}
		return each(f)
	}
	return sc, sc.Run()
}

// replayMetadata applies a copy of the metadata log, including its uncommitted end: other nodes may have committed
// that. It returns the state and the time of the last change, or 0.
func replayMetadata(c logCopy) (state *meta.State, changed uint64, err error) {
	if c.damage != "" {
		return nil, 0, errors.New(c.damage)
	}
	state, applied, _, err := readSnapshot(c.at.view)
	if err != nil {
		return nil, 0, err
	}
	if state == nil {
		state = meta.New(c.at.bootstrap.Genesis)
	} else {
		// The last change may be in the snapshot, so start with the time of the log's last frame.
		changed = c.end.TS
	}
	if len(c.segments) > 0 && c.segments[0].FirstIndex > applied+1 {
		return nil, 0, fmt.Errorf("it starts at index %d, and no snapshot of the indexes before is readable", c.segments[0].FirstIndex)
	}
	for _, s := range c.segments {
		_, err := c.scanSegment(vfs.Folder(c.at.view, metaDir), s, func(f protocol.Frame) error {
			// Skip frames that the snapshot covers, and those that follow a hole.
			if f.Index() != applied+1 {
				return nil
			}
			applied++
			if f.Opcode() != protocol.ControlNone {
				return nil
			}
			command, err := meta.Decode(f.Body())
			if err == nil {
				_, err = state.Apply(&command)
			}
			changed = f.Header().Timestamp()
			return err
		})
		if err != nil {
			return nil, 0, fmt.Errorf("index %d: %w", applied, err)
		}
		if s.Sealed && applied < s.EndIndex {
			return nil, 0, fmt.Errorf("index %d is unreadable", applied+1)
		}
	}
	return state, changed, nil
}
