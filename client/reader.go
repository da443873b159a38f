package client

import (
	"context"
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
// A *Record is valid until the loop has read another 1,000 records or 1 MiB, whichever comes first. The end
// of the loop invalidates none. Use Record.Clone to collect more than that.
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
	return reader.Records(ctx, c.peer, cfg, func(r *Record) *wire.Record { return (*wire.Record)(r) })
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
