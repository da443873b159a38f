package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
)

// A follower's sealed segments become copies of the leader's, whichever of the two has removed more. Only that makes
// replicas converge after any sequence of rewrites and leaders.
//
// Merging and dividing give segments different boundaries on different replicas: a follower may not have copied a merge
// yet, and may then lead and merge otherwise. So a follower replaces the shortest spans of segments that end at the same frame.
//
//	leader     │ 1–30       │ 31–40 │ 41–60      │
//	follower   │ 1–10 │ 11–40       │ 41–50 │ 51–60 │
//	replaced   └──── together ──────┴── together ───┘

// segmentSpan is adjacent segments of the leader that a follower copies together.
type segmentSpan []segmentEntry

// version identifies the content of the span.
func (span segmentSpan) version() SegmentVersion {
	v := SegmentVersion{First: span[0].FirstIndex, Last: span[len(span)-1].EndIndex}
	for i := range span {
		v.Size += span[i].Size
		v.Removals += span[i].Removals
	}
	return v
}

// removed returns the union of what the segments of the span lack.
func (span segmentSpan) removed() (all Removed) {
	for i := range span {
		all = all.Union(span[i].WhatWasRemoved())
	}
	return all
}

// counterpart returns the follower's own segments, in the view v, that overlap this span of the leader's segments.
// Those are the segments that a copy of the span replaces.
func (span segmentSpan) counterpart(v view) []*segment {
	version := span.version()
	return v.segments[max(0, startingAfter(v.segments, version.First)-1):startingAfter(v.segments, version.Last)]
}

// mirrorCompaction replaces segments with the leader's versions.
//
// Some records end an earlier one, as a tombstone ends a value. The log must never have the earlier record without the
// later. So the spans that gain frames are copied first and newest first, and then those that lose frames, oldest
// first.
func (r *Replica) mirrorCompaction(ctx context.Context, ask func([]byte) ([]byte, error), files *listing, commit uint64) error {
	l := r.log
	// The leader is about to compact as far as this log has, so copying its files would be in vain.
	if files.Clean < l.clean.Load() && !files.Final {
		return nil
	}
	gaining, losing, misaligned := r.differingSpans(files, commit)

	var lacksRoom error
	for _, span := range slices.Backward(gaining) {
		err := r.copyLargerSpan(ask, span, files.Clean)
		if errors.Is(err, ErrNoSpace) { // the other spans may free some
			lacksRoom = err
			break
		}
		if err != nil {
			return err
		}
	}
	for _, span := range losing {
		if err := r.shrinkTo(ctx, ask, span, files, commit); err != nil {
			return r.explainFailedShrink(err, slices.Concat(gaining, losing))
		}
	}
	if err := cmp.Or(misaligned, lacksRoom); err != nil {
		return err
	}
	return l.lowerClean(files.Clean)
}

// lowerClean durably lowers the offset up to which the log counts as compacted, if it is above clean. A follower does
// that when it goes back to a leader's less compacted segments, so that it would compact that range again as a leader.
func (l *Log) lowerClean(clean uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if clean >= l.clean.Load() {
		return nil
	}
	l.clean.Store(clean)
	return l.writeManifest()
}

// differingSpans compares this follower's segments with the leader's listing, up to the commit index, and returns the
// spans of the leader's segments that differ, oldest first. Copying a span in gaining brings back frames that this log
// has removed, and copying one in losing removes frames. If the boundaries cannot be matched, it returns the earlier
// spans with an error.
func (r *Replica) differingSpans(files *listing, commit uint64) (gaining, losing []segmentSpan, err error) {
	theirs := slices.Concat(files.Segments, files.Later)
	segments, clean := r.log.segments(), r.log.clean.Load()
	for len(theirs) > 0 && theirs[0].EndIndex < commit {
		if theirs[0].EndIndex < segments[0].firstIndex { // removed here
			theirs = theirs[1:]
			continue
		}
		ours := segments[max(0, startingAfter(segments, theirs[0].FirstIndex)-1):]
		n, m, err := alignedSpans(theirs, ours, commit)
		if err != nil {
			return gaining, losing, fmt.Errorf("storage: %s: %w", r.log.dir, err)
		}
		if n == 0 {
			break
		}
		span := segmentSpan(theirs[:n])
		theirs, ours = theirs[n:], ours[:m]
		// Whatever else the leader has removed there, it may have values and tombstones that this log has compacted away.
		compactedFurther := clean > files.Clean && span[0].Base < clean
		switch {
		// Both sides have the same version, so there is nothing to copy.
		case !isOtherVersion(span, ours):
		case compactedFurther, hasMoreFrames(span, ours):
			gaining = append(gaining, span)
		default:
			losing = append(losing, span)
		}
	}
	return gaining, losing, nil
}

// alignedSpans finds the shortest prefixes of the leader's segments (theirs) and of this log's (ours) that end at the
// same frame, and returns their lengths. Such prefixes can replace each other, even if merges or divisions have given
// them different boundaries inside. Both lengths are 0 if that frame is not committed here, or if the leader has not
// compacted that far yet.
func alignedSpans(theirs []segmentEntry, ours []*segment, commit uint64) (n, m int, err error) {
	for n, m = 1, 1; n <= len(theirs) && theirs[n-1].EndIndex < commit; {
		e, s := &theirs[n-1], ours[m-1]
		end := s.sealed.Load()
		switch {
		case end != nil && end.Index == e.EndIndex:
			return n, m, nil
		case end != nil && end.Index < e.EndIndex && m < len(ours):
			m++
		case end != nil && end.Index > e.EndIndex && (s.gaps || e.Gaps): // this log has merged, or the leader has divided
			n++
		default:
			return 0, 0, fmt.Errorf("the leader's segment of indexes %d to %d has other boundaries here", e.FirstIndex, e.EndIndex)
		}
	}
	return 0, 0, nil
}

// isOtherVersion reports whether a span of the leader's segments differs from this log's segments of the same range,
// and should replace them.
func isOtherVersion(theirs segmentSpan, ours []*segment) bool {
	e, s := theirs[0], ours[0]
	if !slices.ContainsFunc(theirs, func(e segmentEntry) bool { return e.Gaps }) {
		// The leader has all frames. If it has yet to remove those before this log's start, it soon will.
		wasRewritten := slices.ContainsFunc(ours, func(s *segment) bool { return s.gaps })
		return wasRewritten && e.FirstIndex >= s.firstIndex && sizeOfSealed(ours) != theirs.version().Size
	}
	sameRange := len(theirs) == 1 && len(ours) == 1 && e.FirstIndex == s.firstIndex
	sameRemovals := e.Removals == 0 || e.Removals == s.removals // a count of 0 means unknown
	return !sameRange || !s.gaps || !sameRemovals || s.sealed.Load().size != e.Size
}

// hasMoreFrames reports whether the leader's span has frames that this log has removed from its own segments. Sizes
// alone cannot tell, because the messages that a rewrite keeps may take more space than before.
func hasMoreFrames(theirs segmentSpan, ours []*segment) bool {
	var removals int64
	for _, s := range ours {
		removals += s.removals
	}
	version := theirs.version()
	isComplete := version.Removals == 0 && !theirs.removed().Lost
	hasMoreMessages := removedIn(ours).Messages && !theirs.removed().Messages
	return isComplete || hasMoreMessages || version.Removals < removals && version.Size > sizeOfSealed(ours)
}

// copyLargerSpan replaces this log's segments with a span of the leader's that has more frames. That frees no space, so
// it must fit without the reserve. clean is how far the leader has compacted.
func (r *Replica) copyLargerSpan(ask func([]byte) ([]byte, error), span segmentSpan, clean uint64) error {
	space, err := r.log.store.spaceForRewrite()
	if err != nil {
		return err
	}
	if missing := r.bytesToFetch(span); missing > space.aboveReserve {
		return fmt.Errorf("%w: %s needs %d bytes for messages that the leader has not removed", r.log.store.errNoSpace(), r.log.dir, missing)
	}
	if err := r.fetchSpan(ask, span); err != nil {
		return err
	}
	// The compacted offset is lowered only after the copy has succeeded, because a later attempt uses it to tell which
	// spans are left.
	if err := r.log.lowerClean(max(clean, span[0].Base)); err != nil {
		return err
	}
	return r.installSpan(span)
}

// adopt copies a span of the leader's segments, and replaces this log's with them. clean is how far the leader has compacted.
func (r *Replica) adopt(ask func([]byte) ([]byte, error), span segmentSpan, clean uint64) error {
	if err := r.fetchSpan(ask, span); err != nil {
		return err
	}
	if err := r.installSpan(span); err != nil {
		return err
	}
	return r.log.noteAdopted(span, clean)
}

// fetchSpan copies and verifies each of the leader's segments in a span, under temporary names. installSpan then puts
// them into the log.
func (r *Replica) fetchSpan(ask func([]byte) ([]byte, error), span segmentSpan) error {
	for i := range span {
		if err := r.fetchSegment(ask, &span[i]); err != nil {
			return err
		}
	}
	return nil
}

// installSpan replaces this log's segments with the copies that fetchSpan has made of a span of the leader's. The old
// segments are archived if the span lacks some of their messages. The copies always count as rewritten, even if the
// leader's have every frame.
func (r *Replica) installSpan(span segmentSpan) error {
	l := r.log
	v := l.view()
	for i := range span {
		e := &span[i]
		if !e.Gaps { // First must not go back, because the terms before it are forgotten
			e.Gaps, e.Removals = true, 1
			e.SetRemoved(Removed{})
		}
	}
	l.mu.Lock()
	copies, err := r.moveIn(span, 0)
	l.mu.Unlock()
	if err != nil {
		return err
	}
	if err := v.replace(span.counterpart(v), copies, span.removed().Messages); isGone(err) {
		return fmt.Errorf("storage: %s changed during the copy of a compacted segment: %w", l.dir, err)
	} else if err != nil {
		return err
	}
	return l.buildIndexes(copies)
}

// noteAdopted durably raises how far the log counts as compacted, after it has taken over a span of the leader's
// segments. That is the end of the span, or clean, the offset up to which the leader is compacted, if that is lower.
func (l *Log) noteAdopted(span segmentSpan, clean uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.clean.Store(max(l.clean.Load(), min(clean, span[len(span)-1].EndOffset)))
	return l.writeManifest()
}
