package storage

import (
	"errors"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/scan"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// segmentScan is recovery's scan of a segment.
type segmentScan struct {
	*scan.Scan
	kept  []index.Entry // taken from the index file; the scan began at the last of them, or at 0 without any
	index *index.Builder
}

// scanSegment scans an unsealed segment and rebuilds its index. committed is an index that is known to be committed.
//
// It skips the frames before the scan point as far as they are known to be committed. Invalid bytes among those are
// damage and never a torn tail, so they do not affect where the log ends, and their first reader finds them.
func (r *recovery) scanSegment(s *segment, committed uint64) (sc segmentScan, err error) {
	f, err := r.log.fs.Open(s.walName())
	if err != nil {
		return sc, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := f.DropCache(); err != nil { // verify the disk's content, not the page cache's
		return sc, err
	}
	size, err := f.Size()
	if err != nil {
		return sc, err
	}
	sc, err = s.scanConclusively(f, size, committed)
	if err != nil {
		return sc, err
	}
	if _, found := r.files[scanPointName]; found && len(sc.kept) == 0 { // it may not match the new index
		r.log.store.noteError(ignoreMissing(r.log.fs.Remove(scanPointName)))
	}
	start := s.lastOf(sc.kept)
	s.deferVerification(start.Pos)
	r.writeIndex(s, sc.index)
	r.report.ScannedBytes += sc.Pos - start.Pos
	r.report.ScannedFrames += sc.Frames
	r.report.IndexRebuilt++
	return sc, nil
}

// scanConclusively scans from the scan point to the apparent end of the data, and scans again while the bytes that it
// left out could change the result. Each repeat raises limit or shortens kept, so the range only grows, and a scan of
// the whole file is never repeated.
func (s *segment) scanConclusively(f vfs.File, size int64, committed uint64) (segmentScan, error) {
	limit := dataEnd(f, size)
	kept := s.entriesBeforeScanPoint(f, size)
	for {
		sc, err := s.scanFrom(f, kept, limit)
		if err != nil {
			return sc, err
		}
		committed = max(committed, sc.Committed)
		start := s.lastOf(kept)
		skippedHead, skippedTail := len(kept) > 0, limit < size
		endInDoubt := len(sc.Holes) > 0 || sc.Pos >= limit || sc.Last.Index < committed
		invalidAtStart := sc.Frames == 0 || len(sc.Holes) > 0 && sc.Holes[0].Pos == start.Pos
		followsUncommitted := func(e index.Entry) bool { return e.Index > committed+1 }
		switch {
		case skippedTail && endInDoubt:
			limit = size // nothing is declared torn or missing without reading it
		case skippedHead && invalidAtStart:
			kept = nil // the damage may begin earlier
		case skippedHead && followsUncommitted(start):
			kept = slices.DeleteFunc(kept, followsUncommitted) // a skipped frame may be torn
		default:
			return sc, nil
		}
	}
}

// lastOf returns the last of the entries, or the start of s if there are none.
func (s *segment) lastOf(entries []index.Entry) index.Entry {
	if len(entries) == 0 {
		return index.Entry{Offset: s.base, Index: s.firstIndex}
	}
	return entries[len(entries)-1]
}

// scanFrom scans f from the last kept entry to limit.
func (s *segment) scanFrom(f vfs.File, kept []index.Entry, limit int64) (segmentScan, error) {
	start := s.lastOf(kept)
	b, err := s.builderBefore(kept)
	if err != nil {
		return segmentScan{}, err
	}
	sc := segmentScan{s.scannerFrom(f, start, limit), kept, b}
	sc.Entries = sc.index.Frame
	err = sc.Run()
	if len(kept) > 0 {
		sc.First = kept[0].TS
	}
	return sc, err
}

// entriesBeforeScanPoint returns the stored index entries that recovery may keep without scanning their frames. Those
// are the entries whose checksum the log's scan point has recorded. There are none if the point is missing or does not
// match, or if s has recorded damage, which a scan must confirm.
func (s *segment) entriesBeforeScanPoint(f vfs.File, size int64) []index.Entry {
	p, ok := s.readScanPoint(f, size)
	if !ok || len(s.damaged()) > 0 {
		return nil
	}
	file, err := sealed.ReadFile(s.log.fs, s.idxName())
	covered := index.Size(int(p.Entries)) // the rest may be torn
	if err != nil || int64(len(file)) < covered || xxhash.Sum64(file[:covered]) != p.IndexSum {
		return nil
	}
	return s.indexPlace().Decode(file[:covered])
}

// reindex rebuilds the index from the kept entries and the frames up to size.
func (r *recovery) reindex(s *segment, kept []index.Entry, size int64) (err error) {
	f, err := r.log.fs.Open(s.walName())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	b, err := extendIndex(s, f, kept, size)
	if err != nil {
		return err
	}
	r.writeIndex(s, b)
	return nil
}
