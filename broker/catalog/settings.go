package catalog

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/protocol"
)

// Settings are the complete settings of a topic.
type Settings struct {
	Partitions      int
	Retention       time.Duration // 0 = keep forever
	RetentionBytes  int64         // of a partition; 0 = no limit
	SegmentBytes    int64
	SegmentAge      time.Duration  // 0 = never
	Floor           protocol.Level // never LevelTopic
	MaxMessageBytes uint32
	TTL             time.Duration // 0 = forever
	Destination     bool          // every message requires a subscription
	Cleanup         protocol.Cleanup
	DeleteRetention time.Duration // of tombstones; 0 = removed by the next compaction
	MinDirty        int64         // percent
	Policy          protocol.RetentionPolicy

	Archive          bool
	ArchiveRetention time.Duration // 0 = keep forever
	ArchiveBytes     int64         // of a partition; 0 = no limit

	IDWindow time.Duration // 0 = message IDs are not checked
	MaxIDs   int           // of a partition

	Replicas int // in a cluster; 0 = not set, as for a topic of a standalone broker

	ReplicaAck protocol.ReplicaAck // has no effect on a standalone broker

	MaxBacklog uint64 // messages in all partitions; 0 = no limit

	LogAppendTime bool

	KeyHash protocol.KeyHash

	MinCompactionLag time.Duration
	MaxCompactionLag time.Duration // 0 = no limit

	Compression protocol.Compression

	ConvertKafka bool

	Compress bool

	// EverCompressed is true if Compress is or was on, so that the logs may hold DEFLATE frames. It is stored as the
	// presence of the setting in List.
	EverCompressed bool
}

// SettingsOf completes list with defaults, then with the table's own.
//
// Errors: those of TopicSettings.Check; protocol.BadRequest for an archive that would keep nothing.
func SettingsOf(list, defaults protocol.TopicSettings) (Settings, error) {
	if err := list.Check(); err != nil {
		return Settings{}, err
	}
	value := func(id protocol.SettingID) uint64 {
		if v, ok := list.Get(id); ok {
			return v
		}
		if v, ok := defaults.Get(id); ok {
			return v
		}
		return id.Spec().Default
	}
	s := Settings{
		Partitions:      int(value(protocol.SettingPartitions)),
		Retention:       Millis(value(protocol.SettingRetention)),
		RetentionBytes:  int64(value(protocol.SettingRetentionBytes)),
		SegmentBytes:    int64(value(protocol.SettingSegmentBytes)),
		SegmentAge:      Millis(value(protocol.SettingSegmentAge)),
		Floor:           protocol.Level(value(protocol.SettingDurability)),
		MaxMessageBytes: uint32(value(protocol.SettingMaxMessageBytes)),
		TTL:             Millis(value(protocol.SettingTTL)),
		Destination:     value(protocol.SettingDestination) != 0,
		Cleanup:         protocol.Cleanup(value(protocol.SettingCleanup)),
		DeleteRetention: Millis(value(protocol.SettingDeleteRetention)),
		MinDirty:        int64(value(protocol.SettingMinDirty)),
		Policy:          protocol.RetentionPolicy(value(protocol.SettingRetentionPolicy)),

		Archive:          value(protocol.SettingArchive) != 0,
		ArchiveRetention: Millis(value(protocol.SettingArchiveRetention)),
		ArchiveBytes:     int64(value(protocol.SettingArchiveBytes)),

		IDWindow: Millis(value(protocol.SettingIDWindow)),
		MaxIDs:   int(value(protocol.SettingMaxIDs)),

		MaxBacklog: value(protocol.SettingMaxBacklog),
		ReplicaAck: protocol.ReplicaAck(value(protocol.SettingReplicaAck)),

		LogAppendTime: value(protocol.SettingLogAppendTime) != 0,
		KeyHash:       protocol.KeyHash(value(protocol.SettingKeyHash)),
		Compression:   protocol.Compression(value(protocol.SettingCompression)),
		ConvertKafka:  value(protocol.SettingConvertKafka) != 0,

		MinCompactionLag: Millis(value(protocol.SettingMinCompactionLag)),
		MaxCompactionLag: Millis(value(protocol.SettingMaxCompactionLag)),
	}
	// Only a value that was given is kept, so that versions without clustering can read a standalone broker's TOPIC.
	if replicas, ok := slices.Concat(list, defaults).Get(protocol.SettingReplicas); ok {
		s.Replicas = int(replicas)
	}
	compress, listed := slices.Concat(list, defaults).Get(protocol.SettingCompress)
	s.Compress, s.EverCompressed = compress != 0, listed
	if s.MaxBacklog > 0 && s.Floor == protocol.LevelNone {
		return s, &protocol.Error{Code: protocol.BadRequest, Setting: "max_backlog",
			Detail: "max_backlog needs a durability of at least written: a producer that expects no acknowledgement cannot retry"}
	}
	return s, s.checkArchive()
}

// checkArchive refuses an archive that would keep nothing: retention takes records when they are too old for it.
func (s *Settings) checkArchive() error {
	if !s.Archive || s.ArchiveRetention == 0 || s.Cleanup != protocol.CleanupDelete || s.Retention == 0 || s.ArchiveRetention > s.Retention {
		return nil
	}
	return &protocol.Error{Code: protocol.BadRequest, Detail: "archive_retention (ms) must be more than retention: both count from the append",
		Actual: uint64(s.ArchiveRetention / time.Millisecond), Limit: uint64(s.Retention / time.Millisecond), Setting: "archive_retention"}
}

// Millis converts a setting to a duration, capped at the maximum of 292 years.
func Millis(v uint64) time.Duration {
	const most = uint64(1<<63-1) / uint64(time.Millisecond)
	return time.Duration(min(v, most)) * time.Millisecond
}

// List returns the settings in their wire form, in the order of protocol.Settings.
func (s *Settings) List() protocol.TopicSettings {
	list := protocol.TopicSettings{
		{ID: protocol.SettingPartitions, Value: uint64(s.Partitions)},
		{ID: protocol.SettingRetention, Value: uint64(s.Retention / time.Millisecond)},
		{ID: protocol.SettingRetentionBytes, Value: uint64(s.RetentionBytes)},
		{ID: protocol.SettingSegmentBytes, Value: uint64(s.SegmentBytes)},
		{ID: protocol.SettingSegmentAge, Value: uint64(s.SegmentAge / time.Millisecond)},
		{ID: protocol.SettingDurability, Value: uint64(s.Floor)},
		{ID: protocol.SettingMaxMessageBytes, Value: uint64(s.MaxMessageBytes)},
		{ID: protocol.SettingTTL, Value: uint64(s.TTL / time.Millisecond)},
		{ID: protocol.SettingDestination, Value: bit.Of[uint64](s.Destination)},
		{ID: protocol.SettingCleanup, Value: uint64(s.Cleanup)},
		{ID: protocol.SettingDeleteRetention, Value: uint64(s.DeleteRetention / time.Millisecond)},
		{ID: protocol.SettingMinDirty, Value: uint64(s.MinDirty)},
		{ID: protocol.SettingRetentionPolicy, Value: uint64(s.Policy)},
		{ID: protocol.SettingArchive, Value: bit.Of[uint64](s.Archive)},
		{ID: protocol.SettingArchiveRetention, Value: uint64(s.ArchiveRetention / time.Millisecond)},
		{ID: protocol.SettingArchiveBytes, Value: uint64(s.ArchiveBytes)},
	}
	if s.Replicas != 0 {
		list = append(list, protocol.Setting{ID: protocol.SettingReplicas, Value: uint64(s.Replicas)})
	}
	list = append(list, protocol.Setting{ID: protocol.SettingIDWindow, Value: uint64(s.IDWindow / time.Millisecond)},
		protocol.Setting{ID: protocol.SettingMaxIDs, Value: uint64(s.MaxIDs)})
	if s.MaxBacklog != 0 { // older versions refuse a list with a setting that they do not know
		list = append(list, protocol.Setting{ID: protocol.SettingMaxBacklog, Value: s.MaxBacklog})
	}
	if s.Compress || s.EverCompressed {
		list = append(list, protocol.Setting{ID: protocol.SettingCompress, Value: bit.Of[uint64](s.Compress)})
	}
	if s.ReplicaAck != protocol.ReplicaAckQuorum {
		list = append(list, protocol.Setting{ID: protocol.SettingReplicaAck, Value: uint64(s.ReplicaAck)})
	}
	if s.LogAppendTime {
		list = append(list, protocol.Setting{ID: protocol.SettingLogAppendTime, Value: 1})
	}
	if s.MinCompactionLag != 0 {
		list = append(list, protocol.Setting{ID: protocol.SettingMinCompactionLag, Value: uint64(s.MinCompactionLag / time.Millisecond)})
	}
	if s.MaxCompactionLag != 0 {
		list = append(list, protocol.Setting{ID: protocol.SettingMaxCompactionLag, Value: uint64(s.MaxCompactionLag / time.Millisecond)})
	}
	if s.KeyHash != protocol.KeyHashXXH64 {
		list = append(list, protocol.Setting{ID: protocol.SettingKeyHash, Value: uint64(s.KeyHash)})
	}
	if s.Compression != protocol.CompressionProducer {
		list = append(list, protocol.Setting{ID: protocol.SettingCompression, Value: uint64(s.Compression)})
	}
	if s.ConvertKafka {
		list = append(list, protocol.Setting{ID: protocol.SettingConvertKafka, Value: 1})
	}
	return list
}

// BacklogShare is each partition's part of MaxBacklog, rounded up; 0 = no limit.
func (s *Settings) BacklogShare() uint64 {
	n := uint64(max(s.Partitions, 1))
	return (s.MaxBacklog + n - 1) / n
}

// Durable reports whether the floor is at least durable. Records are then invisible until they are durable.
func (s *Settings) Durable() bool { return s.Floor >= protocol.LevelDurable }

// Effective returns the level at which a run is acknowledged: the requested one, or the topic's floor if that is
// higher.
func (s *Settings) Effective(asked protocol.Level) protocol.Level {
	if asked == protocol.LevelTopic {
		return s.Floor
	}
	return max(asked, s.Floor)
}
