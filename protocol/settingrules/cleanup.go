package settingrules

import (
	"cmp"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// This file defines the requests that tell an operator what an action removes, how jobs have ended, and why a
// compaction fails or skips messages. None changes anything.

// RemovalQuery asks what the limits of retention and of the archive remove from a partition once some settings have changed.
//
//wire:message name=RemovalPreview,label=REMOVAL_PREVIEW
type RemovalQuery struct {
	Partition uint32
	Settings  protocol.TopicSettings // as in TOPIC_ALTER
}

// Removal is what a change of settings removes from a partition. It does not count what compaction removes.
//
//wire:message name=RemovalPreviewReply,label=REMOVAL_PREVIEW reply
type Removal struct {
	Messages        uint64 // that leave the log
	Bytes           uint64
	ArchiveMessages uint64 // that leave the archive, including those that would only just have entered it
	ArchiveBytes    uint64
	Archives        bool `wire:"flag"` // what leaves the log enters the archive
	Held            bool `wire:"flag"` // a queue, a transaction or delayed messages may keep some of the messages
	Gaps            bool `wire:"flag"` // the numbers of messages include offsets that compaction may have removed
}

// LossQuery asks what queues and groups lose in a partition by a trim, or by a change of the topic's settings.
//
//wire:message label=LOSS_PREVIEW
type LossQuery struct {
	Partition uint32
	Before    uint64                 // the first offset that a trim keeps; ignored if there are settings
	Settings  protocol.TopicSettings // as in TOPIC_ALTER; none = a trim
}

// Losses lists the queues and groups that lose something, the largest loss first.
//
//wire:message label=LOSS_PREVIEW reply
type Losses struct {
	Queues []Loss `wire:"max=MaxLosses"` // their unfinished jobs
	Groups []Loss `wire:"max=MaxLosses"` // the messages after their committed offsets
}

// MaxLosses is the most entries in each list of Losses.
const MaxLosses = 64

// Loss is what a queue or a group loses.
//
//wire:message label=loss
type Loss struct {
	Name   string // empty = the sum of those that do not fit, or that the user may not describe
	Count  uint64
	AtMost bool // the count is an upper bound
}

// FoldLosses adds up the losses by name, and returns at most limit entries, the largest first. Those without a name,
// and those that do not fit, are summed in a last entry without a name.
func FoldLosses(losses []Loss, limit int) []Loss {
	sums := map[string]Loss{}
	for _, l := range losses {
		sums[l.Name] = l.plus(sums[l.Name])
	}
	others := sums[""]
	delete(sums, "")
	list := slices.SortedFunc(maps.Values(sums), func(a, b Loss) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.Name, b.Name))
	})
	named := min(len(list), limit-1)
	for _, l := range list[named:] {
		others = others.plus(l)
	}
	if others.Count == 0 {
		return list[:named]
	}
	return append(list[:named], others)
}

func (m Loss) plus(o Loss) Loss {
	return Loss{Name: m.Name, Count: m.Count + o.Count, AtMost: m.AtMost || o.AtMost}
}

// QueueContentQuery asks what a purge or the deletion of a queue removes from a partition.
//
//wire:message label=QUEUE_CONTENT
type QueueContentQuery struct {
	Partition uint32
	Name      string
	Batches   bool // also count the batches, which examines all open ones
}

// QueueContent is the unfinished work of a queue in a partition.
//
//wire:message label=QUEUE_CONTENT reply
type QueueContent struct {
	Ready    uint64
	Leased   uint64
	Retrying uint64

	Unexamined uint64 // messages that it has not taken yet; the jobs among them are removed too
	Unreached  uint64 // of those, at most this many were unfinished jobs before a rewind

	Held       uint64 // jobs in and behind open transactions, which a purge keeps
	HeldMillis uint64 // the age of the oldest of those transactions

	Batches       uint64 // that wait for parts; 0 unless requested
	PurgedBatches uint64 // of those, the ones that a purge cancels
}

// OutcomesQuery asks for the outcomes that the counts of some queues do not tell apart. Unavailable partitions, and
// queues that are gone or that the user may not describe, are left out.
//
//wire:message label=QUEUE_OUTCOMES
type OutcomesQuery struct {
	Generations []uint32 `wire:"max=protocol.MaxListSubscriptions,item=generation"` // of the queues
	ByPartition bool     // an item for each partition instead of one for each queue; for a single queue
}

// OutcomesReply is the outcomes of queues, in any order.
//
//wire:message label=QUEUE_OUTCOMES reply
type OutcomesReply struct {
	Items []Outcomes `wire:"max=protocol.MaxPartitions"`
}

// Add adds o to the item of its queue and partition.
func (m *OutcomesReply) Add(o Outcomes) {
	i := slices.IndexFunc(m.Items, func(it Outcomes) bool {
		return it.Generation == o.Generation && it.Partition == o.Partition
	})
	if i < 0 {
		m.Items = append(m.Items, o)
		return
	}
	m.Items[i].Add(o)
}

// Outcomes is the outcomes of a queue that its counts do not tell apart.
//
//wire:message label=outcomes
type Outcomes struct {
	Generation uint32
	Partition  uint32 // 2^32 − 1 (AllPartitions) = all
	Cancelled  uint64 // of the count expired
	Purged     uint64 // of the count expired
	Replaced   uint64 // of the count expired
	Skipped    uint64 // of the messages that are only in the count accepted
}

// Add adds the counts of o.
func (m *Outcomes) Add(o Outcomes) {
	m.Cancelled += o.Cancelled
	m.Purged += o.Purged
	m.Replaced += o.Replaced
	m.Skipped += o.Skipped
}

// CompactionInquiry asks about the key compaction of a partition.
//
//wire:message name=CompactionInquiry,label=COMPACTION_EXPLAIN
type CompactionInquiry struct {
	Partition uint32
	Sealed    bool // examine only the sealed segments, which are those that an ended compaction has covered
}

// CompactionExplanation says why the last compaction of a partition has failed, and what compaction has to skip.
//
//wire:message name=CompactionExplanation,label=COMPACTION_EXPLAIN reply
type CompactionExplanation struct {
	Refusal string           // why no compaction can start now; empty = one can
	Failure string           // why the last compaction has failed; empty = it has not
	Holder  CompactionHolder // 0 = nothing, 1 = a queue, 2 = an open transaction, 3 = min_compaction_lag, 4 = a replica that lags
	Name    string           // of the queue, or the transactional ID; empty if the user may not describe it
	Offset  uint64           // the first one that is skipped; 0 for a replica
	HasWork bool             `wire:"flag"` // before that offset, there are new messages or expired tombstones
	Damaged bool             `wire:"flag"` // the last compaction has skipped damaged segments
}

// CompactionHolder is what keeps compaction from the newer part of a log.
type CompactionHolder uint8

// The holders.
const (
	HeldByNothing CompactionHolder = iota
	HeldByQueue
	HeldByTransaction
	HeldByMinLag
	HeldByReplica
)
