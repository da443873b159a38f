package client

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/protocol"
)

// KeyHash sets the function by which a producer chooses the partition of a key: hash(key) mod partitions. It replaces
// protocol.PartitionOf, in transactions too. All producers of a topic must choose alike, or a key's messages lose their
// order. hash is called concurrently, and must not keep the key.
//
// Murmur2 agrees with most Kafka clients, and crc32.ChecksumIEEE with librdkafka for keys that are not empty.
func KeyHash(hash func(key []byte) uint32) ProducerOption {
	return func(c *producerConfig) error {
		c.keyHash = &hash
		if hash == nil {
			return &protocol.Error{Code: protocol.BadRequest, Detail: "KeyHash needs a function", Setting: "KeyHash"}
		}
		return nil
	}
}

func (c *producerConfig) partitionOf(key []byte, partitions uint32) uint32 {
	if c.keyHash == nil {
		return protocol.PartitionOf(key, partitions)
	}
	return (*c.keyHash)(key) % max(partitions, 1)
}

// Murmur2 is the hash of the default partitioner of Kafka's Java client, franz-go, kafka-python and KafkaJS: 31 bits of
// MurmurHash2 with Kafka's seed. Pass it to KeyHash.
func Murmur2(key []byte) uint32 {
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
