package storage

import (
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// A rewrite writes its result before it frees the old file, and is needed most when the disk is full. It may therefore
// borrow from the reserve, as long as it gives that space back.

const (
	// ampleFactor is the multiple of a segment's size that is enough for its rewrite, even if it has Kafka frames.
	ampleFactor = 4
	// slightGrowthShare limits the growth that a rewrite may take from the reserve, to its room divided by this. Sparse
	// frames are a little larger than others, and one such segment must not keep the later ones from shrinking.
	slightGrowthShare = 16
)

// rewriteSpace is the disk space that one rewrite may use, in bytes.
type rewriteSpace struct {
	free         int64
	aboveReserve int64
	room         int64 // for its result: what is above the reserve, or half of the free space if that is more
	minFree      int64 // the rewrite stops when less is free, because others have used the space meanwhile
}

// spaceForRewrite asks the disk for its free space, and returns how much a rewrite may use. That is everything above
// the reserve, or half of what is free if that is more, so that a full disk can still be compacted.
func (s *Store) spaceForRewrite() (rewriteSpace, error) {
	unsigned, err := s.freeSpace()
	free, reserve := int64(min(unsigned, math.MaxInt64)), s.publishReserve()
	above := max(0, free-reserve)
	return rewriteSpace{free: free, aboveReserve: above, room: max(above, free/2), minFree: min(free, reserve) / 4}, err
}

// takeTurn lets only one log at a time borrow from the reserve. If work on the given number of bytes may need the
// reserve, it waits until no other log is using it. Otherwise each would plan with the same free space, and all would
// run out of it. Unless it fails, the caller calls release.
func (s *Store) takeTurn(ctx context.Context, bytes int64) (release func(), err error) {
	space, err := s.spaceForRewrite()
	if err != nil || bytes <= space.aboveReserve {
		return func() {}, err
	}
	select {
	case s.borrower <- struct{}{}:
		return func() { <-s.borrower }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// isAmple reports whether a segment of that size can be rewritten without measuring the result first.
func (r rewriteSpace) isAmple(size int64) bool { return size <= r.aboveReserve/ampleFactor }

// checkGrowth refuses a rewrite of s, whose result has size bytes, if it would take space from the reserve for good. A
// slight growth is allowed. If the old version is archived, it stays on the disk, so the whole result counts as growth.
func (r rewriteSpace) checkGrowth(s input, size int64, archived bool) error {
	gain, allowed := size-s.end.size, max(r.aboveReserve, min(s.end.size, r.room/slightGrowthShare))
	if archived {
		gain, allowed = size, r.aboveReserve
	}
	if gain <= allowed {
		return nil
	}
	why := "it would grow"
	if archived {
		why = "the archive keeps its present version"
	}
	return fmt.Errorf("%w: %d bytes free, and rewriting %s takes %d more because %s", s.log.store.errNoSpace(), r.free, s.walName(), gain, why)
}

// tooSmallFor returns the error of a rewrite of s that needs the given number of bytes at once.
func (r rewriteSpace) tooSmallFor(s *segment, bytes int64) error {
	return fmt.Errorf("%w: %d bytes free, of which a rewrite may use %d, and %s needs %d", s.log.store.errNoSpace(), r.free, r.room, s.walName(), bytes)
}

// checkWrite is called before each write of a rewrite to its new segment s. It asks the disk again, and refuses the
// write if less than minFree would remain, because others may have used the space since the rewrite was planned.
func (r rewriteSpace) checkWrite(s *segment, bytes int64) error {
	store := s.log.store
	free, err := store.freeSpace()
	if err == nil && free < uint64(bytes+r.minFree) {
		return fmt.Errorf("%w: only %d bytes are left while %s is written", store.errNoSpace(), free, s.walName())
	}
	return err
}

// writeBorrowing is WriteAt for a file that will replace others, and so may borrow from the reserve. The reserve file
// releases no space for a write that is large compared with what is left of it, so such a write is repeated in smaller
// parts.
func (s *Store) writeBorrowing(f vfs.File, p []byte, pos int64) (int, error) {
	n, err := f.WriteAt(p, pos)
	if s.reserve == nil || !vfs.NoSpace(err) {
		return n, err
	}
	written := 0
	for part := range slices.Chunk(p, int(max(1, s.reserve.size/reserveSteps))) {
		n, err := f.WriteAt(part, pos+int64(written))
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}
