package protocol

import (
	"encoding/binary"
	"hash/crc32"

	"github.com/cespare/xxhash/v2"
)

const (
	// SettingKeyHash selects how producers choose the partition of a key. Its value is a KeyHash.
	SettingKeyHash SettingID = 27

	// FeatureKeyHash in HELLO means that the client obeys SettingKeyHash. Only brokers up to 0.10.0 read it.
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
		return murmur2(key) % max(partitions, 1)
	case KeyHashCRC32:
		return crc32.ChecksumIEEE(key) % max(partitions, 1)
	}
	return PartitionOf(key, partitions)
}

// Opened returns h as bits 8 to 11 of the items field of OPEN's response.
func (h KeyHash) Opened() uint32 { return uint32(h) << 8 }

// OpenedKeyHash returns the topic's hash from the items field of OPEN's response.
func OpenedKeyHash(items uint32) KeyHash { return KeyHash(items >> 8 & 0xF) }

// murmur2 is the hash of Kafka's default partitioner: 31 bits of MurmurHash2 with Kafka's seed.
func murmur2(key []byte) uint32 {
	const seed, multiplier = 0x9747b28c, 0x5bd1e995
	h := seed ^ uint32(len(key))
	for ; len(key) >= 4; key = key[4:] {
		k := binary.LittleEndian.Uint32(key) * multiplier
		h = h*multiplier ^ (k^k>>24)*multiplier
	}
	if len(key) > 0 {
		var tail [4]byte
		copy(tail[:], key)
		h = (h ^ binary.LittleEndian.Uint32(tail[:])) * multiplier
	}
	h = (h ^ h>>13) * multiplier
	return (h ^ h>>15) & 0x7fffffff
}

// PartitionOf returns xxh64(key) mod partitions. That is the partition of a message that has an ID and no key, and of a
// key on a topic with KeyHashXXH64. For the key of any topic, use [KeyHash.Partition].
func PartitionOf(key []byte, partitions uint32) uint32 {
	if partitions <= 1 {
		return 0
	}
	return uint32(xxhash.Sum64(key) % uint64(partitions))
}
