package compaction

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// Retention removes only the oldest segments, so one job that waits for months in a queue with retain would
// keep all later ones. Thinning rewrites the segments that are past the topic's retention with only their unsettled
// and recently ended messages. Those keep their offsets, and with them their leases, attempts and addresses. It runs as a
// compaction, and leaves the same kind of gaps.

// thinningsPerRetention is how often a partition is thinned at most within the topic's retention.
const thinningsPerRetention = 8

// thins reports whether the topic's settings allow thinning. An archive must get every message, and in a compacted topic
// an unsettled message would outlast its tombstone. The interest policy keeps everything after an unsettled message.
func (c *Service) thins(s *catalog.Settings) bool {
	onlyExpires := s.Cleanup == protocol.CleanupDelete && s.Retention > 0 && !s.Archive
	return onlyExpires && s.Policy != protocol.RetainInterest
}

// thinningDue reports whether unsettled messages or flows hold back retention, and the last thinning was long enough ago.
func (c *Service) thinningDue(s *catalog.Settings) bool {
	held := c.retention.Held()
	byQueue := held != nil && (held.By == protocol.HeldByInterest || held.By == protocol.HeldByFlow || held.By == protocol.HeldByBatch)
	if !byQueue || !c.thins(s) {
		return false
	}
	return time.Duration(c.partLog.Node.Now()-c.thinnedAt.Load()).Abs() >= s.Retention/thinningsPerRetention
}

// thinLog rewrites the segments that are past the topic's retention with only the messages that queues still need, so
// that a few old jobs do not keep whole segments. After a success it notes the time, which postpones the next thinning.
func (c *Service) thinLog(ctx context.Context) (r storage.CompactReport, err error) {
	log, err := c.partLog.Ready()
	if err != nil {
		return r, err
	}
	began := c.partLog.Node.Now()
	defer func() {
		if err == nil {
			c.thinnedAt.Store(began)
		}
	}()
	needs, err := c.retention.Needs(ctx, retention.Thinning)
	if needs == nil {
		return r, err
	}
	options := c.options(needs)
	options.Needed = needs.Message
	options.MergeSpan = 0 // all of these segments are past the retention
	return log.Compact(ctx, options)
}
