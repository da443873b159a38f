package repair

import (
	"context"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/storage/manifest"
)

// This file finds the files that compaction has put in the place of others, when no current manifest names them.

// successor is a file that replaces adjacent segments of an outdated manifest. The zero value is none.
type successor struct {
	*segment
	replaces int // segments of the manifest

	// outgrowsManifest means that it also has frames after the sealed segments. The log continues with the newer files.
	outgrowsManifest bool
}

// lacksFile reports whether the file of a segment of the log is missing.
func (l *partition) lacksFile(e manifest.Segment) bool {
	return !l.files[e.File()] && !l.files[e.File()+newSuffix]
}

// findSuccessor looks for a file that compaction wrote in place of the first segments of list, for use when the
// manifest is older than that compaction and names missing files. The candidates have the same base offset as list[0]
// and a higher ID. It returns the newest one that asSuccessor accepts, or the zero value.
func (l *partition) findSuccessor(ctx context.Context, list []manifest.Segment) (found successor, _ error) {
	// Index the segment files by base offset once, because very many segments may be missing.
	if l.wals == nil {
		l.wals = map[uint64][]uint64{}
		for _, e := range l.segmentsFromNames(walSuffix) {
			l.wals[e.Base] = append(l.wals[e.Base], e.ID)
		}
	}
	first := list[0]
	for _, id := range l.wals[first.Base] {
		if !first.Sealed || id <= first.ID || found.segment != nil && id < found.ID {
			continue
		}
		s := &segment{dir: ".", Segment: manifest.Segment{ID: id, Base: first.Base, FirstIndex: first.FirstIndex,
			Gaps: true, EndOffset: math.MaxUint64, EndIndex: math.MaxUint64}}
		var err error
		if s.source, err = l.scan(ctx, s); err != nil {
			return successor{}, err
		}
		if next, ok := l.asSuccessor(s, list); ok {
			found = next
		}
	}
	return found, nil
}

// asSuccessor decides whether the scanned file s, which has the base offset of list[0], is a compaction's replacement
// for the first segments of list. It must be newer than all segments that its frames cover, and one of these must be
// missing, since otherwise the compaction may be unfinished. It must also end exactly where the last of them does or,
// if it reaches into the active segment, be undamaged and newer than the manifest.
func (l *partition) asSuccessor(s *segment, list []manifest.Segment) (_ successor, ok bool) {
	src, first := s.source, list[0]
	// A segment without messages shares its base offset with the next one, to which the file may belong.
	beginsInFirst := first.EndOffset > first.Base || src.first.Index <= first.EndIndex
	if src.Frames == 0 || !beginsInFirst {
		return successor{}, false
	}
	last := slices.IndexFunc(list, func(e manifest.Segment) bool { return !e.Sealed || e.EndIndex >= src.Last.Index })
	if last < 0 {
		return successor{}, false
	}
	parts := list[:last+1]
	isNewer := !slices.ContainsFunc(parts, func(e manifest.Segment) bool { return e.ID >= s.ID })
	if !isNewer || !slices.ContainsFunc(parts, l.lacksFile) {
		return successor{}, false
	}
	if !list[last].Sealed {
		return successor{segment: s, replaces: len(parts), outgrowsManifest: true}, len(src.Holes) == 0 && s.ID >= l.manifest.NextSegment
	}
	s.Segment = joined(parts, s.ID, src.size)
	return successor{segment: s, replaces: len(parts)}, src.fills(&s.Segment)
}

// joined returns the manifest entry for a compacted file with the given id and size that replaces the adjacent segments
// parts. It spans all of them, and adds up their counts. CleanSince, from which tombstones expire, is chosen so that
// none expires earlier than it would have in its own segment.
func joined(parts []manifest.Segment, id uint64, size int64) manifest.Segment {
	e := parts[0]
	e.ID, e.Size, e.Gaps, e.IndexSum = id, size, true, 0
	e.Removed, e.Pruned = nil, false // they describe the first part, before this rewrite
	for _, p := range parts[1:] {
		e.EndOffset, e.EndIndex, e.LastTS = p.EndOffset, p.EndIndex, max(e.LastTS, p.LastTS)
		e.Tombstones += p.Tombstones
		e.Removals += p.Removals
		e.Archived = e.Archived && p.Archived
		e.CleanSince = max(e.CleanSince, p.CleanSince)
	}
	neverExpires := e.CleanSince == math.MaxUint64
	if !neverExpires && slices.ContainsFunc(parts, func(p manifest.Segment) bool { return p.CleanSince == 0 }) {
		e.CleanSince = 0 // the next compaction sets it
	}
	return e
}

// withoutLeftovers handles a compaction that was interrupted while it removed the files that it had merged into one. If
// some of those files are gone, the merged file is used, and the remaining ones go to quarantine. While all of them
// exist they are used instead, because the merged file may be unfinished. list is in the order of the log.
func (l *partition) withoutLeftovers(list []*segment) []*segment {
	for i := 1; i < len(list); i++ {
		merged := list[i]
		overlaps := func(s *segment) bool {
			return s.ID < merged.ID && s.source.Frames > 0 &&
				s.source.first.Index <= merged.source.Last.Index && s.source.Last.Index >= merged.source.first.Index
		}
		if !overlaps(list[i-1]) || len(merged.source.Holes) > 0 {
			continue
		}
		// Count the frames that only the merged file still has.
		onlyInMerged := merged.source.Frames
		for _, s := range list {
			if overlaps(s) {
				onlyInMerged -= s.source.Frames
			}
		}
		if onlyInMerged <= 0 {
			continue
		}
		list = slices.DeleteFunc(list, func(s *segment) bool {
			contained := overlaps(s) && s.source.Last.Index <= merged.source.Last.Index
			if contained {
				l.quarantineAfter = append(l.quarantineAfter, s.source.name)
				l.note(s.source.name, "was merged into "+merged.source.name, "move it to quarantine")
			}
			return contained
		})
		i = slices.Index(list, merged)
	}
	return list
}
