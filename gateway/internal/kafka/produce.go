package kafka

import (
	"cmp"
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/internal/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	maxLines     = 4096     // partitions that a connection keeps open for publishing
	maxConverted = 16 << 20 // bytes of a request's runs beyond which they are stored before more are converted
)

type partitionName struct {
	topic     string
	partition int32
}

// producer is the publishing state of a connection.
//
// The goroutine that reads the connection converts and sends each batch at once. The one that finishes requests waits for
// the answers in order, and sends again what the broker did not take (see repeat.go). Every batch that can be in flight
// behind another has a sequence number, so none overtakes a refused one.
type producer struct {
	lines    map[partitionName]*line
	topics   map[string]readSettings // the latest of each topic in lines
	requests uint64
	upgrade  upgradeWatch
	pooling  pooling

	// disturbed means that a batch was not stored at the first attempt. The reader then lets all requests finish before
	// it starts another, which would only be refused for its sequence.
	disturbed atomic.Bool
}

// line is a partition to which a connection publishes.
type line struct {
	// These belong to the reader.
	partition *native.Partition // nil = not open
	topicID   uint64            // of partition
	configs   produceConfigs    // of its topic
	changes   uint64            // Server.topicChanges when its settings were read
	request   uint64            // the number of the last one that named it
	client    protocol.Prelude  // the number that an idempotent producer's next batch should have
	own       protocol.Prelude  // the same for another producer, once it has had several batches in flight
	last      arrival
	redirect  redirect
	added     identity // the last epoch to whose transaction the gateway has added the partition

	unnumbered    atomic.Bool  // a batch without a number is in flight
	convertsUntil atomic.Int64 // Unix ns; see refusalPause

	// These belong to the finisher, and to the reader while no request is in flight.
	disturbed bool
	failed    error // the client will send a batch again after this error
	progress
	inDoubt doubtfulBatches

	// An idempotent producer's batch that it may send again. Those that it had sent behind it get the same error.
	retry         error
	retryFrom     identity
	retrySequence uint32
}

// identity is an epoch of a producer.
type identity struct {
	id    uint64
	epoch uint16
}

// batch is the records of one partition in a Produce request.
type batch struct {
	native.Outgoing
	name     partitionName
	line     *line
	records  []byte
	codec    codec // of records
	response *kmsg.ProduceResponseTopicPartition

	form       form
	conversion conversion
	buffer     *buffer // nil unless its form is converted

	topicID      uint64 // of Partition
	appendTime   bool   // its topic has log_append_time
	oldest       bool   // its producer will send no earlier batch again
	mayOvertake  bool   // earlier batches may still be in flight at another gateway
	ownEpoch     bool   // its transaction has an epoch of its own, and so began with sequence 0
	numbering    numbering
	from         identity
	first, count uint32 // its native sequence, and its records
	attempts
}

// numbering says who gave a batch its sequence number.
type numbering uint8

const (
	unnumbered numbering = iota
	byClient
	byGateway
)

func newProducerID() int64 { return 1 + rand.Int64N(math.MaxInt64) }

func (c *conn) initProducerID(ctx context.Context, q *kmsg.InitProducerIDRequest, r *kmsg.InitProducerIDResponse) error {
	if q.TransactionalID != nil && *q.TransactionalID != "" {
		c.initTransactions(ctx, q, r)
	} else {
		r.ProducerID, r.ProducerEpoch = newProducerID(), 0
	}
	return nil
}

// publication is a Produce request in progress.
type publication struct {
	x        *exchange
	broker   *broker
	producer *producer
	patience patience
	response *kmsg.ProduceResponse
	refusal  error // the first one

	transaction    string // its transactional ID; empty = none
	addsPartitions bool   // the client leaves adding them to the transaction to the gateway
}

func (c *conn) produce(ctx context.Context, q *kmsg.ProduceRequest, r *kmsg.ProduceResponse) (finish, error) {
	named, size := 0, 0
	for _, t := range q.Topics {
		named += len(t.Partitions)
		for _, in := range t.Partitions {
			size += len(in.Records)
		}
	}
	if named > maxLines {
		return nil, refuse(kerr.InvalidRequest, "a Produce request names %d partitions, and the limit is %d", named, maxLines)
	}
	c.choosePool(ctx, size)
	if c.producer.disturbed.Load() || len(c.producer.lines) > maxLines {
		c.unanswered.Wait()
		c.producer.restart()
	}
	if err := c.producer.upgrade.renew(ctx, c.broker); err != nil {
		return nil, err
	}
	p := &publication{x: c.request, broker: c.broker, producer: &c.producer, response: r, patience: c.patience(ctx, q.TimeoutMillis)}
	if q.TransactionID != nil {
		p.transaction, p.addsPartitions = *q.TransactionID, q.Version >= produceAddsVersion
	}
	batches := p.list(q)
	p.open(ctx, batches)
	var ready []*batch
	held := 0 // bytes of the runs in ready
	for _, b := range batches {
		if b.line != nil {
			b.err = p.convert(ctx, b)
		}
		if b.err != nil {
			p.answer(b)
			continue
		}
		c.producer.pooling.observe(b)
		ready = append(ready, b)
		if held += cap(b.Bytes); held > maxConverted {
			c.unanswered.Wait()
			p.addAhead(ctx, ready)
			send(ctx, ready)
			p.complete(ctx, ready)
			for _, b := range ready {
				p.releaseRun(b)
			}
			ready, held = nil, 0
		}
	}
	p.addAhead(ctx, ready)
	send(ctx, ready)
	return func() error {
		p.complete(ctx, ready)
		if q.Acks == 0 { // closing the connection is the only way to tell
			return p.refusal
		}
		return nil
	}, nil
}

// releaseRun returns the memory of a batch that has been answered, before its request ends.
func (p *publication) releaseRun(b *batch) {
	if b.buffer != nil {
		p.x.giveBack(b.buffer)
	}
	b.buffer, b.Bytes = nil, nil // the request's list of batches would keep them alive
}

// list returns the batches of a request, and gives each its place in the response and its line or an error.
func (p *publication) list(q *kmsg.ProduceRequest) (batches []*batch) {
	var refusal error
	if q.Version < 3 {
		refusal = refuse(kerr.UnsupportedForMessageFormat, "version %d of Produce is not supported; configure the client for Kafka 0.11 or later", q.Version)
	} else if q.Acks < -1 || q.Acks > 1 {
		refusal = refuse(kerr.InvalidRequiredAcks, "acks is %d, and must be -1, 0 or 1", q.Acks)
	}
	p.producer.requests++
	if p.producer.lines == nil {
		p.producer.lines = map[partitionName]*line{}
		p.producer.topics = map[string]readSettings{}
	}
	for _, t := range q.Topics {
		responses := make([]kmsg.ProduceResponseTopicPartition, len(t.Partitions))
		p.response.Topics = append(p.response.Topics, kmsg.ProduceResponseTopic{Topic: t.Topic, Partitions: responses})
		for i, in := range t.Partitions {
			responses[i].Default() // kmsg would send a zero CurrentLeader, which crashes clients before version 10
			b := &batch{name: partitionName{t.Topic, in.Partition}, records: in.Records, response: &responses[i]}
			batches = append(batches, b)
			if b.err = refusal; b.err == nil {
				b.err = checkTopic(t.Topic)
			}
			if b.err != nil {
				continue
			}
			if b.line = p.producer.lines[b.name]; b.line == nil {
				b.line = &line{}
				p.producer.lines[b.name] = b.line
			}
			if b.line.request == p.producer.requests {
				b.err = refuse(kerr.InvalidRequest, "the request names the partition twice")
			}
			b.line.request = p.producer.requests
		}
	}
	return batches
}

// convert numbers a batch and makes its run. It only records the arrival of one that has already failed.
func (p *publication) convert(ctx context.Context, b *batch) error {
	in, err := readBatch(b.records)
	b.oldest = b.line.arrive(&in, err == nil)
	if err = cmp.Or(b.err, err); err != nil {
		return err
	}
	idempotent := in.ProducerID > 0 // another producer may not retry, or not in order
	if idempotent && p.x.conn.redirectsBatch(ctx, b, producerOf(&in)) {
		// While the partition is open, a failure of its leader would close the client's connection to this gateway.
		p.x.conn.unanswered.Wait()
		b.line.partition.Close()
		b.line.partition = nil
		return errRedirected
	}
	if err := p.enterTransaction(b, &in); err != nil {
		return err
	}
	l, number := b.line, new(protocol.Prelude)
	if l.configs.maxBatch > 0 && len(b.records) > l.configs.maxBatch {
		return refuse(kerr.MessageTooLarge, "the batch has %d bytes, and the topic's %s is %d", len(b.records), maxMessageBytes, l.configs.maxBatch)
	}
	if l.unnumbered.Load() {
		p.x.conn.unanswered.Wait()
		if l.failed != nil {
			return l.failed
		}
		l.own = numberOf(newProducerID(), 0)
	}
	switch {
	case idempotent:
		if fresh := numberOf(in.ProducerID, in.ProducerEpoch); fresh.ProducerID != l.client.ProducerID || fresh.ProducerEpoch != l.client.ProducerEpoch {
			l.client = fresh
			l.client.FirstSequence = uint32(in.FirstSequence)
		}
		l.client.FirstSequence = nearest(uint32(in.FirstSequence), l.client.FirstSequence)
		b.numbering, number = byClient, &l.client
		b.mayOvertake = !b.oldest && p.x.conn.server.followsLeaders()
	case l.own.ProducerID != 0:
		b.numbering, number = byGateway, &l.own
	}
	b.Partition, b.first, b.count = l.partition, number.FirstSequence, uint32(in.NumRecords)
	b.from, b.topicID = identity{number.ProducerID, number.ProducerEpoch}, l.topicID
	b.codec, b.appendTime = codec(in.Attributes&codecBits), l.partition.Items&protocol.OpenedLogAppendTime != 0
	if err := p.makeRun(ctx, b, &in); err != nil {
		return err
	}
	b.response.LogStartOffset = int64(l.partition.Start)
	number.FirstSequence += b.count
	l.unnumbered.Store(b.numbering == unnumbered)
	return nil
}

// makeRun chooses the form of a numbered batch, and makes its run.
func (p *publication) makeRun(ctx context.Context, b *batch, in *kmsg.RecordBatch) (err error) {
	l := b.line
	b.conversion = conversion{
		layout:     l.layoutFor(b.codec),
		maxMessage: int(l.partition.MaxMessage),
		keep:       extras{time: !b.appendTime, nulls: p.producer.upgrade.complete},
		bounds:     l.configs.bounds,
	}
	pooled := p.producer.pooling.link != nil // only a conversion shows whether the batch would delay the other members
	if !pooled && l.sendsUnchanged(b.records) {
		b.form = unchanged
		b.enclose()
		return nil
	}
	if b.buffer, err = p.x.toRun(ctx, in, b.prelude(), b.conversion); err != nil {
		return err
	}
	b.Bytes = b.buffer.bytes
	b.Flags |= b.conversion.sizeFlags(b.codec, len(b.records), b.Bytes)
	return nil
}

func numberOf(id int64, epoch int16) protocol.Prelude {
	return protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: uint64(id), ProducerEpoch: uint16(epoch)}
}

func send(ctx context.Context, batches []*batch) {
	runs := make([]*native.Outgoing, len(batches))
	for i, b := range batches {
		runs[i] = &b.Outgoing
	}
	native.Send(ctx, runs)
}

// answer puts the outcome of a batch into the response.
func (p *publication) answer(b *batch) {
	r := b.response
	r.Partition, r.BaseOffset, r.LogAppendTime = b.name.partition, b.offset, -1
	if b.err == nil {
		p.x.conn.server.counters.batches[b.form].Add(1)
		if b.appendTime {
			r.LogAppendTime = time.Now().UnixMilli() // an acknowledgement does not state the time of the append
		}
		return
	}
	if !kafkaError(b.err).Retriable {
		p.x.conn.warn("refused a batch of a Kafka producer", "topic", b.name.topic, b.err)
	}
	if p.refusal == nil {
		p.refusal = b.err
	}
	r.ErrorCode, r.ErrorMessage, r.BaseOffset = errorCode(b.err), errorMessage(b.err), -1
	if r.ErrorCode != kerr.UnknownProducerID.Code { // Java's client starts a new epoch only if it is told the log start
		r.LogStartOffset = -1
	}
	if e, ok := errors.AsType[*recordError](b.err); ok {
		r.ErrorRecords = []kmsg.ProduceResponseTopicPartitionErrorRecord{{RelativeOffset: e.index, ErrorMessage: errorMessage(e.cause)}}
	}
}

// restart ends a disturbance. No request is in flight.
func (p *producer) restart() {
	p.disturbed.Store(false)
	if len(p.lines) > maxLines {
		p.close()
	}
	for _, l := range p.lines {
		if !l.disturbed {
			continue
		}
		l.partition.Close()
		l.partition, l.disturbed, l.failed, l.client.FirstSequence = nil, false, nil, l.next
		if l.own.ProducerID == 0 {
			continue
		}
		// A new epoch starts at 0 whatever became of the last batches, and fences any that is still on its way.
		if l.own.ProducerEpoch, l.own.FirstSequence = l.own.ProducerEpoch+1, 0; l.own.ProducerEpoch == math.MaxUint16 {
			l.own = numberOf(newProducerID(), 0)
		}
	}
}

// closeNoticeWait bounds how long the end of a connection waits for partitions to forget the gateway's producers.
const closeNoticeWait = time.Second

func (p *producer) close() {
	ctx, cancel := context.WithTimeout(context.Background(), closeNoticeWait)
	defer cancel()
	for _, l := range p.lines {
		if l.ownIsDone() {
			_ = l.partition.CloseProducer(ctx, l.own.ProducerID) // otherwise it is forgotten later
		}
		l.partition.Close()
	}
	p.lines, p.topics = nil, nil
}

// ownIsDone reports whether every batch that the gateway has numbered was stored at its first attempt, so that none can
// still arrive. No request is in flight. An idempotent client's ID is never done: it may retry on a new connection.
func (l *line) ownIsDone() bool {
	first := identity{id: l.own.ProducerID} // a disturbance begins a new epoch
	return first.id != 0 && l.own.ProducerEpoch == 0 && !l.disturbed && l.stored == first && l.next == l.own.FirstSequence
}
