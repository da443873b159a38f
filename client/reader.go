package client

import (
	"context"
	"fmt"
	"iter"

	"github.com/millrace-mq/millrace/client/internal/reader"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// Read yields the records of a topic:
//
//	for rec, err := range c.Read(ctx, "orders", client.From(protocol.Start)) {
//		if err != nil { … }
//	}
//
// Each partition is read in log order. With Until, partitions are read one after another. Without it, all
// are followed at once, and new partitions are picked up within 15 s and read from their start. CreditBytes
// limits how much is read ahead.
//
// Records stay valid, so the loop may keep them or pass them to other goroutines; see also ReuseBuffers.
//
// Messages that are meant for one queue are skipped; see IncludeQueueOnly.
//
// Each loop has its own connection, so a slow one delays nothing else. Lost connections and transient
// errors are retried without gaps or duplicates until ctx ends. Every frame's checksum is verified.
//
// Errors end the iterator, except a *CorruptError with SkipCorrupt. They are the context's error (also
// when it was cancelled to stop following), ErrClosed, protocol.UnknownTopic (reading creates no topic;
// also if the topic was deleted and created again), protocol.UnknownPartition, protocol.OffsetOutOfRange,
// protocol.LostSuffix (also if offsets that were read now hold other messages), *CorruptError, and
// protocol.Unsupported for an unknown codec.
func (c *Client) Read(ctx context.Context, topic string, opts ...ReadOption) iter.Seq2[*Record, error] {
	cfg, err := reader.NewConfig(topic, opts)
	if err != nil {
		return func(yield func(*Record, error) bool) { yield(nil, err) }
	}
	return reader.Records(ctx, c.peer, cfg, func(r *wire.Record) *Record { return (*Record)(r) })
}

// ReuseBuffers makes a read faster for a loop that keeps nothing. Each *Record and its bytes are then valid only until
// the next iteration, which overwrites them. Use Record.Clone to keep one.
func ReuseBuffers() ReadOption {
	return func(c *reader.Config) error {
		c.Reuse = true
		return nil
	}
}

// IncludeDeleted also reads the topic's archive of what retention and compaction removed, each range in
// its most complete version, and then continues in the log. From and Until are resolved against both.
// Records that are in neither are skipped without an error.
func IncludeDeleted() ReadOption {
	return func(c *reader.Config) error {
		c.History = true
		return nil
	}
}

// IncludeQueueOnly also reads the messages that are meant for one queue: the steps of its flows, and the copies of its
// redriven dead letters. Use it to audit a log, or to read a job by its address.
func IncludeQueueOnly() ReadOption {
	return func(c *reader.Config) error {
		c.QueueOnly = true
		return nil
	}
}

// OffsetsWithDeleted is Offsets over the archive and the log together, as IncludeDeleted reads them.
func (c *Client) OffsetsWithDeleted(ctx context.Context, topic string, pos protocol.Position, partitions ...uint32) ([]protocol.PartitionOffsets, error) {
	return c.offsets(ctx, topic, protocol.OffsetsHistory, pos, partitions)
}

// ReadOption configures a reader. The iterator yields an invalid option as its only error.
type ReadOption func(*reader.Config) error

// From starts at a position, resolved in each partition; default protocol.Start.
//
// [BeginAt] sets the start of a new queue, and [InitialPosition] that of a new group.
func From(pos protocol.Position) ReadOption {
	return func(c *reader.Config) error {
		c.From = pos
		return nil
	}
}

// Until stops before a position. It is resolved once per partition, when reading of that partition starts,
// so Until(protocol.End) reads the existing records and stops. By default a reader follows the topic
// indefinitely.
func Until(pos protocol.Position) ReadOption {
	return func(c *reader.Config) error {
		c.To, c.Bounded = pos, true
		return nil
	}
}

// OnCaughtUp calls f once, between two iterations, when the loop has had all records that the topic held at its start.
// It waits for those behind an open transaction. The loop then follows the topic. It cannot be used with Until.
func OnCaughtUp(f func()) ReadOption {
	return func(c *reader.Config) error {
		c.CaughtUp = f
		return nil
	}
}

// OfPartition reads one partition instead of the whole topic.
//
// [QueuePartition] does the same for a queue, and [Partition] chooses where a message is published.
func OfPartition(n uint32) ReadOption {
	return func(c *reader.Config) error {
		c.Partition, c.One = n, true
		if n >= protocol.MaxPartitions {
			return &protocol.Error{Code: protocol.UnknownPartition, Detail: fmt.Sprintf("partition %d", n), Actual: uint64(n), Limit: protocol.MaxPartitions - 1, Setting: "partitions_per_topic"}
		}
		return nil
	}
}

// CreditBytes sets how many bytes the broker may send ahead of the loop, from 64 KiB to 1 GiB; the default
// is 8 MiB. The partitions share it, with at least 64 KiB each. A single larger frame is still delivered.
func CreditBytes(n int) ReadOption {
	return func(c *reader.Config) error {
		c.Credit = n
		if n < reader.MinCredit || n > 1<<30 {
			return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("CreditBytes = %d, must be %d to %d", n, reader.MinCredit, 1<<30)}
		}
		return nil
	}
}

// MaxRecords stops after n records. The default of 0 means no limit.
func MaxRecords(n uint64) ReadOption {
	return func(c *reader.Config) error {
		c.MaxRecords = n
		return nil
	}
}

// SkipCorrupt continues after damage: the iterator yields the *CorruptError and then the following
// records. Without it, the error ends the iterator.
func SkipCorrupt() ReadOption {
	return func(c *reader.Config) error {
		c.SkipCorrupt = true
		return nil
	}
}

// FromFollower reads from the cluster node that the client connects to, wherever that node has a replica, instead of
// from each partition's leader. The records and positions are the same. Partitions whose replica there is missing,
// damaged or more than about a second behind are read from the leader through that node, as is everything with
// IncludeDeleted. It has no effect on a standalone broker.
func FromFollower() ReadOption {
	return func(c *reader.Config) error {
		c.Follower = true
		return nil
	}
}
