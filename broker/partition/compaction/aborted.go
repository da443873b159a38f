package compaction

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// This file removes the messages of aborted transactions from the log.

// purgePause separates two such rewrites. Each seals a segment and reads the log, even if it can remove nothing.
const purgePause = 10 * time.Minute

// requestPurge queues a rewrite that removes the messages of aborted transactions, if the tracker has too many of those
// to remember. Each rewrite reads the log, so they are at least purgePause apart. In a compacted topic an ordinary
// compaction does the job, and is told to seal the active segment so that it reaches the newest ones.
func (c *Service) requestPurge(s *catalog.Settings) {
	lastPurge, now := &c.lastPurge, c.partLog.Node.Clock.Steady()
	last := lastPurge.Load()
	if !c.tracker.PurgeDue(s) || last != 0 && time.Duration(now-last) < purgePause {
		return
	}
	lastPurge.Store(max(now, 1))
	c.sealWanted.Store(c.partLog.Compacts())
	c.Request(false) // queues a compaction, unless one is queued or running
}

// purgeAborted rewrites segments to remove the frames of aborted transactions. It is for a topic that is not compacted
// by key.
func (c *Service) purgeAborted(ctx context.Context) (r storage.CompactReport, err error) {
	log, err := c.partLog.Ready()
	if err != nil {
		return r, err
	}
	if err := c.partLog.Seal(); err != nil {
		return r, err
	}
	needs, err := c.retention.Needs(ctx, retention.Purging)
	if err != nil {
		return r, err
	}
	options := c.options(needs)
	options.Needed = func(base, _ uint64) bool { return !c.tracker.Aborted(base) }
	options.Spent = func(protocol.Frame) bool { return false }
	options.Merge = false
	return log.Compact(ctx, options)
}
