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
)

// SubscriptionName names a subscription of the topic in the key, and the first partition to list.
//
//	name str | partition u32
type SubscriptionName struct {
	Name      string
	Partition uint32
}

// AppendTo appends the message to dst.
func (m *SubscriptionName) AppendTo(dst []byte) []byte {
	return appendU32(appendString(dst, m.Name), m.Partition)
}

// Decode reads the message from src.
func (m *SubscriptionName) Decode(src []byte) error {
	c := cursor{b: src}
	*m = SubscriptionName{Name: c.str(), Partition: c.u32()}
	return c.done("queue name")
}

// PurgeDelayed in the flags of SUBSCRIPTION_PURGE first cancels the topic's delayed messages, which no other reader then
// gets either. It needs the right write on the topic.
const PurgeDelayed uint16 = 1

// SubscriptionPurge settles all unsettled messages of a subscription of the topic in the key.
//
//	partition u32 | name str
type SubscriptionPurge struct {
	Partition uint32 // or AllPartitions
	Name      string
}

// AppendTo appends the message to dst.
func (m *SubscriptionPurge) AppendTo(dst []byte) []byte {
	return appendString(appendU32(dst, m.Partition), m.Name)
}

// Decode reads the message from src.
func (m *SubscriptionPurge) Decode(src []byte) error {
	c := cursor{b: src}
	*m = SubscriptionPurge{Partition: c.u32(), Name: c.str()}
	return c.done("SUBSCRIPTION_PURGE")
}

// QueueCounts holds a subscription's message counts. At all times
//
//	accepted = ready + leased + retrying + acked + dead + expired
//
//	accepted u64 | ready u64 | leased u64 | retrying u64 | acked u64 | dead u64 | expired u64
type QueueCounts struct {
	Accepted uint64 // messages since its start
	Ready    uint64 // deliverable now
	Leased   uint64 // held by a consumer
	Retrying uint64 // waiting for the next attempt, or to be dead-lettered
	Acked    uint64 // including those that its filter kept out
	Dead     uint64
	Expired  uint64 // removed by their time to live, by retention or by a purge before they were acked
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

// Balanced reports whether Accepted equals the sum of the other counts.
func (m *QueueCounts) Balanced() bool {
	return m.Accepted == m.Ready+m.Leased+m.Retrying+m.Acked+m.Dead+m.Expired
}

func (m *QueueCounts) appendTo(dst []byte) []byte {
	for _, v := range [...]uint64{m.Accepted, m.Ready, m.Leased, m.Retrying, m.Acked, m.Dead, m.Expired} {
		dst = appendU64(dst, v)
	}
	return dst
}

func (m *QueueCounts) decode(c *cursor) {
	*m = QueueCounts{Accepted: c.u64(), Ready: c.u64(), Leased: c.u64(), Retrying: c.u64(), Acked: c.u64(), Dead: c.u64(), Expired: c.u64()}
}

// SubscriptionInfo describes a subscription, with all of its settings.
//
//	generation u32 | created u64 | consumers u32 | queuecounts | subscriptionspec | more u8 |
//	count u32 | count × ( partition u32 | consumers u32 | start u64 | floor u64 | end u64 | queuecounts )
type SubscriptionInfo struct {
	Generation uint32 // never reused in its topic: a recreated subscription has a new one
	Created    uint64 // ns since 1970
	Consumers  uint32 // connected or holding a lease; a consumer of several partitions counts once
	Counts     QueueCounts
	Spec       SubscriptionSpec
	More       bool                    // more partitions follow
	Partitions []SubscriptionPartition // from the requested one; empty in lists
}

// SubscriptionPartition is a subscription in one partition.
type SubscriptionPartition struct {
	Partition uint32
	Consumers uint32
	Start     uint64 // its first offset
	Floor     uint64 // everything below is settled
	End       uint64 // visible end
	Counts    QueueCounts
}

// MaxSubscriptionPartitions is the maximum number of partitions in a SubscriptionInfo. That many fit in a frame for
// any subscription that passes SubscriptionSpec.Check.
const MaxSubscriptionPartitions = 256

const (
	subscriptionMin           = 95 // bytes of a SubscriptionInfo without texts, settings and partitions
	subscriptionPartitionSize = 88 // bytes of a SubscriptionPartition
)

// Size is the length of the message in bytes.
func (m *SubscriptionInfo) Size() int {
	return subscriptionMin + len(m.Spec.Name) + len(m.Spec.lastString()) + 10*len(m.Spec.Settings) + subscriptionPartitionSize*len(m.Partitions)
}

// AppendTo appends the message to dst.
func (m *SubscriptionInfo) AppendTo(dst []byte) []byte {
	dst = appendU32(appendU64(appendU32(dst, m.Generation), m.Created), m.Consumers)
	dst = m.Spec.appendTo(m.Counts.appendTo(dst))
	dst = appendU32(append(dst, b2u(m.More)), uint32(len(m.Partitions)))
	for i := range m.Partitions {
		p := &m.Partitions[i]
		dst = appendU32(appendU32(dst, p.Partition), p.Consumers)
		dst = appendU64(appendU64(appendU64(dst, p.Start), p.Floor), p.End)
		dst = p.Counts.appendTo(dst)
	}
	return dst
}

func (m *SubscriptionInfo) decode(c *cursor) {
	*m = SubscriptionInfo{Generation: c.u32(), Created: c.u64(), Consumers: c.u32()}
	m.Counts.decode(c)
	m.Spec.decode(c)
	m.More = c.u8() != 0
	for range c.count(MaxSubscriptionPartitions, subscriptionPartitionSize) {
		p := SubscriptionPartition{Partition: c.u32(), Consumers: c.u32(), Start: c.u64(), Floor: c.u64(), End: c.u64()}
		p.Counts.decode(c)
		m.Partitions = append(m.Partitions, p)
	}
}

// Decode reads the message from src.
func (m *SubscriptionInfo) Decode(src []byte) error {
	c := cursor{b: src}
	m.decode(&c)
	return c.done("queue info")
}

// SubscriptionList requests a page of the subscriptions of the topic in the key, sorted by name.
//
//	after str | limit u32
type SubscriptionList struct {
	After string // names after this one; empty = from the first
	Limit uint32 // 0 = as many as fit
}

// AppendTo appends the message to dst.
func (m *SubscriptionList) AppendTo(dst []byte) []byte {
	return appendU32(appendString(dst, m.After), m.Limit)
}

// Decode reads the message from src.
func (m *SubscriptionList) Decode(src []byte) error {
	c := cursor{b: src}
	*m = SubscriptionList{After: c.str(), Limit: c.u32()}
	return c.done("SUBSCRIPTION_LIST")
}

// SubscriptionListReply is one page of subscriptions. More is set if another follows.
//
//	more u8 | count u32 | count × ( subscriptioninfo )
type SubscriptionListReply struct {
	More  bool
	Items []SubscriptionInfo
}

// MaxListSubscriptions is the maximum number of subscriptions in a page. At least 64 fit, even with the longest
// names and all settings, unless they have long filters.
const MaxListSubscriptions = 64

// AddIfFits adds an item and reports whether it fit. An item that does not fit starts the next page. Any
// subscription that passes SubscriptionSpec.Check fits in an empty page.
func (m *SubscriptionListReply) AddIfFits(item SubscriptionInfo) bool {
	n := 5 + item.Size()
	for i := range m.Items {
		n += m.Items[i].Size()
	}
	if len(m.Items) == MaxListSubscriptions || n > maxPayload {
		return false
	}
	m.Items = append(m.Items, item)
	return true
}

// AppendTo appends the message to dst.
func (m *SubscriptionListReply) AppendTo(dst []byte) []byte {
	dst = appendU32(append(dst, b2u(m.More)), uint32(len(m.Items)))
	for i := range m.Items {
		dst = m.Items[i].AppendTo(dst)
	}
	return dst
}

// Decode reads the message from src.
func (m *SubscriptionListReply) Decode(src []byte) error {
	c := cursor{b: src}
	*m = SubscriptionListReply{More: c.u8() != 0}
	for range c.count(MaxListSubscriptions, subscriptionMin) {
		var s SubscriptionInfo
		s.decode(&c)
		m.Items = append(m.Items, s)
	}
	return c.done("SUBSCRIPTION_LIST reply")
}
