package backup

import (
	"errors"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/protocol"
)

// storedEnd is the last segment of a partition of which a chain has frames.
type storedEnd struct {
	backupstore.File
	key        string
	firstIndex uint64
}

// storedEnds returns, by partition directory, the last non-empty segment that a chain of backups has stored. divergence
// compares these with the source. Compacted segments are left out, since they differ between replicas.
func storedEnds(chain *chainWriter) map[string]storedEnd {
	ends := map[string]storedEnd{}
	for key, file := range chain.Files() {
		digits, isSegment := strings.CutPrefix(path.Base(key), segmentKeyPrefix)
		if !isSegment || file.Size == 0 {
			continue
		}
		index, err := strconv.ParseUint(digits, 10, 64)
		if dir := path.Dir(key); err == nil && index > ends[dir].firstIndex {
			ends[dir] = storedEnd{file, key, index}
		}
	}
	return ends
}

// divergence checks whether the source m still continues the history that a chain of backups has stored, which a clone
// or a repaired directory may not. It returns the directory of the first partition that lacks the chain's last frame,
// or "" if there is none. Frames that retention or compaction has removed do not count, and neither does damage, which
// the copy reports.
func divergence(m *snapshot, chain *chainWriter) (dir string, _ error) {
	ends := storedEnds(chain)
	for _, t := range m.sorted() {
		for _, p := range t.parts {
			end, stored := ends[p.dir]
			if !stored {
				continue
			}
			diverged, err := end.isLostBy(m, p, chain.seen[end.key])
			if err != nil && !errors.Is(err, protocol.Corrupt) {
				return "", err
			}
			if diverged && err == nil {
				return p.dir, nil
			}
		}
	}
	return "", nil
}

// isLostBy reports whether the source's partition no longer has the last frame that the chain stored, which means that
// its history has diverged. seen is the version of the segment's file that is known to equal the stored one.
//
// All replicas agree on the boundaries of segments that are not compacted, so a different boundary is a divergence too.
// If retention or compaction has removed the frame, nothing can be concluded, and the result is false.
func (e storedEnd) isLostBy(m *snapshot, p *partition, seen version) (bool, error) {
	segments := p.manifest.Segments
	// Find the source's segment that covers the stored segment's first index. It is the one before after.
	after := slices.IndexFunc(segments, func(s backupfile.Segment) bool { return s.FirstIndex > e.firstIndex })
	if after < 0 {
		after = len(segments)
	}
	if after == 0 { // retention has removed the stored segment
		return false, nil
	}
	s, h := &segments[after-1], &p.logs[after-1]
	switch {
	case s.Gaps, h.file == nil: // compacted or missing, so it cannot be compared
		return false, nil
	case s.FirstIndex < e.firstIndex: // no segment begins where the stored one does
		removed := after < len(segments) && s.EndIndex < e.firstIndex
		return !removed, nil
	case s.Sealed && seen == m.segmentVersion(p, h, s): // the file has not changed since it was found equal
		return false, nil
	}
	size, err := h.file.Size()
	if err != nil {
		return false, err
	}
	if s.Sealed {
		size = min(size, s.Size)
	}
	k, err := resumeWalk(h.file, size, s, e.File)
	defer k.w.Release()
	if err != nil || k.Pos > 0 { // the walk has resumed, so the stored frame is there
		return false, err
	}
	// The stored frame was not found. That is a divergence only if the segment is intact up to there, and damage
	// otherwise.
	return k.isSoundUpTo(e.Size, s, p.manifest.Settled)
}

// isSoundUpTo reports whether the segment s is undamaged up to byte pos, so that a difference from the stored copy is
// not mistaken for another history when it is only damage. A segment that ends before pos is sound if it ends where it
// should: as the manifest says if it is sealed, and otherwise no earlier than the index settled, which is known to be
// durable.
func (k *walk) isSoundUpTo(pos int64, s *backupfile.Segment, settled uint64) (bool, error) {
	for k.Pos < min(pos, k.w.Size) {
		f, why, err := k.next()
		if err != nil {
			return false, err
		}
		if why != nil {
			if empty, err := k.empty(); !empty || err != nil {
				return false, err
			}
			break
		}
		k.take(f)
	}
	if k.Pos >= pos {
		return true, nil
	}
	if s.Sealed {
		return k.wrongEnd("", s) == nil, nil
	}
	return k.Index >= settled, nil
}
