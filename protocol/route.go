package protocol

import "github.com/cespare/xxhash/v2"

// PartitionOf returns xxh64(key) mod partitions. That is the partition of a message that has an ID and no key, and of a
// key on a topic with KeyHashXXH64. For the key of any topic, use [KeyHash.Partition].
func PartitionOf(key []byte, partitions uint32) uint32 {
	if partitions <= 1 {
		return 0
	}
	return uint32(xxhash.Sum64(key) % uint64(partitions))
}
