package storage

import (
	"bufio"
	"errors"
	"io"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/latest"
	"github.com/millrace-mq/millrace/storage/scan"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// A replica's archive can hold some parts of a segment that another replica has merged. Those parts may have more
// messages than the merged segment, so they stay, and only the other ranges are archived, as slices of it.
//
//	merged    │ 1–60                                │
//	archive            │ 11–20 │ 21–40 │
//	slices    │ 1–10   │               │ 41–60      │

// missingSlices returns the ranges of a segment that the archive should have but lacks; mu is held. There are none unless
// the archive has another part of it. Their sizes are not known yet.
func (r *Replica) missingSlices(whole segmentEntry) (missing []segmentEntry) {
	parts := r.log.archivedWithin(whole.FirstIndex, whole.EndIndex)
	if len(parts) == 0 {
		return nil
	}
	rest := whole
	for _, p := range parts {
		end, before := p.sealed.Load(), rest
		before.EndIndex, before.EndOffset, before.LastTS = p.firstIndex-1, p.base, end.firstTS
		missing = append(missing, before)
		rest.FirstIndex, rest.Base, rest.FirstTS = end.Index+1, end.Offset, end.lastTS
	}
	return slices.DeleteFunc(append(missing, rest), func(e segmentEntry) bool { return e.EndIndex < e.FirstIndex || r.expired(&e) })
}

// writeSlices writes a new file for each range (slice) of a segment that the archive lacks, when the archive has other
// parts of it. name is the file of the whole segment. The files are flushed but have temporary names, and the caller
// passes them to addCopies. The caller holds mu.
//
// Bounds: it reads the segment once for each slice. A merged one has at most maxMergedBytes.
func (r *Replica) writeSlices(name string, whole segmentEntry) (copies []archiveCopy, err error) {
	missing := r.missingSlices(whole)
	if len(missing) == 0 {
		return nil, nil
	}
	f, err := r.log.fs.Open(name)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	for _, e := range missing {
		e.Size, e.Gaps = 0, true
		c := archiveCopy{remoteSegment: remoteSegment{segmentEntry: e}}
		c.file = c.part()
		if err := ignoreMissing(r.log.fs.Remove(c.file)); err != nil { // left by a failed attempt
			return nil, err
		}
		out, err := r.log.fs.Create(c.file)
		if err != nil {
			return nil, err
		}
		if err := errors.Join(r.copySlice(out, &c.segmentEntry, f, whole), out.Sync(), out.Close()); err != nil {
			return nil, err
		}
		copies = append(copies, c)
	}
	return copies, nil
}

// copySlice copies the intact frames in the range slice from the file f of the segment whole to out, and fills in the
// slice's size and its record of removals. A segment must end with a frame at its last index, so a placeholder is added
// if compaction has removed that frame. If f has damage, the slice is marked as possibly lacking frames.
func (r *Replica) copySlice(out vfs.File, slice *segmentEntry, f vfs.File, whole segmentEntry) error {
	buffer := bufio.NewWriter(io.NewOffsetWriter(out, 0))
	reached := protocol.Stamp{Offset: slice.Base, Term: 1} // the end of the last frame
	add := func(frame protocol.Frame) error {
		_, reached.Offset = frame.Span()
		reached.Index, reached.Term = frame.Index(), frame.Term()
		slice.Size += int64(len(frame))
		_, err := buffer.Write(frame)
		return err
	}
	w := scan.NewWindow(f, whole.Size)
	defer w.Release()
	sc := r.log.segmentOf(&whole).scanner(f, whole.Size)
	sc.Entries = func(e index.Entry) error {
		if e.Index < slice.FirstIndex || e.Index > slice.EndIndex {
			return nil
		}
		frame, why, err := w.FrameAt(e.Pos)
		if err := errors.Join(why, err); err != nil {
			return err
		}
		return add(frame)
	}
	if err := sc.Run(); err != nil {
		return err
	}
	if reached.Index < slice.EndIndex { // compaction has removed the frame that must end the slice
		end := protocol.Stamp{Offset: slice.EndOffset, Index: slice.EndIndex, Timestamp: slice.LastTS, Term: reached.Term}
		frame, err := latest.Placeholder(reached.Offset, end)
		if err == nil {
			err = add(frame)
		}
		if err != nil {
			return err
		}
	}
	slice.EndOffset = reached.Offset // a repair may have skipped offsets after it
	if !whole.Gaps {
		slice.Removals = 1
	}
	slice.SetRemoved(whole.WhatWasRemoved())
	if len(sc.Holes) > 0 { // like a repaired segment, it may lack frames
		slice.Removals = 0
		slice.MarkLost()
	}
	return buffer.Flush()
}

// archiveSlices archives what the archive lacks of a segment of the log, if it has other parts of it; mu is held.
func (r *Replica) archiveSlices(s *segment) error {
	copies, err := r.writeSlices(s.walName(), entryOf(s))
	if err == nil && len(copies) > 0 {
		_, err = r.addCopies(copies, nil)
	}
	return err
}
