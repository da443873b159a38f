package protocol

// SubscriptionKind is the intended use of a subscription. Both kinds have one backlog that their connections share.
type SubscriptionKind uint8

// The kinds of subscriptions.
const (
	KindGroup      SubscriptionKind = 0 // competing workers
	KindSubscriber SubscriptionKind = 1 // one receiver with its own copy
)

// String names the kind.
func (k SubscriptionKind) String() string {
	return enumName(k, "kind", []string{KindGroup: "group", KindSubscriber: "subscriber"})
}

// NoDeadLetter as a subscription's dead-letter topic means that dead messages are counted but not copied.
const NoDeadLetter = "-"

// DeadLetterSuffix is appended to a topic's name to form that of its default dead-letter topic. Such a topic has no
// dead-letter topic of its own.
const DeadLetterSuffix = ".dlq"

// Flags of the SUBSCRIPTION_CREATE request header.
const (
	SubscriptionIfMissing uint16 = 1 << iota // an existing subscription with the same settings is not an error
	SubscriptionAlter                        // an existing subscription gets the given settings
	SubscriptionComplete                     // with SubscriptionAlter: its other settings, filter and dead-letter topic return to their defaults
	SubscriptionDiscard                      // with SubscriptionAlter: the waiting jobs that a narrower filter excludes get no dead letters
)

// SubscriptionName names a queue of the topic in the key, and the first partition to list.
//
//wire:message label=queue name
type SubscriptionName struct {
	Name      string
	Partition uint32 // SUBSCRIPTION_SHOW: the first partition to list
}

// PurgeDelayed in the flags of SUBSCRIPTION_PURGE first cancels the topic's delayed messages, which no other reader then
// gets either. It needs the right write on the topic.
const PurgeDelayed uint16 = 1

// SubscriptionPurge names the queue of the topic in the key whose unsettled messages are settled: all of them by
// SUBSCRIPTION_PURGE, and the waiting ones that its filter does not take by BACKLOG_FILTER.
//
//wire:message label=SUBSCRIPTION_PURGE
type SubscriptionPurge struct {
	Partition uint32 // 2^32 − 1 (AllPartitions) = all
	Name      string
}

// QueueCounts holds a queue's message counts. At all times, accepted = ready + leased + retrying + acked + dead +
// expired + filtered, so Filtered follows from the others.
//
//wire:part
type QueueCounts struct {
	Accepted uint64 // messages since its start
	Ready    uint64 // deliverable now
	Leased   uint64 // held by a consumer
	Retrying uint64 // waiting for the next attempt, or to be dead-lettered
	Acked    uint64
	Dead     uint64
	Expired  uint64 // ended by their time to live or by retention; also cancelled, purged and replaced jobs
}

// Add adds o to the counts.
func (m *QueueCounts) Add(o QueueCounts) {
	m.Accepted += o.Accepted
	m.Ready += o.Ready
	m.Leased += o.Leased
	m.Retrying += o.Retrying
	m.Acked += o.Acked
	m.Dead += o.Dead
	m.Expired += o.Expired
}

// Filtered returns the number of accepted messages that did not become jobs: those that the queue's filter kept out,
// and skipped ones, such as aborted messages and copies for another queue.
func (m QueueCounts) Filtered() uint64 { return m.Accepted - min(m.Accepted, m.entered()) }

// Balanced reports whether Accepted equals the sum of the other counts and Filtered.
func (m *QueueCounts) Balanced() bool { return m.Accepted >= m.entered() }

func (m QueueCounts) entered() uint64 {
	return m.Ready + m.Leased + m.Retrying + m.Acked + m.Dead + m.Expired
}

// SubscriptionInfo describes a queue, with all of its settings.
//
//wire:message label=queue info
type SubscriptionInfo struct {
	Generation uint32                  // never reused in its topic: a recreated queue has a new one
	Created    uint64                  `wire:"means=time"` // ns since 1970
	Consumers  uint32                  // connected or holding a lease; a consumer of several partitions counts once
	Counts     QueueCounts             `wire:"name=queuecounts"` // over all partitions
	Spec       SubscriptionSpec        `wire:"name=subscriptionspec"`
	More       bool                    // more partitions follow
	Partitions []SubscriptionPartition `wire:"max=MaxSubscriptionPartitions"` // from the requested one, at most 256; none in lists
}

// SubscriptionPartition is a subscription in one partition.
type SubscriptionPartition struct {
	Partition uint32
	Consumers uint32
	Start     uint64      // its first offset
	Floor     uint64      // everything below is settled
	End       uint64      // visible end
	Counts    QueueCounts `wire:"name=queuecounts"`
}

// MaxSubscriptionPartitions is the maximum number of partitions in a SubscriptionInfo. That many fit in a frame for
// any subscription that passes SubscriptionSpec.Check.
const MaxSubscriptionPartitions = 256

// Size is the length of the message in bytes.
func (m *SubscriptionInfo) Size() int {
	return minSizeSubscriptionInfo + len(m.Spec.Name) + len(m.Spec.lastString()) + minSizeSetting*len(m.Spec.Settings) + minSizeSubscriptionPartition*len(m.Partitions)
}

// SubscriptionList requests a page of the queues of the topic in the key, sorted by name.
//
//wire:message label=SUBSCRIPTION_LIST
type SubscriptionList struct {
	After string // names after this one; empty = from the first
	Limit uint32 // maximum items; 0 = a full page
}

// SubscriptionListReply is one page of queues; it can be short even if more follow.
//
//wire:message label=SUBSCRIPTION_LIST reply
type SubscriptionListReply struct {
	More  bool               // another page follows
	Items []SubscriptionInfo `wire:"max=MaxListSubscriptions"`
}

// MaxListSubscriptions is the maximum number of subscriptions in a page. At least 64 fit, even with the longest
// names and all settings, unless they have long filters.
const MaxListSubscriptions = 64

// AddIfFits adds an item and reports whether it fit. An item that does not fit starts the next page. Any
// subscription that passes SubscriptionSpec.Check fits in an empty page.
func (m *SubscriptionListReply) AddIfFits(item SubscriptionInfo) bool {
	n := minSizeSubscriptionListReply + item.Size()
	for i := range m.Items {
		n += m.Items[i].Size()
	}
	if len(m.Items) == MaxListSubscriptions || n > maxPayload {
		return false
	}
	m.Items = append(m.Items, item)
	return true
}
