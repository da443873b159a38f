package kafka

import (
	"context"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
)

// A writer is a connection's state for one partition to which it publishes (see partitionWriter). This file tracks how
// far each producer has got, so that it can continue after an error or on a new connection.

// keptWriters is how many of the most recently closed writers a gateway remembers. It holds at most twice as many.
const keptWriters = 8192

// progress is the last batch that a partition has stored for a writer.
type progress struct {
	next     uint32        // the sequence after it
	stored   producerEpoch // its producer
	storedIn uint64        // the ID of its topic
}

// arrival is a batch that a writer has received, whatever its outcome.
type arrival struct {
	from     producerEpoch
	sequence uint32
}

func producerOf(in *kmsg.RecordBatch) producerEpoch {
	return producerEpoch{uint64(in.ProducerID), uint16(in.ProducerEpoch)}
}

// arrive notes the producer and sequence of a batch that the client has sent, and reports whether the client is
// starting over from its oldest unacknowledged batch. Clients retry in order, so that is the case when the sequence has
// not advanced since the previous batch (compared modulo 2^31, where it wraps). valid is false if the batch could not
// be decoded.
func (w *partitionWriter) arrive(in *kmsg.RecordBatch, valid bool) (oldest bool) {
	if !valid || in.ProducerID <= 0 {
		w.last = arrival{}
		return false
	}
	previous := w.last
	w.last = arrival{producerOf(in), uint32(in.FirstSequence)}
	return previous.from == w.last.from && (previous.sequence-w.last.sequence)%topBit < topBit/2
}

// awaitRetry remembers a batch that got a retriable error, unless an earlier batch of the same epoch has one. The
// producer will continue from that batch.
func (w *partitionWriter) awaitRetry(from producerEpoch, sequence uint32, err error) {
	if w.retry == nil || w.retryFrom != from {
		w.retry, w.retryFrom, w.retrySequence = err, from, sequence
	}
}

type writerKey struct {
	producer producerEpoch
	name     partitionName
}

// closedWriters has the progress of idempotent producers whose connections have ended, so that they can resume on the next
// one. In a cluster, deleting a topic ends the connections with batches in flight to it. The zero value is empty. It is
// safe for concurrent use.
type closedWriters struct {
	mu            sync.Mutex
	recent, older map[writerKey]progress
}

// remember saves the progress of a closing connection's writers, except where the gateway made up the producer ID. No
// request is in flight. Dropping the older of two maps bounds the memory.
func (t *closedWriters) remember(writers map[partitionName]*partitionWriter) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, w := range writers {
		if w.stored.id == 0 || w.stored.id == w.gateway.ProducerID {
			continue
		}
		if t.recent == nil || len(t.recent) == keptWriters {
			t.recent, t.older = map[writerKey]progress{}, t.recent
		}
		t.recent[writerKey{w.stored, name}] = w.progress
	}
}

// find returns how far a producer had got in a partition on an earlier connection, or the zero value if that is unknown
// or forgotten.
func (t *closedWriters) find(key writerKey) progress {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p, ok := t.recent[key]; ok {
		return p
	}
	return t.older[key]
}

// openWriter opens the partition of a batch, or gives the batch an error. For an idempotent producer that has
// reconnected, it restores the progress from the earlier connection. A writer that is not open has no batch in flight.
func (p *produceCall) openWriter(ctx context.Context, b *batch) {
	w := b.writer
	b.err = p.retries.retry(func() (err error) {
		w.partition, w.topicID, err = p.broker.openIdentified(ctx, b.name, p.producer.pooling.link)
		return err
	})
	// A batch without a producer ID has no progress to restore. An invalid one is refused when it is converted.
	in, err := readBatch(b.records)
	if err != nil || in.ProducerID <= 0 {
		return
	}
	if w.stored.id == 0 {
		w.progress = p.x.conn.server.closedWriters.find(writerKey{producerOf(&in), b.name})
	}
	// The client will send this batch again, and the batches behind it must not overtake it.
	if b.err != nil && kafkaError(b.err).Retriable {
		w.awaitRetry(producerOf(&in), nearest(uint32(in.FirstSequence), w.next), b.err)
	}
}

// openIdentified opens a partition and returns the ID of its topic. The ID is read last: if it is that of a later topic,
// the partition is deleted and stores nothing.
func (b *broker) openIdentified(ctx context.Context, name partitionName, pooled *native.Conn) (*native.Partition, uint64, error) {
	partition, err := b.openPooled(ctx, name, pooled)
	if err != nil {
		return nil, 0, err
	}
	id, err := b.topicID(ctx, name.topic)
	if err != nil {
		partition.Close()
		return nil, 0, err
	}
	return partition, id, nil
}
