package client

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// NoOffset is the offset in the Ack of a message that was sent with level none.
const NoOffset = ^uint64(0)

// Header is a name and value attached to a message. The name is at most 255 bytes. A message's headers are
// at most 65,535 bytes in total, counting 3 extra bytes for each.
type Header struct {
	Name  string
	Value []byte
}

// SetHeader gives the message one header of that name, replacing any that it has. It does not change the
// slice that Headers refers to.
func (m *Message) SetHeader(name string, value []byte) {
	others := slices.DeleteFunc(slices.Clone(m.Headers), func(h Header) bool { return h.Name == name })
	m.Headers = append(others, Header{name, value})
}

// PartitionRef is a choice of partition; the zero value leaves it to the producer.
type PartitionRef struct{ n uint64 } // number + 1; 0 = none chosen

// Partition chooses partition n for a message that is published.
//
// To consume one partition, use [OfPartition] for a read and [QueuePartition] for a queue. [TopicPartitions] sets
// how many partitions a topic has.
func Partition(n uint32) PartitionRef { return PartitionRef{uint64(n) + 1} }

// Number returns the partition, and whether one was chosen.
func (p PartitionRef) Number() (n uint32, chosen bool) {
	if p.n == 0 {
		return 0, false
	}
	return uint32(p.n - 1), true
}

// orZero returns the chosen partition, or 0 if there is none.
func (p PartitionRef) orZero() uint32 {
	n, _ := p.Number()
	return n
}

// Message is what a producer sends. A nil Key means no key, and a nil Value is a tombstone.
//
// Unless Partition is set, messages with equal keys go to the same partition (see TopicKeyHash and KeyHash).
// Messages without a key are routed by their ID. Without either they go to one partition for a batch, then
// to the next.
//
// A message with Delay or DeliverAt is scheduled: it is invisible and has no offset until it is due. Its Ack has a
// ticket with which to cancel, reschedule or release it.
type Message struct {
	Topic     string
	Partition PartitionRef
	Lane      Lane
	Key       []byte
	Value     []byte
	Headers   []Header

	// Delay is how long the message waits, counted from Send or Async. It is at most protocol.MaxDelay.
	Delay time.Duration

	// DeliverAt is when the message is due, if Delay is 0. It is at most protocol.MaxDelay ahead. The zero
	// time, or a past time, means immediately.
	DeliverAt time.Time

	// TTL is how long queues may deliver the message after it is due, rounded up to a millisecond. 0 uses
	// the topic's setting.
	TTL time.Duration

	// ID is an optional idempotency key of at most protocol.MaxID bytes. Within the topic's id_window (10 minutes
	// by default), a repeat gets the first message's position and Ack.Duplicate. The same ID with other content
	// fails with an *IDConflictError. See docs/reference/producers.md.
	ID string
}

// Ack reports where a message was stored and how durable it is.
type Ack struct {
	Topic     string
	Partition uint32
	Level     protocol.Level // the durability level reached
	Offset    uint64         // for a batch, of its first record; NoOffset with level none; 0 if scheduled
	Ticket    uint64         // the ID of a scheduled message (the index of its SCHEDULE record), or 0
	Duplicate bool           // an earlier attempt, or a message with the same ID, was stored; Offset and Ticket refer to that
	Cancelled bool           // only in IDConflictError.First: that message was cancelled, while it was delayed or in a queue
}

// Scheduled reports whether the message is delayed, and so has a ticket instead of an offset.
func (a Ack) Scheduled() bool { return a.Ticket != 0 }

// String returns topic/partition@offset, topic/partition#ticket for a scheduled message, or
// topic/partition if there is neither.
func (a Ack) String() string {
	switch {
	case a.Scheduled():
		return protocol.Ticket{Topic: a.Topic, Partition: a.Partition, Index: a.Ticket}.String()
	case a.Offset == NoOffset:
		return fmt.Sprintf("%s/%d", a.Topic, a.Partition)
	}
	return protocol.Address{Topic: a.Topic, Partition: a.Partition, Offset: a.Offset}.String()
}

// Batch is a DATA frame that the caller fills, for programs that produce hundreds of records at once. The
// zero value is ready to use, and its memory is reused.
//
// A Batch is not safe for concurrent use. Add copies its arguments. AsyncBatch empties the batch, which
// can then be refilled immediately.
type Batch struct {
	frame   protocol.Batch
	headers protocol.Headers
}

// Add appends a record; a nil key means none, a nil value a tombstone.
//
// Errors: those of protocol.Batch.Add, and the batch is unchanged.
func (b *Batch) Add(key, value []byte, headers ...Header) error {
	if len(headers) == 0 && b.frame.Len() > 0 {
		return b.frame.Add(key, value, nil)
	}
	var err error
	if b.headers, err = appendHeaders(b.headers[:0], headers); err != nil {
		return err
	}
	if b.frame.Len() == 0 {
		b.frame.Prelude = protocol.Prelude{Flags: protocol.FlagProducer} // reserves room for the sequence number
	}
	return b.frame.Add(key, value, b.headers)
}

// Len is the number of records.
func (b *Batch) Len() int { return b.frame.Len() }

// Size is the length in bytes of the frame.
func (b *Batch) Size() int { return b.frame.Size() }

// Reset empties the batch and keeps its memory.
func (b *Batch) Reset() { b.frame.Reset() }

// appendHeaders appends headers to dst in their wire encoding.
func appendHeaders(dst protocol.Headers, headers []Header) (protocol.Headers, error) {
	for i := range headers {
		var err error
		if dst, err = dst.Append(headers[i].Name, headers[i].Value); err != nil {
			return dst, err
		}
	}
	return dst, nil
}

// headersSize returns the encoded size of headers in bytes.
func headersSize(headers []Header) (n int) {
	for i := range headers {
		n += 3 + len(headers[i].Name) + len(headers[i].Value)
	}
	return n
}

// check validates a message against the limits of the protocol.
func (m *Message) check() error {
	if len(m.Key) > protocol.MaxKey {
		return &protocol.Error{Code: protocol.TooLarge, Detail: "key", Actual: uint64(len(m.Key)), Limit: protocol.MaxKey, Setting: "key"}
	}
	for i := range m.Headers {
		if n := len(m.Headers[i].Name); n > protocol.MaxHeaderName {
			return &protocol.Error{Code: protocol.TooLarge, Detail: "header name", Actual: uint64(n), Limit: protocol.MaxHeaderName, Setting: "header_name"}
		}
	}
	if n := headersSize(m.Headers); n > protocol.MaxHeaders {
		return &protocol.Error{Code: protocol.TooLarge, Detail: "headers", Actual: uint64(n), Limit: protocol.MaxHeaders, Setting: "headers"}
	}
	if m.Partition.n > protocol.MaxPartitions {
		return badPartition(m.Topic, m.Partition.orZero())
	}
	return nil
}

func badPartition(topic string, n uint32) error {
	return &protocol.Error{Code: protocol.UnknownPartition, Detail: fmt.Sprintf("%s/%d", topic, n),
		Actual: uint64(n), Limit: protocol.MaxPartitions - 1, Setting: "partitions_per_topic"}
}

// Validate returns the error that any producer would return for the message if it were sent at now, or nil. It does
// not know the topic's own limits or schema.
func (m Message) Validate(now time.Time) error {
	if err := cmp.Or(protocol.ValidClientTopic(m.Topic), m.check(), m.checkID()); err != nil {
		return err
	}
	if size := m.size(); size > protocol.MaxMessageBytes {
		return tooLargeForAnyTopic(size)
	}
	_, err := m.attributes(now)
	return err
}

// size returns the bytes of key, headers and value, which max_message_bytes limits.
func (m *Message) size() int {
	n := len(m.Key) + len(m.Value)
	if len(m.Headers) > 0 {
		n += headersSize(m.Headers)
	}
	if m.ID != "" {
		n += m.idSize()
	}
	return n
}

func tooLarge(size int, limit uint32) error {
	return &protocol.Error{Code: protocol.TooLarge, Detail: "message", Actual: uint64(size), Limit: uint64(limit), Setting: "max_message_bytes"}
}

// tooLargeForAnyTopic is the error of a check that does not know the topic's own limit.
func tooLargeForAnyTopic(size int) error {
	return &protocol.Error{Code: protocol.TooLarge, Detail: "message is too large for any topic, even with the highest max_message_bytes",
		Actual: uint64(size), Limit: protocol.MaxMessageBytes, Setting: "max_message_bytes", Hint: "the topic's own limit may be lower"}
}

// recordOverhead is the size of a record without its key, headers and value, in bytes.
var recordOverhead = protocol.RecordSize(nil, nil, nil)

// entry is the recipient of one record's outcome: a callback, a waiting Send, or neither.
type entry struct {
	fn func(Ack, error)
	w  *waiter

	emitted      bool // it was published with a HandlerContext of its topic
	onlyObserved bool // fn only serves AfterSend, so Flush must still report a failure
}

// waiter receives the outcome for a blocked Send or SendBatch.
type waiter struct {
	result chan outcome // capacity 1

	// The pipeline's last error and its partition. They are set if the message is withdrawn during a backoff.
	pausedBy  error
	partition uint32
}

const maxSpareWaiters = 4096 // per producer; concurrent Sends beyond it allocate

type outcome struct {
	ack Ack
	err error
}

// batch is one DATA frame of a pipeline, with the recipients of its outcome. It is open, queued, in flight and finally
// resolved; see pipeline.
//
// Ownership: the pipeline, under Producer.mu; frame and sealed belong to the connection's write
// goroutine while the batch is in flight.
type batch struct {
	frame           protocol.Batch
	attr            attributes     // common to all records
	sealed          protocol.Frame // nil = not yet sealed
	entries         []entry        // by record index; records beyond its length have no recipient
	entrySlot       wire.Slot[entry]
	batchFn         func(Ack, error) // the callback of AsyncBatch, called once for all records
	onlyObserved    bool             // of batchFn; see entry.onlyObserved
	hasCallback     bool             // batchFn or an entry has a callback
	oneWaiter       bool             // from SendBatch: the only entry stands for all records
	userBuilt       bool             // the application filled the batch, so it is stored or refused whole
	emitted         bool             // a queue's handler published one of its messages; see entry.emitted
	records         int
	largest         int    // no message that put added has more bytes
	bytes           int    // reserved in the producer's budget
	created         int64  // ns of the producer's clock
	flushEpoch      uint32 // parity of the flush epoch
	maybeStored     bool   // an attempt had an unknown outcome, so the batch may be in the log
	checksumRetried bool   // it was refused once with BAD_CHECKSUM; a second refusal is final
	topicRetried    bool   // it was refused once with UNKNOWN_TOPIC; a second refusal is final
	isolated        bool   // it is sent in its own run, to find the bad batch of a refused run
	abandoned       bool   // its recipients were given an error; only the frame is still in use

	presealed  bool   // sealed was encoded early, with the sequence number that preseal predicted
	numbered   bool   // firstSeq is assigned
	firstSeq   uint32 // sequence number of the first record
	runOrdinal uint32 // identifies the run in which the batch was first sent

	lostInLargeRun bool // a connection has ended while the batch was in flight in a large run
	resendInParts  bool // it is numbered, and its large run is sent again in runs of the usual size

	// the result
	base      uint64
	ticket    uint64 // of a scheduled batch
	level     protocol.Level
	duplicate bool
	storedIn  uint32 // the partition of a duplicate's original
	err       error

	unreported  int  // failed records without a recipient
	growsBuffer bool // the broker has acknowledged it, and it counts for bufferGrowth
	aborted     bool // Close failed the batch, and counts all of its records as undelivered
}

// put appends a validated message to the batch's frame. e says who gets the message's outcome, and bytes is the buffer
// space that the message has reserved. Recipients are stored by record index, but only up to the last record that has
// one, so that messages without callbacks cost nothing.
func (b *batch) put(m *Message, headers protocol.Headers, e entry, bytes int) error {
	if err := b.frame.Add(m.Key, m.Value, headers); err != nil {
		return err
	}
	if e.fn != nil || e.w != nil {
		for len(b.entries) < b.records { // earlier records have no recipient
			b.entries = b.entrySlot.Append(b.entries, entry{})
		}
		b.entries = b.entrySlot.Append(b.entries, e)
		b.hasCallback = b.hasCallback || e.fn != nil
	}
	b.records++
	b.largest = max(b.largest, len(m.Key)+len(headers)+len(m.Value)) // lets hasOversized skip decoding the records
	b.bytes += bytes
	return nil
}

// size is the length of the frame in bytes.
func (b *batch) size() int {
	if b.sealed != nil {
		return len(b.sealed)
	}
	return b.frame.Size()
}

// seal encodes the frame for the wire, unless that is done. A frame reserves room for a sequence number, which is left
// out if the batch has neither a number nor IDs.
func (b *batch) seal() {
	switch {
	case b.sealed != nil:
	case b.numbered, b.attr.ids:
		b.sealed = b.frame.Seal()
	default:
		b.sealed = b.frame.SealUnnumbered()
	}
}

// remove rebuilds the frame without the records [from, to), and returns those records and their reserved bytes. The
// batch must not be in flight. It serves to withdraw a cancelled message, and to split a batch after a schema violation.
func (b *batch) remove(from, to int) (removed protocol.Batch, bytes int) {
	left := protocol.Batch{Prelude: b.frame.Prelude}
	removed.Prelude = b.frame.Prelude
	if b.sealed == nil {
		b.sealed = b.frame.Seal()
	}
	it := protocol.Records(b.sealed)
	for n := 0; it.Next(); n++ {
		into, r := &left, &it.Record
		if from <= n && n < to {
			into, bytes = &removed, bytes+protocol.RecordSize(r.Key, r.Value, r.Headers)
		}
		if err := into.Add(r.Key, r.Value, r.Headers); err != nil {
			panic("client: a record does not fit its source frame: " + err.Error())
		}
	}
	bytes = min(bytes, b.bytes)
	b.frame, b.sealed, b.records, b.bytes = left, nil, b.records-(to-from), b.bytes-bytes
	b.entries = slices.Delete(b.entries, min(from, len(b.entries)), min(to, len(b.entries)))
	return removed, bytes
}

// reset makes the batch ready to be filled again.
func (b *batch) reset() {
	b.frame.Reset()
	clear(b.entries)
	*b = batch{frame: b.frame, entries: b.entries[:0]}
}

// produceRun is the consecutive batches that are sent under one PRODUCE header. Either all are scheduled or none is.
type produceRun struct {
	wire.Run
	batches   []*batch // one for each frame of Run
	batchSlot wire.Slot[*batch]
	sentAt    int64 // by the producer's clock
	bytes     int   // that its batches have reserved in the producer's budget
	large     bool  // it is above the usual size; see runSizer
	alone     bool  // no other run was in flight when it was sent

	codecs     uint32  // the bits of wire.TopicRules.Compress that apply
	maxMessage int     // the topic's limit in bytes; 0 = unknown, or left to the broker
	compressed *[]byte // the buffer for its compressed frames, or nil
}

// seal encodes the run's batches as frames for the wire, compressed if the topic asks for that. A batch with a message
// above the topic's size limit stays uncompressed, so that the broker refuses it.
func (r *produceRun) seal() {
	r.Size = 0
	for _, b := range r.batches {
		b.seal()
		// The broker accepts a larger message in a small LZ4 frame, as Kafka does. It refuses an uncompressed one.
		if r.codecs != 0 && !b.hasOversized(r.maxMessage) {
			r.Add(r.compress(b.sealed))
		} else {
			r.Add(b.sealed)
		}
	}
}

// scheduled reports whether the run's messages are delayed.
func (r *produceRun) scheduled() bool { return r.batches[0].attr.deliverAt != 0 }

// reset makes the run ready to be filled again.
func (r *produceRun) reset() {
	clear(r.batches)
	r.batches, r.bytes = r.batches[:0], 0
	r.releaseCompressed()
	r.Reset()
}

// clone copies a message and its bytes.
func (m *Message) clone() Message {
	c := *m
	c.Key, c.Value = bytes.Clone(m.Key), bytes.Clone(m.Value)
	if len(m.Headers) > 0 {
		c.Headers = make([]Header, len(m.Headers))
		for i, h := range m.Headers {
			c.Headers[i] = Header{h.Name, bytes.Clone(h.Value)}
		}
	}
	return c
}
