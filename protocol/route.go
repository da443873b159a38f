package protocol

import "github.com/cespare/xxhash/v2"

// PartitionOf returns the partition of a key on a topic with the default KeyHash: xxh64(key) mod partitions.
func PartitionOf(key []byte, partitions uint32) uint32 {
	if partitions <= 1 {
		return 0
	}
	return uint32(xxhash.Sum64(key) % uint64(partitions))
}
