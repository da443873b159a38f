package client

import (
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// producerConfig holds the options of a Producer.
type producerConfig struct{ producer.Config }

// SetUsualRunBytes is BatchBytes for the simulation, whose runs must grow although it has little data.
func (c *producerConfig) SetUsualRunBytes(n int) { c.BatchBytes = n }

// ProducerOption configures a Producer. NewProducer returns the errors of invalid options.
type ProducerOption func(*producerConfig) error

// newProducerConfig applies the options to the defaults, and refuses combinations that cannot work. It returns all
// errors together.
func newProducerConfig(opts []ProducerOption) (producerConfig, error) {
	c := producerConfig{producer.DefaultConfig()}
	var errs []error
	for _, o := range opts {
		errs = append(errs, o(&c))
	}
	if c.Name != "" && (!c.Numbered() || c.Level == protocol.LevelNone) {
		errs = append(errs, &protocol.Error{Code: protocol.BadRequest, Detail: "ProducerName cannot be used with Unnumbered, NoRetry or Durable(none): fencing needs sequence numbers and acknowledgements", Setting: "ProducerName"})
	}
	return c, errors.Join(errs...)
}

// ProducerName gives the producer a persistent name of 1 to 200 bytes. From its first message in a partition, earlier
// producers with the name get protocol.Fenced there. Use it when only one instance may publish and the previous one
// might still be alive.
//
// [Name] only labels the client in the broker's logs.
func ProducerName(name string) ProducerOption {
	return func(c *producerConfig) error {
		c.Name = name
		if len(name) == 0 || len(name) > protocol.MaxName {
			return &protocol.Error{Code: protocol.BadName, Detail: "bytes of a producer's name", Actual: uint64(len(name)), Limit: protocol.MaxName, Setting: "ProducerName"}
		}
		return nil
	}
}

// NoTopicCreation makes a message for a missing topic fail with protocol.UnknownTopic. By default the broker may
// create the topic.
func NoTopicCreation() ProducerOption {
	return func(c *producerConfig) error {
		c.OpenFlags = protocol.OpenNoCreate
		return nil
	}
}

// Unnumbered turns off idempotence, so a message that is sent again after a lost connection may be stored
// twice. It suits brokers with many thousands of producers that each publish little.
func Unnumbered() ProducerOption {
	return func(c *producerConfig) error {
		c.Unnumbered = true
		return nil
	}
}

// Linger waits up to d for more messages before sending a batch to an idle partition. The default is 0, so no timer
// holds back a lone message.
func Linger(d time.Duration) ProducerOption {
	return func(c *producerConfig) error {
		c.Linger = d
		if d < 0 || d > time.Minute {
			return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("Linger = %v, must be 0 to 1m", d)}
		}
		return nil
	}
}

// BatchBytes limits the size of a batch, and of a run of batches. The maximum is 4 MiB, and a larger message is sent by
// itself.
func BatchBytes(n int) ProducerOption {
	return func(c *producerConfig) error {
		c.BatchBytes, c.RunBytes = n, n
		if n > protocol.MaxRun {
			return &protocol.Error{Code: protocol.TooLarge, Detail: "BatchBytes", Actual: uint64(n), Limit: protocol.MaxRun, Setting: "run"}
		}
		return positive("BatchBytes", n)
	}
}

// BatchRecords limits the messages in a batch. The default is 1,048,576, the most that a frame holds.
func BatchRecords(n int) ProducerOption {
	return func(c *producerConfig) error {
		c.BatchRecords = n
		if n > protocol.MaxRecords {
			return &protocol.Error{Code: protocol.TooLarge, Detail: "BatchRecords", Actual: uint64(n), Limit: protocol.MaxRecords, Setting: "records_per_frame"}
		}
		return positive("BatchRecords", n)
	}
}

// MaxBuffered limits the producer's pending messages and their bytes before compression. The default is 1,048,576
// messages and 8 MiB. For topics with LZ4, the default buffer grows to as much as 32 MiB. The maximum is 8,388,607
// messages and 512 GiB.
func MaxBuffered(records, bytes int) ProducerOption {
	return func(c *producerConfig) error {
		c.MaxRecords, c.MaxBytes, c.MaxBytesLZ4 = records, bytes, bytes
		if records > wire.BudgetRecords || uint64(bytes) > wire.BudgetBytes {
			return &protocol.Error{Code: protocol.TooLarge, Detail: fmt.Sprintf("MaxBuffered(%d, %d)", records, bytes),
				Actual: uint64(records), Limit: wire.BudgetRecords, Setting: "MaxBuffered"}
		}
		return errors.Join(positive("MaxBuffered records", records), positive("MaxBuffered bytes", bytes))
	}
}

// FailWhenFull makes Send and Async return ErrBufferFull at once when the buffer is full. By
// default Send waits for room until its context ends, and Async until DeliveryTimeout.
func FailWhenFull() ProducerOption {
	return func(c *producerConfig) error {
		c.FailWhenFull = true
		return nil
	}
}

// Durable requests a durability level. The default is protocol.LevelTopic, the topic's minimum but at least
// protocol.LevelWritten. With protocol.LevelNone, if the topic allows it, a message counts as delivered once it is
// written to the socket: its Ack has no offset, and it can be lost.
func Durable(level protocol.Level) ProducerOption {
	return func(c *producerConfig) error {
		c.Level = level
		if level > protocol.LevelQuorum && level != protocol.LevelTopic {
			return &protocol.Error{Code: protocol.BadRequest, Detail: "Durable(" + level.String() + ")"}
		}
		return nil
	}
}

// DeliveryTimeout limits how long a message waits without progress, including retries. The default is 30 s. It counts
// from the last progress, because a slow link may need longer to drain the buffer. To limit the whole time, pass a
// context to Send or Close.
func DeliveryTimeout(d time.Duration) ProducerOption {
	return func(c *producerConfig) error {
		c.Timeout = d
		return positive("DeliveryTimeout", d)
	}
}

// MaxInFlight limits the unacknowledged runs of batches per partition. The default is 16, of which an idempotent
// producer uses at most 5.
//
// This option is for producers. For queues, see [Prefetch] and [KeyInFlight].
func MaxInFlight(runs int) ProducerOption {
	return func(c *producerConfig) error {
		c.MaxInFlight = runs
		if runs > 1024 {
			return &protocol.Error{Code: protocol.TooLarge, Detail: "MaxInFlight", Actual: uint64(runs), Limit: 1024, Setting: "MaxInFlight"}
		}
		return positive("MaxInFlight", runs)
	}
}

// NoRetry fails a message at the first error or lost connection, instead of retrying until
// DeliveryTimeout. Messages in flight on a lost connection end in protocol.UnknownOutcome. Nothing is sent
// twice, so batches are not numbered.
func NoRetry() ProducerOption {
	return func(c *producerConfig) error {
		c.NoRetry = true
		return nil
	}
}

// ShareTickets lets consecutive scheduled messages with the same DeliverAt, lane and expiry share a frame
// and its ticket, for programs that schedule many at once. They are then cancelled, rescheduled and
// released together. By default each has its own ticket.
func ShareTickets() ProducerOption {
	return func(c *producerConfig) error {
		c.ShareTickets = true
		return nil
	}
}

// KeyHash sets the function by which a producer chooses the partition of a key: hash(key) mod partitions. All producers
// of a topic must choose alike, or a key's messages lose their order. hash is called concurrently, and must not keep
// the key.
//
// This option affects one producer. [TopicKeyHash] sets the hash for all producers of a topic.
func KeyHash(hash func(key []byte) uint32) ProducerOption {
	return func(c *producerConfig) error {
		c.KeyHash = &hash
		if hash == nil {
			return &protocol.Error{Code: protocol.BadRequest, Detail: "KeyHash needs a function", Setting: "KeyHash"}
		}
		return nil
	}
}

// Murmur2 is the hash of the default partitioner of Kafka's Java client, franz-go, kafka-python and KafkaJS: 31 bits of
// MurmurHash2 with Kafka's seed. Pass it to KeyHash.
func Murmur2(key []byte) uint32 { return protocol.KeyHashMurmur2.Partition(key, 1<<31) } // the hash has 31 bits

// FailOnBacklog fails a message as soon as the broker refuses it because of max_backlog, instead of retrying until
// DeliveryTimeout. Later messages are still sent.
func FailOnBacklog() ProducerOption {
	return func(c *producerConfig) error {
		c.FailOnBacklog = true
		return nil
	}
}

// WaitOnBacklog lets a producer slow to the pace of the topic's consumers. For a message that waits because of
// max_backlog, DeliveryTimeout starts again whenever the topic's backlog changes. Keep DeliveryTimeout above 2 s, the
// longest pause between two retries.
func WaitOnBacklog() ProducerOption {
	return func(c *producerConfig) error {
		c.WaitOnBacklog = true
		return nil
	}
}

// OnLostSuffix sets a function that is called when a partition with protocol.ReplicaAckLeader may have lost messages
// that it acknowledged to this producer. f runs like the callback of Async. Without it, the next Flush or Close returns
// err.
func OnLostSuffix(f func(topic string, partition uint32, err error)) ProducerOption {
	return func(c *producerConfig) error {
		c.OnLost = nil
		if f != nil {
			c.OnLost = &f
		}
		return nil
	}
}
