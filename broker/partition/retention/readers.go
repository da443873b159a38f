package retention

import (
	"math"
	"slices"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/storage"
)

// The records of readers do not count toward retention_bytes, or a reader could remove the messages of others. They have
// an allowance of their own, which package compaction enforces by pruning them from the segments.

// minAllowance is the least allowance. Fewer bytes are not worth a rewrite.
const minAllowance = 64 << 10

// ReaderAllowance returns how many bytes the records of queues and groups, such as leases, acks and commits, may take
// in the partition before they are pruned. That is the topic's size limit, if it has one. While such records are
// filling the disk, it is lowered to an eighth below what they take now.
func (r *Service) ReaderAllowance(s *catalog.Settings) int64 {
	log, allowance := r.partLog.Storage, int64(math.MaxInt64)
	if _, size := limits(s); size != 0 {
		allowance = size
	}
	if log.ReaderPressure() != storage.PressureNone {
		allowance = min(allowance, log.Usage().Readers/8*7)
	}
	return max(allowance, minAllowance)
}

// countUsage makes the log find out, for all its segments, how many bytes are messages and how many are records of
// readers. That may read the segments, so it is done only when the answer matters: the log exceeds the size limit, or
// the topic may be filling the disk.
func (r *Service) countUsage(s *catalog.Settings, limit int64) {
	log := r.partLog.Storage
	size, _ := log.Size()
	mayFillDisk := r.partLog.Node.Store.PressureOf(size*int64(s.Partitions)) != storage.PressureNone
	if limit != 0 && size > limit || mayFillDisk {
		log.CountUsage()
	}
}

// oversized returns the end and the size of the oldest segments that must go for the log to fit a size limit. Only
// published bytes count toward the limit, so that a reader's records cannot push out messages. For a segment without
// messages all bytes count, since nobody loses anything with it. It leaves the active segment, and at least least
// bytes.
func oversized(log *storage.Log, limit, least int64) (end storage.End, bytes int64) {
	segments := slices.Collect(log.UsageBySegment())
	var all, published int64
	for _, s := range segments {
		all += s.Published + s.Readers
		published += s.Published
	}
	for _, s := range segments {
		size := s.Published + s.Readers
		exceeds := published > limit && published-s.Published >= least
		if hasMessages := s.End.Offset > s.Base; !hasMessages {
			exceeds = all > limit && all-size >= least
		}
		if s.Last || !exceeds {
			break
		}
		all -= size
		published -= s.Published
		end, bytes = s.End, bytes+size
	}
	return end, bytes
}

// publishedAround returns the published bytes of the segment that holds offset, and those of all later segments.
func publishedAround(log *storage.Log, offset uint64) (segment, later int64) {
	for s := range log.UsageBySegment() {
		if s.Base <= offset {
			segment = s.Published
		} else {
			later += s.Published
		}
	}
	return segment, later
}

// AwaitPruning keeps the archive from filling with leases, acks and commits, which nothing could remove from it. It
// asks for the pruning of the segments before the index keep that consist mostly of such records, and reports whether
// archiving must wait for that.
func (r *Service) AwaitPruning(s *catalog.Settings, keep uint64) (waits bool) {
	if !s.Archive {
		return false
	}
	for segment := range r.partLog.Storage.UsageBySegment() {
		if segment.Last || segment.End.Index >= keep {
			break
		}
		isArchived := segment.End.Offset > segment.Base // a segment without messages does not go to the archive
		if isArchived && segment.Readers > max(segment.Published, minAllowance/2) && segment.End.Index > r.prunedTo.Load() {
			r.pruneTo.Store(segment.End.Index)
			waits = true
		}
	}
	return waits
}

// PruningAwaited returns the index up to which segments wait to be pruned before they are archived, or 0 if none do;
// see AwaitPruning.
func (r *Service) PruningAwaited() uint64 {
	if index := r.pruneTo.Load(); index > r.prunedTo.Load() {
		return index
	}
	return 0
}

// PruningEnded lets the segments up to index be archived, now that their pruning has been tried. It is also called
// after a failure, which must not stop retention.
func (r *Service) PruningEnded(index uint64) { r.prunedTo.Store(max(r.prunedTo.Load(), index)) }
