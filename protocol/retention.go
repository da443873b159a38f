package protocol

// RetentionPolicy determines how retention treats messages that a subscription has not settled.
type RetentionPolicy uint8

// The policies.
const (
	RetainLimits   RetentionPolicy = iota // they are removed by age and size like others, and count as expired
	RetainInterest                        // they are kept, with all later segments
)

// PolicyNames are the policies by number.
var PolicyNames = []string{"limits", "interest"}

// String names the policy.
func (p RetentionPolicy) String() string {
	return enumName(p, "policy", PolicyNames)
}

// HeldBy is what keeps retention from removing segments, or compaction from rewriting them.
type HeldBy uint8

// The reasons for which segments are kept.
const (
	HeldByDelayed    HeldBy = 1 + iota // pending delayed messages make up more than half of the bytes
	HeldByInterest                     // messages that a subscription has not settled, under the policy interest or with SettingRetain
	HeldByLetters                      // messages must be dead-lettered first, but they are leased or the letters cannot be written
	HeldByCompaction                   // compaction, not retention, waits for messages that a subscription has not settled

	HeldByTransaction           HeldBy = 5 // retention waits for an open transaction; PartitionHold.Subscription is its transactional ID
	HeldByCompactionTransaction HeldBy = 6 // the same for compaction

	// HeldByFlow means that a queue with SettingRetain keeps a job whose flow has not ended, or has ended within the
	// retention. PartitionHold.Offset is that job, or its ticket if Delayed is 1.
	HeldByFlow HeldBy = 7

	HeldByBatch HeldBy = 8 // as HeldByInterest, but the job at PartitionHold.Offset is settled, and its batch is open
	HeldBySpace HeldBy = 9 // retention waits for jobs of a subscription that have no disk space to end
)

// String names the reason.
func (h HeldBy) String() string {
	if h >= HeldByDelayed && h <= HeldBySpace {
		return [...]string{HeldByDelayed: "delayed messages", HeldByInterest: "interest", HeldByLetters: "dead letters", HeldByCompaction: "compaction",
			HeldByTransaction: "transaction", HeldByCompactionTransaction: "compaction by transaction", HeldByFlow: "flow",
			HeldByBatch: "batch", HeldBySpace: "disk space"}[h]
	}
	return "held by " + itoa(uint64(h))
}

// IsCompaction reports whether compaction is held back. Otherwise it is retention.
func (h HeldBy) IsCompaction() bool { return h == HeldByCompaction || h == HeldByCompactionTransaction }

// IsTransaction reports whether the cause is an open transaction.
func (h HeldBy) IsTransaction() bool {
	return h == HeldByTransaction || h == HeldByCompactionTransaction
}

// MaxHolds is the maximum number of holds in a TopicInfo.
const MaxHolds = 50

// PartitionHold describes what held back the retention or the compaction of a partition in its last round.
type PartitionHold struct {
	Partition    uint32
	By           HeldBy `wire:"means=held by"`
	Subscription string // the slowest one; empty = delayed messages
	Offset       uint64 // its oldest unsettled message; for delayed messages, a ticket
	Since        uint64 `wire:"means=time"` // when that was appended, ns since 1970; 0 = unknown
	Bytes        uint64 // that retention would otherwise remove, or that compaction skips
	Delayed      uint64 // delayed batches among them
	Consumers    uint32 // of the queue in that partition
}
