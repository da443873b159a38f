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

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

// A frame is the broker's stored form of a batch of messages. A run is a sequence of frames that the broker appends
// whole or not at all.

const (
	maxWriters   = 4096     // partitions that a connection keeps open for publishing
	maxConverted = 16 << 20 // bytes of a request's runs beyond which they are stored before more are converted
)

type partitionName struct {
	topic     string
	partition int32
}

// producer is the publishing state of a connection.
//
// Two goroutines work on Produce requests, so that a client can have several in flight. The reader of the connection
// converts and sends each batch at once. The finisher (conn.finishAll) waits for the broker's answers in order, and
// resends what the broker did not store (see produce_retry.go). Every batch that can be in flight behind another has a
// sequence number, so the broker refuses it if the earlier one is missing.
type producer struct {
	writers  map[partitionName]*partitionWriter
	topics   map[string]readSettings // the latest of each topic in writers
	requests uint64                  // counts the Produce requests
	pooling  pooling

	// needsRestart means that a batch was not stored at the first attempt. Later batches would only be refused for their
	// sequence, so the reader lets all requests finish and calls restart before it starts another.
	needsRestart atomic.Bool
}

// partitionWriter is a connection's state for one partition to which it publishes: the open partition, the topic's
// settings, and the sequence numbers that keep the batches in order when some have to be resent.
type partitionWriter struct {
	// These belong to the reader.
	partition *native.Partition // nil = not open
	topicID   uint64            // of partition
	configs   produceConfigs    // of its topic
	changes   uint64            // Server.topicChanges when its settings were read
	request   uint64            // the number of the last request that named the partition
	client    protocol.Prelude  // the number that an idempotent producer's next batch should have
	gateway   protocol.Prelude  // the number that the gateway gives the next batch of a producer without idempotence
	last      arrival
	redirect  redirect
	added     producerEpoch // the last epoch to whose transaction the gateway has added the partition

	unnumbered    atomic.Bool  // a batch without a number is in flight
	convertsUntil atomic.Int64 // Unix ns; see refusalPause

	// These belong to the finisher, and to the reader while no request is in flight.
	needsRestart bool  // see producer.needsRestart
	failed       error // the client will send a batch again after this error
	progress
	inDoubt doubtfulBatches

	// The error, producer and sequence of a refused batch that an idempotent producer may send again. The batches
	// that the producer had sent behind that one get the same error.
	retry         error
	retryFrom     producerEpoch
	retrySequence uint32
}

// producerEpoch is a producer ID with its epoch. Sequence numbers count within one such pair.
type producerEpoch struct {
	id    uint64
	epoch uint16
}

// batch is the records of one partition in a Produce request.
type batch struct {
	native.Outgoing
	name     partitionName
	writer   *partitionWriter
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
	from         producerEpoch
	first, count uint32 // its native sequence, and its records
	attempts
}

// numbering says who gave a batch its sequence number. An idempotent client numbers its own batches. The gateway
// numbers those of another client once that has several in flight to a partition, because a retry could then reorder
// them.
type numbering uint8

const (
	unnumbered numbering = iota
	byClient
	byGateway
)

func newProducerID() int64 { return 1 + rand.Int64N(math.MaxInt64) }

// initProducerID gives a producer its ID. Without a transactional ID that is a random number, so the broker is not
// asked.
func (c *conn) initProducerID(ctx context.Context, q *kmsg.InitProducerIDRequest, r *kmsg.InitProducerIDResponse) error {
	if q.TransactionalID != nil && *q.TransactionalID != "" {
		c.initTransactions(ctx, q, r)
	} else {
		r.ProducerID, r.ProducerEpoch = newProducerID(), 0
	}
	return nil
}

// produceCall is a Produce request in progress.
type produceCall struct {
	x        *exchange
	broker   *broker
	producer *producer
	retries  retrier
	response *kmsg.ProduceResponse
	refusal  error // the first one

	transaction    string // its transactional ID; empty = none
	addsPartitions bool   // the client leaves adding them to the transaction to the gateway
}

// produce starts a Produce request: it opens the partitions, converts each batch to a run, and sends the runs to the
// broker. The function that it returns waits for the results and fills in the response.
func (c *conn) produce(ctx context.Context, q *kmsg.ProduceRequest, r *kmsg.ProduceResponse) (finish, error) {
	named, size := 0, 0
	for _, t := range q.Topics {
		named += len(t.Partitions)
		for _, in := range t.Partitions {
			size += len(in.Records)
		}
	}
	if named > protocol.MaxHandles {
		return nil, refuse(kerr.InvalidRequest, "a Produce request names %d partitions, and the limit is %d", named, protocol.MaxHandles)
	}
	c.choosePool(ctx, size)
	// After a batch was not stored at once, later ones would be refused for their sequence. So let the requests in
	// flight finish, and repair the writers. They are closed if there are too many, or if the broker's limit on handles
	// might leave no room for this request.
	tooMany := len(c.producer.writers) > min(maxWriters, protocol.MaxHandles-named)
	if c.producer.needsRestart.Load() || tooMany {
		c.unanswered.Wait()
		if tooMany {
			c.producer.close()
		}
		c.producer.restart()
	}
	p := &produceCall{x: c.request, broker: c.broker, producer: &c.producer, response: r, retries: c.retrier(ctx, q.TimeoutMillis)}
	if q.TransactionID != nil {
		p.transaction, p.addsPartitions = *q.TransactionID, q.Version >= produceAddsVersion
	}
	batches := p.listBatches(q)
	p.openWriters(ctx, batches)
	// Convert the batches. One that fails is answered at once, and the others are collected in ready.
	var ready []*batch
	held := 0 // bytes of the runs in ready
	for _, b := range batches {
		if b.writer != nil {
			b.err = p.convert(ctx, b)
		}
		if b.err != nil {
			p.answer(b)
			continue
		}
		c.producer.pooling.observe(b)
		ready = append(ready, b)
		held += cap(b.Bytes)
		// Decompression has made the request large, so the runs so far are stored now, and their memory is freed.
		if held > maxConverted {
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
		if q.Acks == 0 { // there is no response, so only closing the connection can report an error
			return p.refusal
		}
		return nil
	}, nil
}

// releaseRun returns the memory of a batch that has been answered, before its request ends.
func (p *produceCall) releaseRun(b *batch) {
	if b.buffer != nil {
		p.x.giveBack(b.buffer)
	}
	b.buffer, b.Bytes = nil, nil // the request's list of batches would keep them alive
}

// listBatches returns the batches of a request, and adds an entry for each to the response. Each batch gets the writer
// of its partition, or an error if the request is invalid.
func (p *produceCall) listBatches(q *kmsg.ProduceRequest) (batches []*batch) {
	var refusal error
	// These versions carry the message formats before Kafka 0.11.
	if q.Version < 3 {
		refusal = refuse(kerr.UnsupportedForMessageFormat, "version %d of Produce is not supported; configure the client for Kafka 0.11 or later", q.Version)
	} else if q.Acks < -1 || q.Acks > 1 {
		refusal = refuse(kerr.InvalidRequiredAcks, "acks is %d, and must be -1, 0 or 1", q.Acks)
	}
	// Each writer notes the number of the last request that named it, which reveals a partition that is named twice.
	p.producer.requests++
	if p.producer.writers == nil {
		p.producer.writers = map[partitionName]*partitionWriter{}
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
			if b.writer = p.producer.writers[b.name]; b.writer == nil {
				b.writer = &partitionWriter{}
				p.producer.writers[b.name] = b.writer
			}
			if b.writer.request == p.producer.requests {
				b.err = refuse(kerr.InvalidRequest, "the request names the partition twice")
			}
			b.writer.request = p.producer.requests
		}
	}
	return batches
}

// convert validates a batch and builds its run, the frames that carry it to the broker. It also decides the batch's
// sequence number: an idempotent producer's own, or one from the gateway once another producer has several batches in
// flight, so that retries cannot reorder them. A batch is refused here if its producer should move to another gateway.
//
// If the batch has failed already, convert only records that it arrived, which tells whether a later batch is a retry.
func (p *produceCall) convert(ctx context.Context, b *batch) error {
	in, err := readBatch(b.records)
	b.oldest = b.writer.arrive(&in, err == nil)
	if err = cmp.Or(b.err, err); err != nil {
		return err
	}
	// Only an idempotent producer can be sent to another gateway. Any other may not retry, or not in order.
	idempotent := in.ProducerID > 0
	if idempotent && p.x.conn.redirectsBatch(ctx, b, producerOf(&in)) {
		// While the partition is open, a failure of its leader would close the client's connection to this gateway.
		p.x.conn.unanswered.Wait()
		b.writer.partition.Close()
		b.writer.partition = nil
		return errRedirected
	}
	if err := p.enterTransaction(b, &in); err != nil {
		return err
	}
	// number will point to the sequence counter that the batch uses. It stays a dummy for an unnumbered batch.
	w, number := b.writer, new(protocol.Prelude)
	if w.configs.maxBatch > 0 && len(b.records) > w.configs.maxBatch {
		return refuse(kerr.MessageTooLarge, "the batch has %d bytes, and the topic's %s is %d", len(b.records), maxMessageBytes, w.configs.maxBatch)
	}
	if w.unnumbered.Load() {
		// This batch could overtake the one in flight, which has no number. Wait for that one, and number the
		// producer's batches from now on, so that they need not wait.
		p.x.conn.unanswered.Wait()
		if w.failed != nil {
			return w.failed
		}
		w.gateway = numberOf(newProducerID(), 0)
	}
	switch {
	case idempotent:
		// A new producer or epoch restarts the counter at the batch's sequence.
		if fresh := numberOf(in.ProducerID, in.ProducerEpoch); fresh.ProducerID != w.client.ProducerID || fresh.ProducerEpoch != w.client.ProducerEpoch {
			w.client = fresh
			w.client.FirstSequence = uint32(in.FirstSequence)
		}
		// Kafka's sequences have 31 bits and the broker's 32, so the top bit is taken from the counter; see topBit.
		w.client.FirstSequence = nearest(uint32(in.FirstSequence), w.client.FirstSequence)
		b.numbering, number = byClient, &w.client
		b.mayOvertake = !b.oldest && p.x.conn.server.followsLeaders()
	case w.gateway.ProducerID != 0:
		b.numbering, number = byGateway, &w.gateway
	}
	b.Partition, b.first, b.count = w.partition, number.FirstSequence, uint32(in.NumRecords)
	b.from, b.topicID = producerEpoch{number.ProducerID, number.ProducerEpoch}, w.topicID
	b.codec, b.appendTime = codec(in.Attributes&codecBits), w.partition.Items&protocol.OpenedLogAppendTime != 0
	if err := p.makeRun(ctx, b, &in); err != nil {
		return err
	}
	b.response.LogStartOffset = int64(w.partition.Start)
	number.FirstSequence += b.count
	w.unnumbered.Store(b.numbering == unnumbered)
	return nil
}

// makeRun decides in which form a batch goes to the broker. It stays unchanged if the topic can store it so, and
// otherwise its records are converted to frames.
func (p *produceCall) makeRun(ctx context.Context, b *batch, in *kmsg.RecordBatch) (err error) {
	w := b.writer
	b.conversion = conversion{
		layout:     w.layoutFor(b.codec),
		maxMessage: int(w.partition.MaxMessage),
		keepTime:   !b.appendTime,
		bounds:     w.configs.bounds,
	}
	pooled := p.producer.pooling.link != nil // only a conversion shows whether the batch would delay the other members
	if !pooled && w.sendsUnchanged(b.records) {
		b.form = unchanged
		return nil
	}
	if b.buffer, err = p.x.toRun(ctx, in, b.prelude(), b.conversion); err != nil {
		return err
	}
	b.Bytes = b.buffer.bytes
	b.Flags |= b.conversion.sizeFlags(b.codec, len(b.records), b.Bytes)
	return nil
}

// numberOf returns the frame prelude with a producer's ID and epoch and the sequence number 0, with which the broker
// detects duplicates and gaps.
func numberOf(id int64, epoch int16) protocol.Prelude {
	return protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: uint64(id), ProducerEpoch: uint16(epoch)}
}

// send sends the runs of batches. That of an unchanged batch is made for each attempt, because it depends on the
// batch's sequence and on the connection.
func send(ctx context.Context, batches []*batch) {
	runs := make([]*native.Outgoing, len(batches))
	for i, b := range batches {
		if b.form == unchanged {
			b.enclose()
		}
		runs[i] = &b.Outgoing
	}
	native.Send(ctx, runs)
}

// answer writes a batch's offset or error into its entry of the response, and counts a stored batch in the metrics. An
// error that the client will not retry is also logged. The request's first error is kept, because with acks=0 it closes
// the connection in place of a response.
func (p *produceCall) answer(b *batch) {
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

// restart prepares for new batches after some were not stored at the first attempt. Each affected writer will open its
// partition again, and continues after the last batch that was stored. No request is in flight.
func (p *producer) restart() {
	p.needsRestart.Store(false)
	for _, w := range p.writers {
		if !w.needsRestart {
			continue
		}
		w.partition.Close()
		w.partition, w.needsRestart, w.failed, w.client.FirstSequence = nil, false, nil, w.next
		// The rest applies only if the gateway numbers the batches itself, for a producer without idempotence.
		if w.gateway.ProducerID == 0 {
			continue
		}
		// A new epoch starts at 0 whatever became of the last batches, and fences any that is still on its way.
		if w.gateway.ProducerEpoch, w.gateway.FirstSequence = w.gateway.ProducerEpoch+1, 0; w.gateway.ProducerEpoch == math.MaxUint16 {
			w.gateway = numberOf(newProducerID(), 0)
		}
	}
}

// closeNoticeWait bounds how long the end of a connection waits for partitions to forget the gateway's producers.
const closeNoticeWait = time.Second

// close closes all writers. A partition remembers a limited number of producers, so close first tells it to forget the
// producer IDs that the gateway made up for this connection.
func (p *producer) close() {
	ctx, cancel := context.WithTimeout(context.Background(), closeNoticeWait)
	defer cancel()
	for _, w := range p.writers {
		if w.gatewayIDIsDone() {
			_ = w.partition.CloseProducer(ctx, w.gateway.ProducerID) // otherwise it is forgotten later
		}
		w.partition.Close()
	}
	p.writers, p.topics = nil, nil
}

// gatewayIDIsDone reports whether the partition may forget the producer ID that the gateway has made up for this
// writer. That is safe if every batch under the ID was stored at its first attempt, since no duplicate can then still
// arrive. The caller has no request in flight. An idempotent client's own ID is never given up, because the client may
// retry on a new connection.
func (w *partitionWriter) gatewayIDIsDone() bool {
	first := producerEpoch{id: w.gateway.ProducerID} // restart begins a new epoch
	return first.id != 0 && w.gateway.ProducerEpoch == 0 && !w.needsRestart && w.stored == first && w.next == w.gateway.FirstSequence
}
