package protocol

// Flags of the TOPIC_CREATE request header.
const (
	CreateIfMissing uint16 = 1 << iota // an existing topic is not an error and is left unchanged
)

// Flags of the TOPIC_DELETE request header.
const (
	DeleteForce uint16 = 1 << iota // discard messages of transactions that have not reached other topics
)

// Flags of the TOPIC_DESCRIBE request header.
const (
	// DescribeIdentity requests only the name and the id. Any user who may open the topic may request them.
	DescribeIdentity uint16 = 1 << iota
	// DescribeCleanup, with DescribeIdentity, adds the settings that remove messages, if the user may read the topic.
	DescribeCleanup
)

// PartitionState says what a partition serves.
type PartitionState uint8

// The states of a partition.
const (
	PartitionOK       PartitionState = 0 // reads and writes
	PartitionReadOnly PartitionState = 1 // reads only; data is missing or damaged
	PartitionFailed   PartitionState = 2 // the disk failed: reads up to the durable end
)

// String names the state.
func (s PartitionState) String() string {
	return enumName(s, "state", []string{PartitionOK: "ok", PartitionReadOnly: "read-only", PartitionFailed: "failed"})
}

// TopicInfo describes a topic and its partitions.
//
//wire:message label=topic info
type TopicInfo struct {
	Name       string
	ID         uint64 // never reused: a recreated topic has a new one
	Settings   TopicSettings
	Partitions []PartitionInfo `wire:"max=MaxPartitions"` // in partition order
	Holds      []PartitionHold `wire:"max=MaxHolds"`      // what held back retention or compaction in its last round, by partition; at most 50

	Archived      uint32 // archived segments of all partitions
	ArchivedBytes uint64 // of those segments
}

// PartitionInfo describes one partition.
type PartitionInfo struct {
	State    PartitionState `wire:"means=partition state"`
	Epoch    uint32
	Start    uint64 // first retained offset
	End      uint64 // visible end
	Durable  uint64 // durable end
	Bytes    uint64 // of retained log
	Segments uint32
	Newest   uint64 `wire:"means=time"` // append time of the last message, ns since 1970; 0 = empty
}

// AppendTo appends the message to dst. It leaves out the last holds if they do not fit a control frame.
func (m *TopicInfo) AppendTo(dst []byte) []byte {
	for fit := *m; ; fit.Holds = fit.Holds[:len(fit.Holds)-1] {
		if out := fit.appendTo(dst); len(out)-len(dst) <= maxPayload || len(fit.Holds) == 0 {
			return out
		}
	}
}

// TopicList requests a page of topics, sorted by name.
//
//wire:message label=TOPIC_LIST
type TopicList struct {
	After string // names after this one; empty = from the first
	Limit uint32 // maximum items; 0 = a full page of 1,000
}

// TopicListReply is one page of topics; it can be short even if more follow.
//
//wire:message label=TOPIC_LIST reply
type TopicListReply struct {
	More  bool           // another page follows
	Items []TopicSummary `wire:"max=MaxListItems"`
}

// TopicSummary is one topic of a list.
type TopicSummary struct {
	Name       string
	ID         uint64
	Partitions uint32
	Bytes      uint64 // of retained log
	Records    uint64 // retained offsets
}
