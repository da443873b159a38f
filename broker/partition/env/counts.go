package env

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// Counts are the counters of all partitions since the broker was opened.
type Counts struct {
	Appends, AppendErrors  atomic.Uint64
	Bytes, Frames, Records atomic.Uint64 // appended
	SentRecords, SentBytes atomic.Uint64 // handed to sockets

	Commits       atomic.Uint64
	CommitRecords atomic.Uint64 // OFFSET records that hold the commits

	Leases            atomic.Uint64 // grants
	Settles           atomic.Uint64 // items
	SettleRefusals    atomic.Uint64
	Outcomes          Outcomes
	Purged            atomic.Uint64 // messages; Outcomes does not count them as expired
	Cancelled         atomic.Uint64 // the same
	Superseded        atomic.Uint64 // the same
	Unlaned           atomic.Uint64 // messages whose priority a queue had no room to track
	BackfillSteps     atomic.Uint64
	Dead, DeadLetters atomic.Uint64
	DeadLetterErrors  atomic.Uint64
	Discarded         atomic.Uint64 // messages that died in a queue without dead letters

	Filtered                            atomic.Uint64 // messages, once for each queue that has kept them out
	FilterReadMessages, FilterReadBytes atomic.Uint64 // once for all queues that share a step

	// Times that a consumer got no message because of a limit.
	HoldLimit, KeyWaitLimit, MaxInFlight, ConsumerInFlight atomic.Uint64

	Scheduled, Fired      atomic.Uint64
	ScheduleLost          atomic.Uint64 // delayed batches whose record is damaged
	ClockErrors           atomic.Uint64 // scheduler steps whose append failed
	Carried, CarriedBytes atomic.Uint64 // delayed batches that retention relocated
	CarryErrors           atomic.Uint64

	CronPublished, CronSkipped atomic.Uint64 // occurrences of recurring schedules

	ExpiredRetention atomic.Uint64 // unsettled messages that retention removed
	ExpiredTrim      atomic.Uint64 // unsettled messages that a trim removed
	Compactions      atomic.Uint64 // that succeeded
	CompactionErrors atomic.Uint64
	CompactedRecords atomic.Uint64
	MergedSegments   atomic.Uint64

	Transactions, TransactionRepeats atomic.Uint64
	RelayErrors                      atomic.Uint64 // failed attempts to deliver outputs
	OutputsDropped                   atomic.Uint64 // because their topic was deleted

	Coordinators CoordinatorCounts

	LossyFailovers atomic.Uint64 // takeovers from a leader that acknowledged before the commit and did not hand over

	ProducersClosed    atomic.Uint64 // forgotten because they have closed
	ProducersForgotten atomic.Uint64 // evicted from a full table, or idle for too long
	Duplicates         atomic.Uint64 // ranges of batches that were already stored
	SequenceRefusals   atomic.Uint64 // runs refused as out of sequence or fenced

	IDRepeats, IDConflicts atomic.Uint64 // messages
	IDRefusals             atomic.Uint64 // runs refused because of max_ids
}

// NoteLimits counts the limits that kept a consumer from leasing.
func (c *Counts) NoteLimits(met queue.Outcome) {
	count := func(limit queue.Outcome, n *atomic.Uint64) {
		if met&limit != 0 {
			n.Add(1)
		}
	}
	count(queue.MetRangeLimit, &c.HoldLimit)
	count(queue.MetWaitingLimit, &c.KeyWaitLimit)
	count(queue.MetMaxInFlight, &c.MaxInFlight)
	count(queue.MetConsumerInFlight, &c.ConsumerInFlight)
}

// Outcomes counts settled messages by verb.
type Outcomes [protocol.SettledLost + 1]atomic.Uint64

// Add counts the items with one atomic addition per verb. Messages that were purged, cancelled or replaced are logged
// as expired, but have counters of their own.
func (o *Outcomes) Add(items []protocol.Settled) {
	var n [protocol.SettledLost + 1]uint64
	for i := range items {
		if v := items[i].Verb; v <= protocol.SettledLost && (v != protocol.SettledExpired || !queue.Withdrawn(items[i].Reason)) {
			n[v] += uint64(items[i].Records)
		}
	}
	for v, n := range n {
		if n > 0 {
			o[v].Add(n)
		}
	}
}

// CoordinatorCounts are the counters of a node's transaction coordinators.
type CoordinatorCounts struct {
	Commits, Aborts atomic.Uint64 // of open transactions, for any reason
	Timeouts        atomic.Uint64
	Fenced          atomic.Uint64 // requests
	Evictions       atomic.Uint64 // IDs that were forgotten before their retention had passed
}

// NoteSuperseded adds to the metric of jobs that a newer job has replaced under the setting latest. The log records
// such jobs as expired, so they are recognized among a queue's decisions by their reason.
func (c *Counts) NoteSuperseded(items []protocol.Settled) {
	for i := range items {
		if jobwire.SupersededBy(items[i].Reason) != 0 {
			c.Superseded.Add(uint64(items[i].Records))
		}
	}
}
