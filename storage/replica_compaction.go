package storage

import (
	"errors"
	"fmt"
	"slices"
)

// Merging gives compacted segments different boundaries on different replicas: a follower may not have copied a merge yet,
// and may then lead and merge otherwise. So a follower replaces the shortest runs of segments that end at the same frame.
//
//	leader     │ 1–30       │ 31–40 │ 41–60      │
//	follower   │ 1–10 │ 11–40       │ 41–50 │ 51–60 │
//	replaced   └──── together ──────┴── together ───┘

// mirrorCompaction replaces segments with the leader's compacted versions, unless this log was compacted further.
func (r *Replica) mirrorCompaction(ask func([]byte) ([]byte, error), files *listing, commit uint64) error {
	l := r.log
	if files.Clean < l.clean.Load() {
		return nil
	}
	for theirs := files.Segments; len(theirs) > 0 && theirs[0].EndIndex < commit; {
		v := l.view()
		if theirs[0].EndIndex < v.segments[0].firstIndex { // removed here
			theirs = theirs[1:]
			continue
		}
		ours := v.segments[max(0, startingAfter(v.segments, theirs[0].FirstIndex)-1):]
		n, m, err := alignedRuns(theirs, ours, commit)
		if err != nil {
			return fmt.Errorf("storage: %s: %w", l.dir, err)
		}
		if n == 0 {
			return nil
		}
		if isOtherVersion(theirs[:n], ours[:m]) {
			if err := r.adopt(ask, v, ours[:m], theirs[:n], files.Clean); err != nil {
				return err
			}
		}
		theirs = theirs[n:]
	}
	return nil
}

// alignedRuns returns how many of the first segments of each list end at the same frame. Both are 0 if that frame is not
// committed here, or if the leader has not compacted that far yet.
func alignedRuns(theirs []segmentEntry, ours []*segment, commit uint64) (n, m int, err error) {
	for n, m = 1, 1; n <= len(theirs) && theirs[n-1].EndIndex < commit; {
		e, s := &theirs[n-1], ours[m-1]
		end := s.sealed.Load()
		switch {
		case end != nil && end.Index == e.EndIndex:
			return n, m, nil
		case end != nil && end.Index < e.EndIndex && m < len(ours):
			m++
		case end != nil && end.Index > e.EndIndex && (s.gaps || e.Gaps): // this log has merged, or the leader has split
			n++
		default:
			return 0, 0, fmt.Errorf("the leader's segment of indexes %d to %d has other boundaries here", e.FirstIndex, e.EndIndex)
		}
	}
	return 0, 0, nil
}

// isOtherVersion reports whether the leader has compacted a run of segments into something that this log does not have.
func isOtherVersion(theirs []segmentEntry, ours []*segment) bool {
	if !slices.ContainsFunc(theirs, func(e segmentEntry) bool { return e.Gaps }) {
		return false
	}
	e, s := theirs[0], ours[0]
	sameRange := len(theirs) == 1 && len(ours) == 1 && e.FirstIndex == s.firstIndex
	sameRemovals := e.Removals == 0 || e.Removals == s.removals
	return !sameRange || !s.gaps || !sameRemovals || s.sealed.Load().size != e.Size
}

// adopt copies the leader's segments, and replaces those of a view with them. clean is how far the leader has compacted.
func (r *Replica) adopt(ask func([]byte) ([]byte, error), v view, ours []*segment, theirs []segmentEntry, clean uint64) error {
	l := r.log
	for i := range theirs {
		e := &theirs[i]
		if err := r.fetchSegment(ask, e); err != nil {
			return err
		}
		if !e.Gaps { // First must not go back, because the terms before it are forgotten
			e.Gaps, e.Removals = true, 1
		}
	}
	l.mu.Lock()
	copies, err := r.moveIn(theirs, 0)
	l.mu.Unlock()
	if err != nil {
		return err
	}
	if err := v.replace(ours, copies); isGone(err) {
		return fmt.Errorf("storage: %s changed during the copy of a compacted segment: %w", l.dir, err)
	} else if err != nil {
		return err
	}
	l.mu.Lock()
	l.clean.Store(max(l.clean.Load(), min(clean, theirs[len(theirs)-1].EndOffset)))
	err = l.writeManifest()
	l.mu.Unlock()
	return errors.Join(err, l.buildIndexes(copies))
}
