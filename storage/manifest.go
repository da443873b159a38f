package storage

import (
	"encoding/json"
	"errors"
	"io/fs"
	"slices"

	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/sealed"
)

type segmentEntry = manifest.Segment

// entryOf returns the entry of s for a manifest, or for a list that another replica reads.
func entryOf(s *segment) segmentEntry {
	e := segmentEntry{ID: s.id, Base: s.base, FirstIndex: s.firstIndex, Gaps: s.gaps, Removals: s.removals, Tombstones: s.tombstones, CleanSince: s.cleanSince, Archived: s.archived}
	if end := s.sealed.Load(); end != nil {
		e.Sealed, e.Size, e.EndOffset, e.EndIndex, e.FirstTS, e.LastTS = true, end.size, end.Offset, end.Index, end.firstTS, end.lastTS
		if s.gaps {
			e.SetRemoved(s.removed)
		}
		// A count of the bytes that readers have caused is stored only if it covers the whole segment.
		if counted, readers := s.counted(); counted == end.size {
			e.Counted, e.ReaderBytes = counted, readers
		}
	}
	return e
}

// ownEntryOf returns the entry of s for this log's own manifest. Unlike entryOf it includes the checksum of the index
// file, which would be wrong for a copy of the segment on another node.
func ownEntryOf(s *segment) segmentEntry {
	e := entryOf(s)
	e.IndexSum = s.indexSum.Load()
	return e
}

// minHeadroom is the least number of offsets between the end of a log and a new ceiling. The ceiling is an offset in
// the manifest that the log does not pass, so that a repair can continue after a lost last segment without reusing
// offsets.
const minHeadroom = 1 << 20

// headroom returns how far beyond the log's end a new ceiling is set; minHeadroom explains the ceiling. It is twice the
// offsets in the last two segments, so that a steady log has to write its manifest only when it starts a segment. A
// compacted segment is not counted.
func headroom(list []*segment, end uint64) uint64 {
	if len(list) == 0 {
		return minHeadroom
	}
	var used uint64
	for _, s := range list[max(0, len(list)-2):] {
		if !s.gaps {
			used = end - min(end, s.base)
			break
		}
	}
	return max(minHeadroom, 2*used)
}

// makeHeadroom is called before an append of the given number of records. If they would pass the ceiling, the offset
// that the manifest promises the log has not passed, it first saves a higher one. A repair relies on that promise to
// avoid reusing offsets after a lost segment. The caller holds mu.
func (l *Log) makeHeadroom(records uint64) error {
	if l.Written().Offset+records <= l.ceiling {
		return nil
	}
	return l.saveManifest(l.draftOf(l.files.Load()), records)
}

// draft is the state that a manifest records. A change saves its draft before it publishes it.
type draft struct {
	files   *fileSet
	end     uint64            // the next offset
	replica *manifest.Replica // nil = the log is not open as a replica

	reopened *segment // a truncation makes it the active segment; nil = none
}

// draftOf returns what the manifest would record if the log had the given segments, and were otherwise as it is now.
// The caller holds mu.
func (l *Log) draftOf(files *fileSet) draft {
	d := draft{files: files, end: l.Written().Offset}
	if l.replica != nil {
		d.replica = l.replica.saved(files, l.Durable().Index)
	}
	return d
}

// writeManifest writes the manifest of the present state; mu is held.
func (l *Log) writeManifest() error { return l.writeManifestOf(l.files.Load()) }

// writeManifestOf is writeManifest with files that readers do not see yet.
func (l *Log) writeManifestOf(files *fileSet) error { return l.saveManifest(l.draftOf(files), 0) }

// saveManifest durably writes the manifest for the state d: its segments, their damage, and the segments whose files
// are still being deleted. It raises the ceiling on offsets if that would leave too little room after the given number
// of new records; a cleanly closed log needs no ceiling. A compacted segment raises the file's version, so that
// releases without compaction refuse it.
func (l *Log) saveManifest(d draft, records uint64) error {
	m := &l.manifest
	m.Ceiling = max(m.Ceiling, l.ceiling)
	switch room := headroom(d.files.segments, d.end); {
	case m.Closed != nil:
		m.Ceiling = 0
	// The ceiling rises only when less than half of the room is left, so that a second recovery changes nothing.
	case m.Ceiling < d.end+records+room/2:
		m.Ceiling = d.end + records + room
	}
	m.Epoch, m.Clean = l.epoch.Load(), l.clean.Load()
	if term := l.term.Load(); term > max(m.Term, 1) {
		m.Term = term
	}
	if d.replica != nil {
		m.Replica = d.replica
	}
	m.Segments = m.Segments[:0]
	m.Damage = m.Damage[:0]
	version := Version
	for _, s := range d.files.segments {
		if s.gaps {
			version = manifestVersion
		}
		e := ownEntryOf(s)
		if s == d.reopened { // a truncation makes it the active segment again, so it is listed as unsealed
			e = segmentEntry{ID: s.id, Base: s.base, FirstIndex: s.firstIndex}
		}
		m.Segments = append(m.Segments, e)
		m.Damage = append(m.Damage, s.damaged()...)
	}
	// Note which files are already deleted before writing, because the manifest's directory sync makes only earlier
	// deletions durable.
	removed := make(map[*segment]bool)
	for _, s := range l.deleting {
		removed[s] = s.isRemoved()
	}
	m.Removing = idsOf(l.deleting)
	body, err := json.MarshalIndent(m, "", " ")
	if err == nil {
		err = sealed.Write(l.fs, manifestName, "manifest", version, append(body, '\n'))
	}
	if err == nil {
		l.ceiling = m.Ceiling
		l.deleting = slices.DeleteFunc(l.deleting, func(s *segment) bool { return removed[s] })
	}
	return err
}

// saveRemoving is saveManifest for a draft that removes segments. It records those that the archive does not keep, so that
// recovery can finish their deletion, and returns them. The caller drops them once it has published the draft.
func (l *Log) saveRemoving(d draft, removed []*segment) (gone []*segment, err error) {
	gone = slices.DeleteFunc(slices.Clone(removed), l.isArchived)
	before := l.deleting
	l.deleting = slices.Concat(before, gone)
	if err := l.saveManifest(d, 0); err != nil {
		l.deleting = before
		return nil, err
	}
	return gone, nil
}

// readManifest loads MANIFEST into l.manifest, or else MANIFEST.prev. The previous copy may be outdated, so whatever it
// says about the end of the log is dropped, and recovery scans for that. found is false if neither is usable, as in a
// new directory. why is the reason if MANIFEST was damaged.
func (l *Log) readManifest() (found bool, why string, err error) {
	body, _, err := sealed.Read(l.fs, manifestName, "manifest", manifestVersion)
	if errors.Is(err, sealed.ErrNewer) {
		return false, "", err
	}
	if err == nil {
		err = l.manifest.Decode(body)
	}
	if err == nil {
		return true, "", nil
	}
	var damaged *sealed.Error
	switch {
	case errors.As(err, &damaged):
		why = err.Error()
	case !errors.Is(err, fs.ErrNotExist):
		return false, "", err
	}
	body, _, err = sealed.Read(l.fs, manifestName+".prev", "manifest", manifestVersion)
	if err == nil && l.manifest.Decode(body) == nil {
		l.manifest.Closed = nil // it may be from an earlier run, so the log is scanned
		l.manifest.CutTo = nil  // frames may have been appended since
		if r, list := l.manifest.Replica, l.manifest.Segments; r != nil && len(list) > 0 {
			r.UpTo = min(r.UpTo, list[len(list)-1].FirstIndex-1) // the last segment may have been truncated since
		}
		return true, why, nil
	}
	l.manifest = manifest.Manifest{}
	return false, why, nil
}
