package kafka

import (
	"context"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/internal/api/native"
)

// keptLines is how many of the most recently closed lines a gateway remembers. It holds at most twice as many.
const keptLines = 8192

// progress is the last batch that a partition has stored for a line.
type progress struct {
	next     uint32   // the sequence after it
	stored   identity // its producer
	storedIn uint64   // the ID of its topic
}

// arrival is a batch that a line has received, whatever its outcome.
type arrival struct {
	from     identity
	sequence uint32
}

func producerOf(in *kmsg.RecordBatch) identity {
	return identity{uint64(in.ProducerID), uint16(in.ProducerEpoch)}
}

// arrive records a batch, and reports whether it is known to be the oldest that an idempotent producer still has.
// Clients retry in order, so that is the case when the sequence does not advance.
func (l *line) arrive(in *kmsg.RecordBatch, valid bool) (oldest bool) {
	if !valid || in.ProducerID <= 0 {
		l.last = arrival{}
		return false
	}
	previous := l.last
	l.last = arrival{producerOf(in), uint32(in.FirstSequence)}
	return previous.from == l.last.from && (previous.sequence-l.last.sequence)%topBit < topBit/2
}

// awaitRetry records the first batch of a producer's epoch that has a retriable error.
func (l *line) awaitRetry(from identity, sequence uint32, err error) {
	if l.retry == nil || l.retryFrom != from {
		l.retry, l.retryFrom, l.retrySequence = err, from, sequence
	}
}

type lineKey struct {
	producer identity
	name     partitionName
}

// closedLines has the progress of idempotent producers whose connections have ended, so that they can resume on the next
// one. In a cluster, deleting a topic ends the connections with batches in flight to it. The zero value is empty. It is
// safe for concurrent use.
type closedLines struct {
	mu            sync.Mutex
	recent, older map[lineKey]progress
}

// remember takes the lines of a connection that has no request in flight.
func (t *closedLines) remember(lines map[partitionName]*line) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, l := range lines {
		if l.stored.id == 0 || l.stored.id == l.own.ProducerID {
			continue
		}
		if t.recent == nil || len(t.recent) == keptLines {
			t.recent, t.older = map[lineKey]progress{}, t.recent
		}
		t.recent[lineKey{l.stored, name}] = l.progress
	}
}

// find returns the zero value for an unknown line.
func (t *closedLines) find(key lineKey) progress {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p, ok := t.recent[key]; ok {
		return p
	}
	return t.older[key]
}

// openLine opens the line of a batch, or gives the batch an error. A line that is not open has no batch in flight.
func (p *publication) openLine(ctx context.Context, b *batch) {
	l := b.line
	b.err = p.patience.repeat(func() (err error) {
		l.partition, l.topicID, err = p.broker.openIdentified(ctx, b.name, p.producer.pooling.link)
		return err
	})
	in, err := readBatch(b.records)
	if err != nil || in.ProducerID <= 0 {
		return
	}
	if l.stored.id == 0 {
		l.progress = p.x.conn.server.closedLines.find(lineKey{producerOf(&in), b.name})
	}
	if b.err != nil && kafkaError(b.err).Retriable {
		l.awaitRetry(producerOf(&in), nearest(uint32(in.FirstSequence), l.next), b.err)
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
