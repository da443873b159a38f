package protocol

import "fmt"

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

// The subscription settings. Their ids follow those of topics.
const (
	SettingVisibility        SettingID = 256
	SettingMaxAttempts       SettingID = 257
	SettingBackoffMin        SettingID = 258
	SettingBackoffMax        SettingID = 259
	SettingBackoffJitter     SettingID = 260
	SettingMaxInFlight       SettingID = 261
	SettingConsumerInFlight  SettingID = 262
	SettingDisconnectTimeout SettingID = 263
	SettingOrdered           SettingID = 264
	SettingStrictLanes       SettingID = 265
	SettingLeaseCommitted    SettingID = 266
	SettingDeadExpired       SettingID = 267

	// SettingRate counts deliveries for each day, so 5/s is 432,000. Brokers list it only while it is not 0.
	SettingRate SettingID = 268

	// Brokers also list these only while they are not 0, and only to clients with FeatureJobControl.
	SettingFair        SettingID = 269
	SettingKeyInFlight SettingID = 270
	SettingLatest      SettingID = 271
	SettingQuiet       SettingID = 272
	SettingRetain      SettingID = 273

	// Brokers list this only while it is not 0, and only to clients with FeatureBackoffFreesKey.
	SettingBackoffFreesKey SettingID = 274

	// Brokers list these only while they are not 0, and only to clients with FeatureInheritance.
	SettingInheritKey      SettingID = 275
	SettingInheritPriority SettingID = 276
)

// QueueSettings defines the subscription settings.
var QueueSettings = []SettingSpec{
	{SettingVisibility, "visibility", "ms", 30_000, 100, 12 * 3600 * 1000, "", "how long a message is leased before it is redelivered"},
	{SettingMaxAttempts, "max_attempts", "count", 5, 0, 255, "no limit", "deliveries of a message before it is dead-lettered"},
	{SettingBackoffMin, "backoff_min", "ms", 1000, 0, 24 * 3600 * 1000, "at once", "backoff before the second delivery, which doubles with each attempt"},
	{SettingBackoffMax, "backoff_max", "ms", 60_000, 0, 24 * 3600 * 1000, "at once", "maximum backoff"},
	{SettingBackoffJitter, "backoff_jitter", "count", 0, 0, 100, "none", "maximum percentage by which a backoff is randomly shortened"},
	{SettingMaxInFlight, "max_in_flight", "count", 10_000, 1, 1_000_000, "", "messages leased at a time, per partition"},
	{SettingConsumerInFlight, "consumer_in_flight", "count", 1000, 1, 100_000, "", "messages leased to one consumer at a time, per partition"},
	{SettingDisconnectTimeout, "disconnect_timeout", "ms", 0, 0, 1 << 53, "never", "the queue is removed after this long without a consumer, checked every 10 s"},
	{SettingOrdered, "ordered", "count", 0, 0, 1, "no", "at most one message of a key is leased at a time, in order"},
	{SettingStrictLanes, "strict_lanes", "count", 0, 0, 1, "weighted", "a lower priority waits while a higher one has messages"},
	{SettingLeaseCommitted, "lease_committed", "count", 0, 0, 1, "no", "a message is delivered only after its lease is as durable as the topic"},
	{SettingDeadExpired, "dead_expired", "count", 0, 0, 1, "no", "dead-letter messages that expire or that retention removes; retention waits for their letters"},
	{SettingRate, "rate", "per day", 0, 0, 1_000_000 * 24 * 3600, "no limit", "deliveries to all workers together, such as 5/s or 100/m"},
	{SettingFair, "fair", "count", 0, 0, 1, "no", "the keys of a partition take turns, so that one key's backlog does not delay the others"},
	{SettingKeyInFlight, "key_in_flight", "count", 0, 0, 1_000_000, "no limit", "messages of one key that are leased or retrying at a time"},
	{SettingLatest, "latest", "count", 0, 0, 1, "no", "a message replaces the older ready messages of its key"},
	{SettingQuiet, "quiet", "ms", 0, 0, 24 * 3600 * 1000, "at once", "with latest, a message waits until its key has had no new one for this long; if new ones never stop, the newest is delivered after ten such periods"},
	{SettingRetain, "retain", "count", 0, 0, 1, "no", "retention by age counts from the end of a job, so it spares unsettled messages and recent results; retention_bytes and ttl still apply"},
	{SettingBackoffFreesKey, "backoff_frees_key", "count", 0, 0, 1, "no", "a message that waits for a retry, or is snoozed, does not count toward key_in_flight"},
	{SettingInheritKey, "inherit_key", "count", 0, 0, 1, "no", "a step of a flow that has no key and stays in the topic gets the key of the job that returned it"},
	{SettingInheritPriority, "inherit_priority", "count", 0, 0, 1, "no", "a step of a flow that has no priority and stays in the topic gets the priority of the job that returned it"},
}

// QueueSettingByName returns the row of QueueSettings with that name, nil if there is none.
func QueueSettingByName(name string) *SettingSpec {
	for i := range QueueSettings {
		if QueueSettings[i].Name == name {
			return &QueueSettings[i]
		}
	}
	return nil
}

// SubscriptionSettings is a list of subscription settings. An omitted setting has its default.
type SubscriptionSettings TopicSettings

// Get returns the value of id in the list, or its default.
func (m SubscriptionSettings) Get(id SettingID) uint64 {
	if v, ok := TopicSettings(m).Get(id); ok {
		return v
	}
	return id.Spec().Default
}

// Check refuses ids that are not in QueueSettings, values out of range, duplicate settings, and a minimum backoff
// above the maximum if both are given. The list may be a change, so the broker compares a single one with the queue's other.
func (m SubscriptionSettings) Check() error {
	for i, s := range m {
		if s.ID == pausedID {
			continue
		}
		spec := s.ID.Spec()
		if spec == nil || s.ID < SettingVisibility {
			return &Error{Code: BadRequest, Detail: fmt.Sprintf("unknown queue setting %d", s.ID)}
		}
		if err := spec.Check(s.Value); err != nil {
			return err
		}
		if _, twice := TopicSettings(m[:i]).Get(s.ID); twice {
			return &Error{Code: BadRequest, Detail: "queue setting " + spec.Name + " is given twice"}
		}
	}
	low, _ := TopicSettings(m).Get(SettingBackoffMin)
	if high, given := TopicSettings(m).Get(SettingBackoffMax); given && low > high {
		return &Error{Code: BadRequest, Detail: "backoff_min must not be longer than backoff_max (in ms)", Actual: low, Limit: high, Setting: "backoff_max"}
	}
	return nil
}
