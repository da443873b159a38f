package protocol

import (
	"encoding/binary"
	"fmt"
)

// SettingID names a topic setting on the wire.
type SettingID uint16

// The topic settings.
const (
	SettingPartitions      SettingID = 1
	SettingRetention       SettingID = 2
	SettingRetentionBytes  SettingID = 3
	SettingSegmentBytes    SettingID = 4
	SettingSegmentAge      SettingID = 5
	SettingDurability      SettingID = 6
	SettingMaxMessageBytes SettingID = 7
	SettingTTL             SettingID = 8
	SettingDestination     SettingID = 9
	SettingCleanup         SettingID = 10
	SettingDeleteRetention SettingID = 11
	SettingMinDirty        SettingID = 12
	SettingRetentionPolicy SettingID = 13
	SettingArchive         SettingID = 14

	SettingArchiveRetention SettingID = 15
	SettingArchiveBytes     SettingID = 16

	SettingReplicas SettingID = 17

	SettingIDWindow SettingID = 18
	SettingMaxIDs   SettingID = 19

	SettingMaxBacklog SettingID = 20

	SettingMinCompactionLag SettingID = 25
	SettingMaxCompactionLag SettingID = 26
)

// SettingSpec is one row of the topic setting table. All values are u64.
type SettingSpec struct {
	ID       SettingID
	Name     string
	Unit     string // count, ms, bytes, percent, level, cleanup, policy, replicas, hash, codec or per day
	Default  uint64
	Min, Max uint64
	Zero     string // what 0 means where Min is 0
	Text     string
}

// Settings defines the topic settings. A broker's configuration may override the defaults.
var Settings = []SettingSpec{
	{SettingPartitions, "partitions", "count", 1, 1, MaxPartitions, "", "partitions; can be raised later, never lowered"},
	{SettingRetention, "retention", "ms", 7 * 24 * 3600 * 1000, 0, 1 << 53, "keep forever", "sealed segments are removed when their newest record is this old"},
	{SettingRetentionBytes, "retention_bytes", "bytes", 0, 0, 1 << 60, "no limit", "the oldest sealed segments are removed while a partition is larger than this"},
	{SettingSegmentBytes, "segment_bytes", "bytes", 1 << 30, 64 << 10, MaxSegmentBytes, "", "a segment is sealed at this size, or at a quarter of retention_bytes if that is less"},
	{SettingSegmentAge, "segment_age", "ms", 7 * 24 * 3600 * 1000, 0, 1 << 53, "never", "a segment is sealed when its first record is this old"},
	{SettingDurability, "durability", "level", uint64(LevelDurable), uint64(LevelNone), uint64(LevelQuorum), "none", "minimum durability of an acknowledgement; durable and quorum also hide records until they are durable"},
	{SettingMaxMessageBytes, "max_message_bytes", "bytes", DefaultMessageBytes, 1 << 10, MaxMessageBytes, "", "maximum size of a message's key, headers and value together"},
	{SettingTTL, "ttl", "ms", 0, 0, 1 << 53, "forever", "time to live: how long queues deliver a message after it becomes visible"},
	{SettingDestination, "destination", "count", 0, 0, 1, "not required", "a message is refused while the topic has no queue"},
	{SettingCleanup, "cleanup", "cleanup", uint64(CleanupDelete), uint64(CleanupDelete), uint64(CleanupDelete | CleanupCompact), "", "delete: remove old segments by retention and retention_bytes; compact: keep the latest message of each key, and messages without a key; or both"},
	{SettingDeleteRetention, "delete_retention", "ms", 24 * 3600 * 1000, 0, 1 << 53, "removed by the next compaction", "how long a tombstone is kept after it is first compacted"},
	{SettingMinDirty, "min_dirty", "percent", 50, 0, 100, "any", "a partition is compacted when this share of its sealed bytes is new since the last compaction"},
	{SettingRetentionPolicy, "retention_policy", "policy", uint64(RetainLimits), uint64(RetainLimits), uint64(RetainInterest), "limits", "limits: retention also removes unsettled messages, which count as expired; interest: it keeps everything from the oldest unsettled message on"},
	{SettingArchive, "archive", "count", 0, 0, 1, "off", "archive the segments that retention and compaction remove, for consume --include-deleted"},
	{SettingArchiveRetention, "archive_retention", "ms", 0, 0, 1 << 53, "keep forever", "archived segments are removed when their newest record is this old"},
	{SettingArchiveBytes, "archive_bytes", "bytes", 0, 0, 1 << 60, "no limit", "the oldest archived segments are removed while a partition's archive is larger than this"},
	{SettingReplicas, "replicas", "count", 3, 1, 7, "", "copies of each partition in a cluster, at most one per node; a standalone broker keeps one"},
	{SettingIDWindow, "id_window", "ms", 10 * 60 * 1000, 0, 30 * 24 * 3600 * 1000, "IDs are not checked", "how long a message ID is remembered, so that a repeat is not stored again"},
	{SettingMaxIDs, "max_ids", "count", 1_000_000, 1, 10_000_000, "", "message IDs that a partition remembers, at most 64 bytes each; further new IDs are refused until old ones expire"},
	{SettingMaxBacklog, "max_backlog", "count", 0, 0, 1 << 53, "no limit", "messages that may wait for the slowest queue or group, divided equally among the partitions; a full partition refuses publishes with THROTTLED"},
	{SettingCompress, "compress", "count", 0, 0, 1, "off", "producers compress batches with DEFLATE; clients that cannot decompress are refused as consumers"},
	{SettingReplicaAck, "replica_ack", "replicas", uint64(ReplicaAckQuorum), uint64(ReplicaAckQuorum), uint64(ReplicaAckLeader), "quorum", "in a cluster, quorum: acknowledge when a majority has synced a message; leader: when it has reached the requested level on the leader, so that a failover can lose it"},
	{SettingLogAppendTime, "log_append_time", "count", 0, 0, 1, "off", "the timestamps of Kafka producers are not stored, so Kafka consumers see the time of the append"},
	{SettingMinCompactionLag, "min_compaction_lag", "ms", 0, 0, 1 << 53, "none", "compaction keeps every message for at least this long after its append"},
	{SettingMaxCompactionLag, "max_compaction_lag", "ms", 0, 0, 1 << 53, "no limit", "a partition is compacted, regardless of min_dirty and segment_age, once a message has waited this long for it"},
	{SettingKeyHash, "key_hash", "hash", uint64(KeyHashXXH64), uint64(KeyHashXXH64), uint64(KeyHashCRC32), "xxh64", "the hash that chooses the partition of a key: xxh64, murmur2 as in Kafka's Java client, or crc32 as in librdkafka; a change moves keys to other partitions"},
	{SettingCompression, "compression", "codec", uint64(CompressionProducer), uint64(CompressionProducer), uint64(CompressionLZ4), "producer", "lz4: producers compress batches with LZ4; producer: only batches that a Kafka producer compressed are stored as LZ4; none: no batch is"},
	{SettingConvertKafka, "convert_kafka", "count", 0, 0, 1, "off", "the batches of Kafka producers are stored as native frames instead of unchanged, which is faster for queues and slower for Kafka clients"},
}

// Spec returns the setting's row, nil for an unknown id.
func (id SettingID) Spec() *SettingSpec {
	table := Settings
	if id >= SettingVisibility {
		table = QueueSettings
	}
	for i := range table {
		if table[i].ID == id {
			return &table[i]
		}
	}
	return nil
}

// SettingByName returns the row with that name, nil if there is none.
func SettingByName(name string) *SettingSpec {
	for i := range Settings {
		if Settings[i].Name == name {
			return &Settings[i]
		}
	}
	return nil
}

// Check refuses a value outside the setting's range.
func (s *SettingSpec) Check(v uint64) error {
	if v >= s.Min && v <= s.Max {
		return nil
	}
	unit := ""
	if s.Unit == "ms" || s.Unit == "bytes" {
		unit = " (in " + s.Unit + ")"
	} else if s.ID == SettingRate {
		unit = " (per day)"
	}
	if v < s.Min {
		return &Error{Code: BadRequest, Detail: fmt.Sprintf("%s is too low%s: %d is less than the minimum of %d", s.Name, unit, v, s.Min), Setting: s.Name}
	}
	return &Error{Code: BadRequest, Detail: s.Name + " is too high" + unit, Actual: v, Limit: s.Max, Setting: s.Name}
}

// Setting is one value of a topic.
type Setting struct {
	ID    SettingID
	Value uint64
}

// TopicSettings is a list of settings. An omitted setting keeps its value or default.
//
//	count u32 | count × ( id u16 | value u64 )
type TopicSettings []Setting

// Get returns the value of id, and whether it is set.
func (m TopicSettings) Get(id SettingID) (uint64, bool) {
	for _, s := range m {
		if s.ID == id {
			return s.Value, true
		}
	}
	return 0, false
}

// Check refuses unknown ids, values out of range and duplicate settings.
func (m TopicSettings) Check() error {
	for i, s := range m {
		spec := s.ID.Spec()
		if spec == nil || s.ID >= SettingVisibility {
			return &Error{Code: BadRequest, Detail: fmt.Sprintf("unknown topic setting %d", s.ID)}
		}
		if err := spec.Check(s.Value); err != nil {
			return err
		}
		if _, twice := m[:i].Get(s.ID); twice {
			return &Error{Code: BadRequest, Detail: "topic setting " + spec.Name + " is given twice"}
		}
	}
	return nil
}

// AppendTo appends the message to dst.
func (m TopicSettings) AppendTo(dst []byte) []byte {
	dst = appendU32(dst, uint32(len(m)))
	for _, s := range m {
		dst = appendU64(appendU16(dst, uint16(s.ID)), s.Value)
	}
	return dst
}

// Decode reads the message from src.
func (m *TopicSettings) Decode(src []byte) error {
	c := cursor{b: src}
	*m = c.settings()
	return c.done("topic settings")
}

func (c *cursor) settings() (m TopicSettings) {
	for range c.count(256, 10) {
		m = append(m, Setting{SettingID(c.u16()), c.u64()})
	}
	return m
}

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
