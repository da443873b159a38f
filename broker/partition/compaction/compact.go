package compaction

import (
	"context"

	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/storage"
)

// rewrite is one kind of compaction.
type rewrite func(context.Context) (storage.CompactReport, error)

// sequence returns a rewrite that runs first and then second, and adds up their reports.
func sequence(first, second rewrite) rewrite {
	return func(ctx context.Context) (storage.CompactReport, error) {
		earlier, err := first(ctx)
		if err != nil {
			return earlier, err
		}
		r, err := second(ctx)
		addReport(&r, earlier)
		return r, err
	}
}

// addReport adds the report of a rewrite that has removed no message to r.
func addReport(r *storage.CompactReport, earlier storage.CompactReport) {
	r.Read += earlier.Read
	r.Before += earlier.Before
	r.After += earlier.After
	r.Rewritten += earlier.Rewritten
	r.Merged += earlier.Merged
	r.Divided += earlier.Divided
}

// nextRewrite chooses the kind of rewrite that the partition's turn at the compactor is used for. In order, those are:
// dividing a segment for retention, compaction by key, removing aborted transactions, pruning the old records of
// readers, and thinning out settled jobs. A thinning that is due takes the turn of a compaction by key that nobody waits
// for. A pruning that is due also runs ahead of the other kinds, except a division.
//
// wanted reports whether the rewrite is still needed when it begins. thins means that it removes messages
// regardless of their keys.
func (c *Service) nextRewrite() (run rewrite, wanted func() bool, thins bool) {
	settings := c.partLog.Topic.Settings()
	always := func() bool { return true }
	// Someone waits for a compaction, as after millrace topics compact. That goes before a division.
	isAwaited := c.sealWanted.Load() && c.partLog.Compacts()
	thinningDue := c.thinningDue(settings)
	switch {
	case c.retention.DivisionWanted() && !isAwaited: // the next round of maintenance requests what else is due
		return c.retention.RunDivision, always, false
	case c.partLog.Compacts() && (isAwaited || !thinningDue):
		run, wanted = c.compactLog, c.partLog.Compacts
		c.pruneBeforeArchiving(settings)
	case !c.partLog.Compacts() && c.partLog.Storage != nil && c.tracker.PurgeDue(settings):
		run, wanted, thins = c.purgeAborted, c.tracker.TooManyAborted, true
	case c.pruningDue(settings) && !thinningDue:
		return c.prune, always, false
	default:
		run, thins = c.thinLog, true
		wanted = func() bool { return c.wantsThinning(c.partLog.Topic.Settings()) }
		c.pruneBeforeArchiving(settings)
	}
	if c.pruningDue(settings) {
		run = sequence(c.prune, run)
	}
	return run, wanted, thins
}

// compact runs the rewrite that the partition needs most, and records the result in metrics, the health report and the
// log. A run that was cancelled is not counted as a failure. If segment files have changed, it tells replication, so
// that followers get them, and the queues, which must look for new gaps.
func (c *Service) compact(ctx context.Context) {
	node := c.partLog.Node
	run, wanted, thins := c.nextRewrite()
	c.thinning.Store(thins) // before Begin, so that either it or SettingsChanged notices a change
	defer c.thinning.Store(false)
	ctx, ok := c.runs.Begin(ctx, wanted)
	if !ok {
		return
	}
	began := node.Now()
	r, err := run(ctx)
	c.host.ForgetRemoved()
	cancelled := ctx.Err() != nil // cancelled by End, Hold or Drop
	node.Meters.Compacted(r.Read, r.After, node.Now()-began)
	node.Counts.CompactedRecords.Add(uint64(r.Records))
	node.Counts.MergedSegments.Add(uint64(r.Merged))
	if c.runs.Ended(r, err) {
		c.Request(false) // queues a compaction, unless one is queued or running
	}
	if !cancelled {
		err = c.partLog.Attempted(health.Compaction, err)
	}
	switch {
	case err == nil:
		node.Counts.Compactions.Add(1)
	case !cancelled && c.partLog.Failed(err):
		node.Counts.CompactionErrors.Add(1)
		node.Log.Warn("cannot compact a partition now", "error", c.partLog.At(err))
	}
	if r.Damaged > 0 {
		node.Log.Error("damaged segments are not compacted", "topic", c.partLog.Topic.Name(), "partition", c.partLog.Number)
	}
	if r.Rewritten > 0 || r.Merged > 0 || r.Divided > 0 {
		c.partLog.Replication().FilesChanged()
		c.host.ForgetSweeps()
		node.Log.Info("compacted", "topic", c.partLog.Topic.Name(), "partition", c.partLog.Number, "segments", r.Rewritten, "records", r.Records,
			"bytes_before", r.Before, "bytes_after", r.After, "merged", r.Merged, "divided", r.Divided)
	}
}

// compactLog compacts by key: it rewrites the sealed segments without the messages that a later one of the same key has
// replaced. It stops before the messages that the partition still needs, and before those younger than
// min_compaction_lag. If it was asked to, it first seals the active segment, so that the newest messages are included.
func (c *Service) compactLog(ctx context.Context) (r storage.CompactReport, err error) {
	log, err := c.partLog.Ready()
	if err != nil {
		return r, err
	}
	if _, err := log.State(); err != nil {
		return r, err
	}
	if c.sealWanted.Swap(false) {
		if err := c.partLog.Seal(); err != nil {
			return r, err
		}
	}
	needs, err := c.retention.Needs(ctx, retention.ByKey)
	if err != nil {
		return r, err
	}
	young, err := c.minLagPin()
	if err != nil {
		return r, err
	}
	options := c.options(needs)
	options.Pin = min(options.Pin, young)
	options.Aborted = c.tracker.Aborted
	options.MapBytes = mapBytes(c.partLog.Node.Memory.Limit())
	r, err = log.Compact(ctx, options)
	if err == nil && options.Merge { // so that mergeDue does not ask again for the same segments
		c.noteMergeAttempt(options.Pin, r)
	}
	return r, err
}

// options returns what all kinds of rewrite have in common.
func (c *Service) options(needs *retention.Needs) storage.CompactOptions {
	settings := c.partLog.Topic.Settings()
	return storage.CompactOptions{
		Pin:             needs.Pin,
		Spent:           needs.Obsolete,
		IsLink:          retention.IsLink,
		DeleteRetention: max(settings.DeleteRetention, 1),
		Merge:           !c.host.DiskFull(), // a full follower would have to copy the result for nothing
		MergeSpan:       mergeSpan(settings),
		Rate:            c.retention.CompactRate(),
		Wait:            concurrent.Sleep,
	}
}

// mapBytes is the memory for the keys of a compaction. Only one runs at a time and it needs the memory only
// while it runs, so that comes from outside the budget, in proportion to it.
func mapBytes(budget int64) int64 {
	const least, most = 1 << 20, 64 << 20
	return min(max(budget/4, least), most)
}
