// Package compaction rewrites the sealed segments of a partition without what is no longer needed: superseded keys in a
// compacted topic, settled jobs around those that retention must keep (thinning), aborted transactions, and the
// old records of readers (pruning).
package compaction

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnindex"
	"github.com/millrace-mq/millrace/protocol"
)

// Host gives a Service the partition's state, and tells its queues of new gaps.
type Host interface {
	Lock() retention.Locked
	// DiskFull reports whether the disk of any replica is full.
	DiskFull() bool
	// ForgetRemoved drops the oldest aborted ranges, as far as the log no longer has their messages.
	ForgetRemoved()
	// ForgetSweeps makes the queues look for gaps again.
	ForgetSweeps()
}

// Service compacts one partition. It is safe for concurrent use.
type Service struct {
	partLog     *partlog.Log
	checkpoints *checkpoint.Saver
	retention   *retention.Service
	tracker     *txnindex.Tracker
	compactor   *Compactor
	host        Host

	runs       CompactionRuns
	pin        atomic.Pointer[retention.Pin]
	sealWanted atomic.Bool  // the next compaction seals the active segment first
	lastPurge  atomic.Int64 // steady time at which requestPurge last acted; 0 = never
	thinnedAt  atomic.Int64 // when the last thinning began, ns since 1970
	thinning   atomic.Bool  // the compaction that runs, or is about to, is a thinning

	lastMerge atomic.Pointer[mergeAttempt] // nil = there was none
	shortfall atomic.Pointer[shortfall]    // nil = the last pruning freed enough
}

// NewService returns the Service of a partition.
func (c *Compactor) NewService(log *partlog.Log, s *checkpoint.Saver, r *retention.Service, t *txnindex.Tracker, host Host) *Service {
	return &Service{partLog: log, checkpoints: s, retention: r, tracker: t, compactor: c, host: host}
}

// Request queues a compaction, whatever the settings. With again, one that is running is followed by another.
func (c *Service) Request(again bool) { c.compactor.want(c, again) }

// LastPin returns what held back compaction in the last round of maintenance, or nil. It takes no lock.
func (c *Service) LastPin() *retention.Pin { return c.pin.Load() }

// SettingsChanged cancels a running rewrite that the topic's new settings may have made wrong, so that it removes no
// message which they would keep. A compaction by key goes on if the topic is still compacted. A standalone broker waits
// for the run to end, while a cluster node only interrupts it.
func (c *Service) SettingsChanged() {
	outdated := !c.partLog.Compacts() || c.thinning.Load() // a thinning has chosen its messages by the earlier settings
	switch {
	case outdated && c.partLog.Replicated():
		c.runs.interrupt()
	case outdated:
		c.compactor.drop(c)
	}
}

// QueueCreated is called when a queue is created or rewound. It cancels a running thinning, which removes the messages
// that all queues had settled when it began, and so would remove messages that this queue needs.
func (c *Service) QueueCreated() {
	if c.thinning.Load() {
		c.runs.interrupt()
	}
}

// End cancels the current compaction, waits for it, and prevents others.
func (c *Service) End() { c.runs.End() }

// Cleanup describes the partition for a report on retention and compaction: its size, how much is not compacted yet,
// and the result of the last compaction. An error is returned in the item's Status, so that the other partitions can
// still be listed.
func (c *Service) Cleanup() protocol.CleanupItem {
	it := protocol.CleanupItem{Partition: c.partLog.Number}
	log, err := c.partLog.Ready()
	if err != nil {
		it.Status = code.Of(err).Code
		return it
	}
	size, _ := log.Size()
	dirty, sealed := log.Dirty(^uint64(0))
	it.Start, it.Bytes, it.Dirty, it.Sealed = c.partLog.Start(), uint64(size), uint64(dirty), uint64(sealed)
	state, runs, report, err := c.runs.Last()
	it.State, it.Runs = state, runs
	it.Records, it.Freed = uint64(report.Records), uint64(max(0, report.Before-report.After))
	if err != nil {
		it.Status = code.Of(err).Code
	}
	return it
}

// Soon queues the compaction that an operator has requested. That compaction first seals the active segment, so that it
// includes the newest messages. It refuses if the topic is not compacted by key, or if the compaction is certain to
// fail.
func (c *Service) Soon() error {
	if _, err := c.partLog.Ready(); err != nil {
		return err
	}
	if !c.partLog.Compacts() {
		return &protocol.Error{Code: protocol.BadRequest, Detail: "topic " + c.partLog.Topic.Name() + " has cleanup = " + c.partLog.Topic.Settings().Cleanup.String(),
			Setting: "cleanup", Hint: "set cleanup to compact, or to compact,delete"}
	}
	if err := c.refusal(); err != nil {
		return err
	}
	c.sealWanted.Store(true)
	c.Request(true)
	return nil
}

// Hold cancels a running compaction and keeps others from starting until release is called.
func (c *Service) Hold() (release func()) {
	c.runs.Hold()
	return func() {
		if c.runs.Release() {
			c.Request(false) // queues a compaction, unless one is queued or running
		}
	}
}
