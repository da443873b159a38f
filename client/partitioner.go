package client

import "github.com/millrace-mq/millrace/protocol"

// TopicKeyHash sets the hash by which every interface chooses the partition of a key. Changing it moves keys to other
// partitions.
//
// [KeyHash] overrides it for one producer.
func TopicKeyHash(h protocol.KeyHash) TopicOption {
	return topicValue(protocol.SettingKeyHash, uint64(h))
}

// KeyHash sets the function by which a producer chooses the partition of a key: hash(key) mod partitions. All producers
// of a topic must choose alike, or a key's messages lose their order. hash is called concurrently, and must not keep
// the key.
//
// This option affects one producer. [TopicKeyHash] sets the hash for all producers of a topic.
func KeyHash(hash func(key []byte) uint32) ProducerOption {
	return func(c *producerConfig) error {
		c.keyHash = &hash
		if hash == nil {
			return &protocol.Error{Code: protocol.BadRequest, Detail: "KeyHash needs a function", Setting: "KeyHash"}
		}
		return nil
	}
}

// partitionOf returns the partition of a key, by the producer's own hash if it has one, and otherwise by the topic's.
func (c *producerConfig) partitionOf(topic protocol.KeyHash, key []byte, partitions uint32) uint32 {
	if c.keyHash == nil {
		return topic.Partition(key, partitions)
	}
	return (*c.keyHash)(key) % max(partitions, 1)
}

// Murmur2 is the hash of the default partitioner of Kafka's Java client, franz-go, kafka-python and KafkaJS: 31 bits of
// MurmurHash2 with Kafka's seed. Pass it to KeyHash.
func Murmur2(key []byte) uint32 { return protocol.KeyHashMurmur2.Partition(key, 1<<31) } // the hash has 31 bits
