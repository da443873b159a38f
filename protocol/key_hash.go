package protocol

import (
	"hash/crc32"

	"github.com/millrace-mq/millrace/internal/murmur"
)

const (
	// SettingKeyHash selects how producers choose the partition of a key. Its value is a KeyHash.
	SettingKeyHash SettingID = 27

	// FeatureKeyHash in HELLO means that the client obeys SettingKeyHash. From other clients, the broker refuses
	// keys that were placed by PartitionOf on a topic with another hash.
	FeatureKeyHash uint64 = 1 << 41
)

// KeyHash is the value of SettingKeyHash.
type KeyHash uint8

// The hashes of keys.
const (
	KeyHashXXH64   KeyHash = iota // that of PartitionOf
	KeyHashMurmur2                // the default of new topics, and of Kafka's Java client
	KeyHashCRC32                  // the default of librdkafka
)

// String returns the name that the setting takes.
func (h KeyHash) String() string {
	return enumName(h, "key_hash", []string{KeyHashXXH64: "xxh64", KeyHashMurmur2: "murmur2", KeyHashCRC32: "crc32"})
}

// Partition returns the partition of a key.
func (h KeyHash) Partition(key []byte, partitions uint32) uint32 {
	switch h {
	case KeyHashMurmur2:
		return murmur.Sum(key) % max(partitions, 1)
	case KeyHashCRC32:
		return crc32.ChecksumIEEE(key) % max(partitions, 1)
	}
	return PartitionOf(key, partitions)
}

// Opened returns h as bits 8 to 11 of the items field of OPEN's response.
func (h KeyHash) Opened() uint32 { return uint32(h) << 8 }

// OpenedKeyHash returns the topic's hash from the items field of OPEN's response.
func OpenedKeyHash(items uint32) KeyHash { return KeyHash(items >> 8 & 0xF) }
