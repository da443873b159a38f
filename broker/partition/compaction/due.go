package compaction

import (
	"math"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// A pin is the first index of the log that a compaction must leave alone. Dirty bytes are those of sealed segments that
// were not compacted yet. A retention.Pin is a report to operators that a queue or a transaction keeps segments from
// being compacted.

// Review clears outdated reports when a topic is not, or no longer, compacted by key. Nothing can hold its compaction
// back then. Its earlier failures are forgotten too, unless another kind of rewrite is due and may still fail.
func (c *Service) Review(s *catalog.Settings) {
	if s.Cleanup&protocol.CleanupCompact == 0 {
		c.pin.Store(nil)
		if !c.thinningDue(s) && !c.tracker.PurgeDue(s) && !c.pruningDue(s) && !c.retention.DivisionWanted() {
			c.forgetFailures()
		}
	}
}

// Maintain is compaction's part of periodic maintenance, and queues a rewrite if any kind is due. For a topic that is
// compacted by key, it first makes segments eligible: it seals the active one if messages have waited too long or disk
// space is short, and moves the checkpoints past the sealed ones. It also records what holds compaction back, for LastPin.
func (c *Service) Maintain(s *catalog.Settings) error {
	if c.thinningDue(s) || c.pruningDue(s) {
		c.Request(false) // queues a compaction, unless one is queued or running
	}
	c.requestPurge(s)
	if s.Cleanup&protocol.CleanupCompact == 0 {
		c.stopCatchingUp()
		return nil
	}
	overdue, err := c.sealOverdue(s)
	if err == nil && c.spaceRunsLow(s) {
		overdue, err = true, c.sealDirty()
	}
	if err == nil {
		err = c.checkpoints.AdvanceBoth(true, 0) // past the sealed segments, for a compaction
	}
	// Only a failure is reported here. Reporting nil would claim a success, although the compaction may still fail.
	if err != nil {
		return c.partLog.Attempted(health.Compaction, err)
	}
	if c.dirtyEnough(s, overdue) {
		c.Request(false) // queues a compaction, unless one is queued or running
	} else {
		c.forgetFailures()
		c.stopCatchingUp()
	}
	c.pin.Store(c.findPin(s, overdue))
	return nil
}

// stopCatchingUp is called when no compaction by key is due. After a change of leader, a follower may have compacted
// further than this log, and then waits for the leader's next compaction. None is coming, so this ends that wait and
// tells replication.
func (c *Service) stopCatchingUp() {
	if c.partLog.Storage.StopCatchingUp() {
		c.partLog.Replication().FilesChanged()
	}
}

// forgetFailures clears a failed compaction from the health report when none is due any more, since no later success
// would. It does nothing if one is queued or running, because that reports its own result.
func (c *Service) forgetFailures() {
	if state, _, _, _ := c.runs.Last(); state == protocol.CleanupIdle {
		c.partLog.Node.Maintenance.Note(health.Compaction, c.partLog.Place(), nil)
	}
}

// dirtyEnough reports whether the segments that may be compacted now are worth a compaction, either for what it would
// remove or to merge many small segments. overdue says that any uncompacted message is reason enough.
func (c *Service) dirtyEnough(s *catalog.Settings, overdue bool) bool {
	pin, err := c.laggedPin()
	if err != nil {
		return false // the damage is reported when the message is delivered
	}
	return c.dueBefore(s, overdue, pin) || c.mergeDue(s, min(pin, c.retention.FollowersPin()))
}

// dueBefore reports whether the sealed segments before the index pin need a compaction. They do if their uncompacted
// part has reached the topic's minimum percentage, or if they have tombstones to remove. With overdue, any uncompacted
// part is enough.
func (c *Service) dueBefore(s *catalog.Settings, overdue bool, pin uint64) bool {
	dirty, sealed := c.partLog.Storage.Dirty(pin)
	return dirty > 0 && (overdue || dirty >= sealed/100*s.MinDirty) || c.tombstonesDue(s, pin)
}

// tombstonesDue reports whether a segment before pin has tombstones that have outlived delete_retention.
func (c *Service) tombstonesDue(s *catalog.Settings, pin uint64) bool {
	return c.partLog.Storage.Ripe(c.partLog.Node.Now(), max(s.DeleteRetention, 1), pin)
}

// sealOverdue reports whether a message has waited for its first compaction for longer than max_compaction_lag. If that
// message is in the active segment, it seals the segment. Control records never count, so an idle log gains no segments.
func (c *Service) sealOverdue(s *catalog.Settings) (overdue bool, err error) {
	log := c.partLog.Storage
	if s.MaxCompactionLag == 0 {
		return false, nil
	}
	young, err := log.SeekTime(c.partLog.Node.Now() - int64(s.MaxCompactionLag))
	if err != nil || young <= max(log.Compacted(), log.Start()) {
		return false, err
	}
	if dirty, _ := log.Dirty(math.MaxUint64); dirty == 0 {
		// All sealed segments are compacted, so the message is in the active one.
		err = c.partLog.Seal()
	}
	return true, err
}

// A topic is compacted early once its uncompacted messages take more than 1/lowSpaceShare of the disk's room. A
// partition with fewer than minEarlyBytes of such messages has too little to gain.
const (
	lowSpaceShare = 4
	minEarlyBytes = 256 << 10
)

// spaceRunsLow reports whether the disk would be full before the usual rules call for a compaction. With an archive,
// compaction frees nothing.
func (c *Service) spaceRunsLow(s *catalog.Settings) bool {
	room, known := c.partLog.Node.Store.Room()
	if c.host.DiskFull() {
		room, known = 0, true
	}
	dirty, _ := c.partLog.Storage.Dirty(math.MaxUint64)
	dirty += c.activeSegment().Published
	// The topic's other partitions are assumed to grow like this one. A few bytes are not worth a compaction.
	return known && !s.Archive && dirty >= minEarlyBytes && dirty*int64(s.Partitions) > room/lowSpaceShare
}

// sealDirty seals the active segment when disk space is short, because compaction works only on sealed segments. It
// does not if the segment is too small to matter, or if a queue, a transaction or min_compaction_lag would keep the
// compaction from reaching it anyway.
func (c *Service) sealDirty() error {
	active := c.activeSegment()
	if active.Published < minEarlyBytes {
		return nil
	}
	pin, _, err := c.retention.CompactionPin()
	if err != nil {
		return nil // the damage is reported when the message is delivered
	}
	young, err := c.minLagPin()
	if err != nil || min(pin, young) <= c.partLog.Storage.Sealed() {
		return err
	}
	return c.partLog.Seal()
}

// activeSegment returns the usage of the log's last segment, the one that is being appended to. The empty loop runs the
// iterator to its end.
func (c *Service) activeSegment() (last storage.SegmentUsage) {
	for last = range c.partLog.Storage.UsageBySegment() {
	}
	return last
}

// findPin returns the slowest queue or the oldest transaction if it keeps segments from being compacted, so that
// operators can be told, and otherwise nil. It compares what could be compacted with and without that pin. The pin
// counts as lasting only if a compaction would be due without it.
func (c *Service) findPin(s *catalog.Settings, overdue bool) *retention.Pin {
	log := c.partLog.Storage
	pin, slowest, err := c.retention.CompactionPin()
	if err != nil || slowest == nil { // a compaction or a delivery reports the error
		return nil
	}
	// Compaction stops at the index pin. Without the holder it would stop at unheld, because of min_compaction_lag.
	unheld, err := c.minLagPin()
	if err != nil || unheld <= pin { // the holder makes no difference
		return nil
	}
	// Dirty returns the bytes before an index that are not compacted yet, and the bytes of all sealed segments there.
	allDirty, allSealed := log.Dirty(unheld)
	dirty, sealed := log.Dirty(pin)
	// Even without new bytes to compact, the holder may keep expired tombstones from being removed.
	holdsTombstones := c.tombstonesDue(s, unheld) && !c.tombstonesDue(s, pin)
	if allDirty <= dirty && !holdsTombstones {
		return nil
	}
	h := c.retention.NewPin(slowest, allSealed-sealed)       // the bytes that only the holder keeps back
	h.Lasting = h.Lasting && c.dueBefore(s, overdue, unheld) // only a lasting pin becomes a health notice
	return h
}
