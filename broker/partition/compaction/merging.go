package compaction

import (
	"cmp"
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// Every compaction and thinning ends by merging the segments that it has left small. This file decides whether it may, and
// when a log needs a compaction only for that.

const (
	// spansPerRetention bounds how long a merged segment keeps a message beyond the topic's retention: by an eighth.
	spansPerRetention = 8
	// spareSegments is how many small segments a log may have before they alone are a reason to compact it.
	spareSegments = 32
	// largestMerged is the size beyond which package storage merges nothing.
	largestMerged = 64 << 20
)

// mergeSpan returns how far apart in time the messages of a merged segment may be, or 0 for no limit. Retention removes
// a segment only when its newest message is old enough, so a wide span would keep the older messages for too long. A
// topic that does not delete by age needs no limit.
func mergeSpan(s *catalog.Settings) time.Duration {
	if s.Cleanup&protocol.CleanupDelete == 0 {
		return 0
	}
	return s.Retention / spansPerRetention
}

// mergeAttempt is the last compaction by key that was allowed to merge. It is immutable.
type mergeAttempt struct {
	cleanBytes int64 // the size of the compacted segments before its pin, when it ended
	ended      int64 // ns since 1970

	// inGrace means that it may have left segments apart because their tombstones expire at different times.
	inGrace bool
}

// noteMergeAttempt records a successful compaction that was allowed to merge the segments before the index pin. Some
// small segments cannot be merged, and mergeDue uses this record to avoid trying them again and again.
func (c *Service) noteMergeAttempt(pin uint64, r storage.CompactReport) {
	isFirst := c.lastMerge.Load() == nil // an earlier leader or process may have begun a grace period
	c.lastMerge.Store(&mergeAttempt{cleanBytes: cleanBytes(c.partLog.Storage, pin), ended: c.partLog.Node.Now(), inGrace: isFirst || r.Rounds > 0})
}

// mergeDue reports whether a compaction is needed only to merge segments, because the log has many small ones, as an
// earlier release leaves them. Some cannot be merged, so it does not ask again for the same segments. It asks only when
// more compacted segments lie before pin, and once more when the tombstones that kept segments apart have expired.
func (c *Service) mergeDue(s *catalog.Settings, pin uint64) bool {
	log := c.partLog.Storage
	size, segments := log.Size()
	needed := 2 * size / min(clusterapi.RollBytes(s), largestMerged) // two neighbors that are too large to merge fill more than one segment
	if int64(segments) <= needed+spareSegments {
		return false
	}
	last := cmp.Or(c.lastMerge.Load(), &mergeAttempt{})
	graceOver := last.inGrace && time.Duration(c.partLog.Node.Now()-last.ended) > s.DeleteRetention
	return graceOver || cleanBytes(log, pin) > last.cleanBytes
}

// cleanBytes returns the size of the sealed segments before pin that need no compaction.
func cleanBytes(log *storage.Log, pin uint64) int64 {
	dirty, sealed := log.Dirty(pin)
	return sealed - dirty
}
