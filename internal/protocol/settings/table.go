package settings

// Durations are in milliseconds.
const (
	second = 1000
	minute = 60 * second
	hour   = 60 * minute
	day    = 24 * hour
)

// Topic declares the settings of topics, by ascending id. A broker's configuration may override the defaults.
var Topic = [...]Row{
	{ID: 1, Name: "partitions", Type: count, Default: 1, Min: 1, Max: 1024, Always: true,
		Text:    "partitions; can be raised later, never lowered",
		Warning: "Adding partitions moves keys to other partitions, and cannot be undone."},
	{ID: 2, Name: "retention", Type: duration, Default: 7 * day, Max: 1 << 53, Zero: "keep forever", Always: true,
		Text:    "sealed segments are removed when their newest record is this old",
		Warning: "A shorter retention removes older messages within seconds, also unsettled ones."},
	{ID: 3, Name: "retention_bytes", Type: size, Max: 1 << 60, Zero: "no limit", Always: true,
		Text:    "the oldest sealed segments are removed while a partition is larger than this",
		Warning: "A lower limit removes the oldest messages within seconds, also unsettled ones."},
	{ID: 4, Name: "segment_bytes", Type: size, Default: 1 << 30, Min: 64 << 10, Max: 4<<30 - 64<<20, Always: true,
		Text: "a segment is sealed at this size, or at a quarter of retention_bytes if that is less"},
	{ID: 5, Name: "segment_age", Type: duration, Default: 7 * day, Max: 1 << 53, Zero: "never", Always: true,
		Text: "a segment is sealed when its first record is this old"},
	{ID: 6, Name: "durability", Type: words(Durability, "level", "LEVEL", "none", "written", "durable", "quorum"), Default: 2, Max: 3, Zero: "none", Always: true,
		Text: "minimum durability of an acknowledgement; durable and quorum also hide records until they are durable"},
	{ID: 7, Name: "max_message_bytes", Type: size, Default: 1 << 20, Min: 1 << 10, Max: 50 << 20, Always: true,
		Text: "maximum size of a message's key, headers and value together"},
	{ID: 8, Name: "ttl", Type: duration, Max: 1 << 53, Zero: "forever", Always: true,
		Text:    "time to live: how long queues deliver a message after it becomes visible",
		Warning: "Queues stop delivering messages that are older than this."},
	{ID: 9, Name: "destination", Type: onOff, Max: 1, Zero: "not required", Always: true,
		Text: "a message is refused while the topic has no queue"},
	{ID: 10, Name: "cleanup", Type: words(Cleanup, "cleanup", "HOW", "delete", "compact", "compact,delete"), Default: 1, Min: 1, Max: 3, Always: true,
		Text:    "delete: remove old segments by retention and retention_bytes; compact: keep the latest message of each key, and messages without a key; or both",
		Warning: "Compaction removes all but the latest message of each key."},
	{ID: 11, Name: "delete_retention", Type: duration, Default: day, Max: 1 << 53, Zero: "removed by the next compaction", Always: true,
		Text: "how long a tombstone is kept after it is first compacted"},
	{ID: 12, Name: "min_dirty", Type: percent, Default: 50, Max: 100, Zero: "any", Always: true,
		Text: "a partition is compacted when this share of its sealed bytes is new since the last compaction"},
	{ID: 13, Name: "retention_policy", Type: words(Choice, "policy", "POLICY", "limits", "interest"), Max: 1, Zero: "limits", Always: true,
		Text: "limits: retention also removes unsettled messages, which count as expired; interest: it keeps everything from the oldest unsettled message on"},
	{ID: 14, Name: "archive", Type: onOff, Max: 1, Zero: "off", Always: true,
		Text: "archive the segments that retention and compaction remove, for consume --include-deleted"},
	{ID: 15, Name: "archive_retention", Type: duration, Max: 1 << 53, Zero: "keep forever", Always: true,
		Text: "archived segments are removed when their newest record is this old"},
	{ID: 16, Name: "archive_bytes", Type: size, Max: 1 << 60, Zero: "no limit", Always: true,
		Text: "the oldest archived segments are removed while a partition's archive is larger than this"},
	{ID: 17, Name: "replicas", Type: count, Default: 3, Min: 1, Max: 7, Always: true, Feature: featureIDs,
		Text: "copies of each partition in a cluster, at most one per node; a standalone broker keeps one"},
	{ID: 18, Name: "id_window", Type: duration, Default: 10 * minute, Max: 30 * day, Zero: "IDs are not checked", Always: true, Feature: featureIDs,
		Text: "how long a message ID is remembered, so that a repeat is not stored again"},
	{ID: 19, Name: "max_ids", Type: count, Default: 1_000_000, Min: 1, Max: 10_000_000, Always: true, Feature: featureIDs,
		Text: "message IDs that a partition remembers, at most 64 bytes each; further new IDs are refused until old ones expire"},
	{ID: 20, Name: "max_backlog", Type: count, Max: 1 << 53, Zero: "no limit", Feature: featureIDs,
		Text: "messages that may wait for the slowest queue or group, divided equally among the partitions; a full partition refuses publishes with THROTTLED"},
	{ID: 22, Name: "compress", Type: onOff, Max: 1, Zero: "off", Feature: featureIDs,
		Text: "producers compress batches with DEFLATE; clients that cannot decompress are refused as consumers"},
	{ID: 23, Name: "replica_ack", Type: words(Choice, "replicas", "WHO", "quorum", "leader"), Max: 1, Zero: "quorum", Level: 1, Feature: featureIDs,
		Text: "in a cluster, quorum: acknowledge when a majority has synced a message; leader: when it has reached the requested level on the leader, so that a failover can lose it"},
	{ID: 24, Name: "log_append_time", Type: onOff, Max: 1, Zero: "off", Level: 2, Feature: featureIDs,
		Text: "the timestamps of Kafka producers are not stored, so Kafka consumers see the time of the append"},
	{ID: 25, Name: "min_compaction_lag", Type: duration, Max: 1 << 53, Zero: "none", Level: 3, Feature: featureIDs,
		Text: "compaction keeps every message for at least this long after its append"},
	{ID: 26, Name: "max_compaction_lag", Type: duration, Max: 1 << 53, Zero: "no limit", Level: 3, Feature: featureIDs,
		Text: "a partition is compacted, regardless of min_dirty and segment_age, once a message has waited this long for it"},
	{ID: 27, Name: "key_hash", Type: words(Choice, "hash", "HASH", "xxh64", "murmur2", "crc32"), Max: 2, Zero: "xxh64", Level: 4, Feature: featureIDs,
		Text: "the hash that chooses the partition of a key: xxh64, murmur2 as in Kafka's Java client, or crc32 as in librdkafka; a change moves keys to other partitions"},
	{ID: 28, Name: "compression", Type: words(Choice, "codec", "CODEC", "producer", "none", "lz4"), Max: 2, Zero: "producer", Level: 4, Feature: featureIDs,
		Text: "lz4: producers compress batches with LZ4; producer: only batches that a Kafka producer compressed are stored as LZ4; none: no batch is"},
	{ID: 29, Name: "convert_kafka", Type: onOff, Max: 1, Zero: "off", Level: 5, Feature: featureIDs,
		Text: "the batches of Kafka producers are stored as native frames instead of unchanged, which is faster for queues and slower for Kafka clients"},
}

// Queue declares the settings of queues, by ascending id.
var Queue = [...]Row{
	{ID: 256, Name: "visibility", Type: duration, Default: 30 * second, Min: 100, Max: 12 * hour, Always: true,
		Text: "how long a message is leased before it is redelivered"},
	{ID: 257, Name: "max_attempts", Type: count, Default: 5, Max: 255, Zero: "no limit", Always: true,
		Text: "deliveries of a message before it is dead-lettered"},
	{ID: 258, Name: "backoff_min", Type: duration, Default: 1000, Max: day, Zero: "at once", Always: true,
		Text: "backoff before the second delivery, which doubles with each attempt"},
	{ID: 259, Name: "backoff_max", Type: duration, Default: minute, Max: day, Zero: "at once", Always: true,
		Text: "maximum backoff"},
	{ID: 260, Name: "backoff_jitter", Type: count, Max: 100, Zero: "none", Always: true,
		Text: "maximum percentage by which a backoff is randomly shortened"},
	{ID: 261, Name: "max_in_flight", Type: count, Default: 10_000, Min: 1, Max: 1_000_000, Always: true,
		Text: "messages leased at a time, per partition"},
	{ID: 262, Name: "consumer_in_flight", Type: count, Default: 1000, Min: 1, Max: 100_000, Always: true,
		Text: "messages leased to one consumer at a time, per partition"},
	{ID: 263, Name: "disconnect_timeout", Type: duration, Max: 1 << 53, Zero: "never", Always: true,
		Text: "the queue is removed after this long without a consumer, checked every 10 s"},
	{ID: 264, Name: "ordered", Type: onOff, Max: 1, Zero: "no", Always: true,
		Text: "at most one message of a key is leased at a time, in order"},
	{ID: 265, Name: "strict_lanes", Type: onOff, Max: 1, Zero: "weighted", Always: true,
		Text: "a lower priority waits while a higher one has messages"},
	{ID: 266, Name: "lease_committed", Type: onOff, Max: 1, Zero: "no", Always: true,
		Text: "a message is delivered only after its lease is as durable as the topic"},
	{ID: 267, Name: "dead_expired", Type: onOff, Max: 1, Zero: "no", Always: true,
		Text: "dead-letter messages that expire or that retention removes; retention waits for their letters"},
	{ID: 268, Name: "rate", Type: rate, Max: 1_000_000 * 24 * 3600, Zero: "no limit", Level: 3, Feature: featureRate,
		Text: "deliveries to all workers together, such as 5/s or 100/m"},
	{ID: 269, Name: "fair", Type: onOff, Max: 1, Zero: "no", Level: 4, Feature: featureJobControl,
		Text: "the keys of a partition take turns, so that one key's backlog does not delay the others"},
	{ID: 270, Name: "key_in_flight", Type: count, Max: 1_000_000, Zero: "no limit", Level: 4, Feature: featureJobControl,
		Text: "messages of one key that are leased or retrying at a time"},
	{ID: 271, Name: "latest", Type: onOff, Max: 1, Zero: "no", Level: 4, Feature: featureJobControl,
		Text:    "a message replaces the older ready messages of its key",
		Warning: "Turning this on discards all but the newest ready job of each key."},
	{ID: 272, Name: "quiet", Type: duration, Max: day, Zero: "at once", Level: 4, Feature: featureJobControl,
		Text: "with latest, a message waits until its key has had no new one for this long; if new ones never stop, the newest is delivered after ten such periods",
		Flag: "quiet-period"},
	{ID: 273, Name: "retain", Type: onOff, Max: 1, Zero: "no", Level: 4, Feature: featureJobControl,
		Text:    "retention by age counts from the end of a job, so it spares unsettled messages and recent results; retention_bytes and ttl still apply",
		Warning: "Turning this off removes the unsettled jobs that are older than the retention within seconds, and the results of such jobs."},
	{ID: 274, Name: "backoff_frees_key", Type: onOff, Max: 1, Zero: "no", Level: 5, Feature: featureBackoffFreesKey,
		Text:    "a message that waits for a retry, or is snoozed, does not count toward key_in_flight",
		Warning: "Turning this on lets later jobs of a key run before one that waits for a retry."},
	{ID: 275, Name: "inherit_key", Type: onOff, Max: 1, Zero: "no", Level: 6, Feature: featureInheritance,
		Text:    "a step of a flow that has no key and stays in the topic gets the key of the job that returned it",
		Warning: "Turning this on makes new parts of a batch share one key, so ordered and key_in_flight limit how many run at once."},
	{ID: 276, Name: "inherit_priority", Type: onOff, Max: 1, Zero: "no", Level: 6, Feature: featureInheritance,
		Text: "a step of a flow that has no priority and stays in the topic gets the priority of the job that returned it"},
}

// The ids of the fields that travel among the settings, but that users do not write as settings.
const (
	Match  = textBit | firstOfQueues // protocol.SubscriptionSpec.Match
	Paused = 0x8000                  // state, which the broker ignores in requests
)

// others declares who is shown those of the fields that stay in a decoded list.
var others = [...]Row{
	{ID: Paused, Name: "paused", Feature: featurePressure},
}
