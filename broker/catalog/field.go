package catalog

import (
	"time"

	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settings"
)

// namedSettings counts the first rows of settings.Topic, which have a field of their own in Settings.
const namedSettings = 28

var namedFields = [...]func(*Settings) field{
	protocol.SettingPartitions:       func(s *Settings) field { return numberAt(&s.Partitions) },
	protocol.SettingRetention:        func(s *Settings) field { return millis{&s.Retention} },
	protocol.SettingRetentionBytes:   func(s *Settings) field { return numberAt(&s.RetentionBytes) },
	protocol.SettingSegmentBytes:     func(s *Settings) field { return numberAt(&s.SegmentBytes) },
	protocol.SettingSegmentAge:       func(s *Settings) field { return millis{&s.SegmentAge} },
	protocol.SettingDurability:       func(s *Settings) field { return numberAt(&s.MinDurability) },
	protocol.SettingMaxMessageBytes:  func(s *Settings) field { return numberAt(&s.MaxMessageBytes) },
	protocol.SettingTTL:              func(s *Settings) field { return millis{&s.TTL} },
	protocol.SettingDestination:      func(s *Settings) field { return onOff{&s.Destination} },
	protocol.SettingCleanup:          func(s *Settings) field { return numberAt(&s.Cleanup) },
	protocol.SettingDeleteRetention:  func(s *Settings) field { return millis{&s.DeleteRetention} },
	protocol.SettingMinDirty:         func(s *Settings) field { return numberAt(&s.MinDirty) },
	protocol.SettingRetentionPolicy:  func(s *Settings) field { return numberAt(&s.Policy) },
	protocol.SettingArchive:          func(s *Settings) field { return onOff{&s.Archive} },
	protocol.SettingArchiveRetention: func(s *Settings) field { return millis{&s.ArchiveRetention} },
	protocol.SettingArchiveBytes:     func(s *Settings) field { return numberAt(&s.ArchiveBytes) },
	protocol.SettingReplicas:         func(s *Settings) field { return numberAt(&s.Replicas) },
	protocol.SettingIDWindow:         func(s *Settings) field { return millis{&s.IDWindow} },
	protocol.SettingMaxIDs:           func(s *Settings) field { return numberAt(&s.MaxIDs) },
	protocol.SettingMaxBacklog:       func(s *Settings) field { return numberAt(&s.MaxBacklog) },
	protocol.SettingCompress:         func(s *Settings) field { return onOff{&s.Compress} },
	protocol.SettingReplicaAck:       func(s *Settings) field { return numberAt(&s.ReplicaAck) },
	protocol.SettingLogAppendTime:    func(s *Settings) field { return onOff{&s.LogAppendTime} },
	protocol.SettingMinCompactionLag: func(s *Settings) field { return millis{&s.MinCompactionLag} },
	protocol.SettingMaxCompactionLag: func(s *Settings) field { return millis{&s.MaxCompactionLag} },
	protocol.SettingKeyHash:          func(s *Settings) field { return numberAt(&s.KeyHash) },
	protocol.SettingCompression:      func(s *Settings) field { return numberAt(&s.Compression) },
	protocol.SettingConvertKafka:     func(s *Settings) field { return onOff{&s.ConvertKafka} },
}

// field returns an accessor for the value of a row of the table settings.Topic. The first rows have fields of their own
// in Settings, and later ones share an array.
func (s *Settings) field(row int) field {
	if row >= namedSettings {
		return numberAt(&s.later[row-namedSettings])
	}
	return namedFields[settings.Topic[row].ID](s)
}

// field converts a field of Settings to and from the wire form.
type field interface {
	get() uint64
	set(uint64)
}

type integer interface {
	~int | ~int64 | ~uint8 | ~uint32 | ~uint64
}

type number[T integer] struct{ at *T }

func numberAt[T integer](at *T) field { return number[T]{at} }

func (f number[T]) get() uint64  { return uint64(*f.at) }
func (f number[T]) set(v uint64) { *f.at = T(v) }

type millis struct{ at *time.Duration }

func (f millis) get() uint64  { return uint64(*f.at / time.Millisecond) }
func (f millis) set(v uint64) { *f.at = Millis(v) }

type onOff struct{ at *bool }

func (f onOff) get() uint64  { return bit.Of[uint64](*f.at) }
func (f onOff) set(v uint64) { *f.at = v != 0 }
