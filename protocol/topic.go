package protocol

import "encoding/binary"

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
//	name str | id u64 | settings | count u32 | count × ( state u8 | epoch u32 | start u64 | end u64 |
//	durable u64 | bytes u64 | segments u32 | newest u64 ) | count u32 | count × ( partition u32 |
//	by u8 | subscription str | offset u64 | since u64 | bytes u64 | delayed u64 | consumers u32 ) | archived u32 | archivedBytes u64
type TopicInfo struct {
	Name       string
	ID         uint64 // never reused: a recreated topic has a new one
	Settings   TopicSettings
	Partitions []PartitionInfo // in partition order
	Holds      []PartitionHold // at most MaxHolds, by partition

	Archived      uint32 // archived segments of all partitions
	ArchivedBytes uint64 // of those segments
}

// PartitionInfo describes one partition.
type PartitionInfo struct {
	State    PartitionState
	Epoch    uint32
	Start    uint64
	End      uint64 // visible end
	Durable  uint64 // durable end
	Bytes    uint64 // of retained log
	Segments uint32
	Newest   uint64 // append time of the newest frame, ns since 1970; 0 = empty
}

// AppendTo appends the message to dst. It leaves out the last holds if they do not fit a control frame.
func (m *TopicInfo) AppendTo(dst []byte) []byte {
	holdsEnd := len(dst) + MaxControlFrame - HeaderSize - 12 // the two numbers of the archive follow
	dst = appendU64(appendString(dst, m.Name), m.ID)
	dst = m.Settings.AppendTo(dst)
	dst = appendU32(dst, uint32(len(m.Partitions)))
	for i := range m.Partitions {
		p := &m.Partitions[i]
		dst = appendU32(append(dst, uint8(p.State)), p.Epoch)
		dst = appendU64(appendU64(dst, p.Start), p.End)
		dst = appendU64(appendU64(dst, p.Durable), p.Bytes)
		dst = appendU64(appendU32(dst, p.Segments), p.Newest)
	}
	count := len(dst)
	dst = appendU32(dst, 0)
	for i := range m.Holds {
		more := m.Holds[i].appendTo(dst)
		if len(more) > holdsEnd {
			break
		}
		dst = more
		binary.BigEndian.PutUint32(dst[count:], uint32(i+1))
	}
	return appendU64(appendU32(dst, m.Archived), m.ArchivedBytes)
}

// Decode reads the message from src.
func (m *TopicInfo) Decode(src []byte) error {
	c := cursor{b: src}
	*m = TopicInfo{Name: c.str(), ID: c.u64(), Settings: c.settings()}
	for range Room(&m.Partitions, c.count(MaxPartitions, 49)) {
		m.Partitions = append(m.Partitions, PartitionInfo{State: PartitionState(c.u8()), Epoch: c.u32(), Start: c.u64(),
			End: c.u64(), Durable: c.u64(), Bytes: c.u64(), Segments: c.u32(), Newest: c.u64()})
	}
	for range Room(&m.Holds, c.count(MaxHolds, 43)) {
		m.Holds = append(m.Holds, c.hold())
	}
	m.Archived, m.ArchivedBytes = c.u32(), c.u64()
	return c.done("topic info")
}

// TopicList requests a page of topics, sorted by name.
//
//	after str | limit u32
type TopicList struct {
	After string // names after this one; empty = from the first
	Limit uint32 // 0 = MaxListItems
}

// AppendTo appends the message to dst.
func (m *TopicList) AppendTo(dst []byte) []byte {
	return appendU32(appendString(dst, m.After), m.Limit)
}

// Decode reads the message from src.
func (m *TopicList) Decode(src []byte) error {
	c := cursor{b: src}
	*m = TopicList{After: c.str(), Limit: c.u32()}
	return c.done("TOPIC_LIST")
}

// TopicListReply is one page of topics. More is set if another follows.
//
//	more u8 | count u32 | count × ( name str | id u64 | partitions u32 | bytes u64 | records u64 )
type TopicListReply struct {
	More  bool
	Items []TopicSummary
}

// TopicSummary is one topic of a list.
type TopicSummary struct {
	Name       string
	ID         uint64
	Partitions uint32
	Bytes      uint64 // of retained log
	Records    uint64 // retained offsets
}

// AppendTo appends the message to dst.
func (m *TopicListReply) AppendTo(dst []byte) []byte {
	dst = appendU32(append(dst, b2u(m.More)), uint32(len(m.Items)))
	for i := range m.Items {
		it := &m.Items[i]
		dst = appendU64(appendString(dst, it.Name), it.ID)
		dst = appendU64(appendU32(dst, it.Partitions), it.Bytes)
		dst = appendU64(dst, it.Records)
	}
	return dst
}

// Decode reads the message from src.
func (m *TopicListReply) Decode(src []byte) error {
	c := cursor{b: src}
	*m = TopicListReply{More: c.u8() != 0}
	for range Room(&m.Items, c.count(MaxListItems, 30)) {
		m.Items = append(m.Items, TopicSummary{c.str(), c.u64(), c.u32(), c.u64(), c.u64()})
	}
	return c.done("TOPIC_LIST reply")
}
