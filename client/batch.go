package client

import (
	"bytes"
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
type PartitionRef struct{ n uint32 } // number + 1; 0 = none chosen

// Partition chooses partition n.
func Partition(n uint32) PartitionRef { return PartitionRef{n + 1} }

// Message is what a producer sends. A nil Key means no key, and a nil Value is a tombstone.
//
// Unless Partition is set, messages with equal keys go to the same partition (protocol.PartitionOf, or KeyHash).
// Messages without a key are routed by their ID. Without either they go to one partition for a batch, then
// to the next.
//
// A message with Delay or DeliverAt is scheduled: it is invisible and has no offset until it is due. Its
// Ack has a ticket with which to cancel, reschedule or release it. Times are taken from the caller's clock
// when the producer accepts the message, and the broker compares them with its own clock.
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

	// ID is an optional idempotency key of at most protocol.MaxID bytes. Within the topic's id_window (10
	// minutes by default), a partition stores one message for each ID, whichever process sends it. A repeat
	// gets the first message's position and Ack.Duplicate. The same ID with another key or value fails with an
	// *IDConflictError. Each partition has its own IDs: a message whose Key or Partition leads to another partition
	// is stored there. Cancelling a delayed message keeps its ID; see Ack.Cancelled and Client.CancelAndFreeID.
	// Readers get the ID from Record.MessageID.
	ID string
}

// Ack reports where a message was stored and how durable it is.
type Ack struct {
	Topic     string
	Partition uint32
	Level     protocol.Level // the durability level reached
	Offset    uint64         // for a batch, of its first record; NoOffset with level none; 0 if scheduled
	Ticket    uint64         // the ID of a scheduled message (the index of its SCHEDULE record), or 0
	Duplicate bool           // an earlier attempt, or a message with its ID, had stored it; Offset and Ticket are from then
	Cancelled bool           // with Duplicate: that earlier message was delayed and then cancelled, so nothing will be delivered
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
		b.frame.Prelude = protocol.Prelude{Flags: protocol.FlagProducer} // room for its number
	}
	return b.frame.Add(key, value, b.headers)
}

// Len is the number of records.
func (b *Batch) Len() int { return b.frame.Len() }

// Size is the length in bytes of the frame.
func (b *Batch) Size() int { return b.frame.Size() }

// Reset empties the batch and keeps its memory.
func (b *Batch) Reset() { b.frame.Reset() }

func appendHeaders(dst protocol.Headers, headers []Header) (protocol.Headers, error) {
	for i := range headers {
		var err error
		if dst, err = dst.Append(headers[i].Name, headers[i].Value); err != nil {
			return dst, err
		}
	}
	return dst, nil
}

// headersSize is what headers take in a record, in bytes.
func headersSize(headers []Header) (n int) {
	for i := range headers {
		n += 3 + len(headers[i].Name) + len(headers[i].Value)
	}
	return n
}

// check refuses a message that no frame can carry.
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
		return badPartition(m.Topic, m.Partition.n-1)
	}
	return nil
}

func badPartition(topic string, n uint32) error {
	return &protocol.Error{Code: protocol.UnknownPartition, Detail: fmt.Sprintf("%s/%d", topic, n),
		Actual: uint64(n), Limit: protocol.MaxPartitions - 1, Setting: "partitions_per_topic"}
}

// size is key + headers + value in bytes: what max_message_bytes bounds.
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

// recordOverhead is what a record takes beside key, headers and value, in bytes.
var recordOverhead = protocol.RecordSize(nil, nil, nil)

// entry is whom to tell about one record: a callback, a waiting Send, or nobody.
type entry struct {
	fn func(Ack, error)
	w  *waiter
}

// waiter is a Send that waits.
type waiter struct {
	result chan outcome // capacity 1

	// Set when the message is withdrawn while its partition waits to retry.
	heldBy    error
	partition uint32
}

const spareWaiters = 4096 // of a producer; more Sends at once allocate

type outcome struct {
	ack Ack
	err error
}

// batch is one DATA frame of a pipeline and whom to tell about it.
//
//	open: being filled → queued: complete → in flight: in a run → resolved
//
// Ownership: the pipeline, under its mu; frame and sealed belong to the connection's write
// goroutine while the batch is in flight.
type batch struct {
	frame   protocol.Batch
	attr    attributes     // of all records
	sealed  protocol.Frame // nil = not yet sealed
	entries []entry        // by record; those behind its end have nobody to tell
	entry   wire.Slot[entry]
	whole   func(Ack, error) // of AsyncBatch: one call for all records
	asks    bool             // a callback is among entries and whole
	single  bool             // of SendBatch: the one entry stands for all records
	given   bool             // the application filled it, so it is stored or refused whole
	records int
	bytes   int    // of the buffer budget
	born    int64  // ns of the producer's clock
	epoch   uint32 // of Flush
	unknown bool   // it was sent and may be in the log: its connection ended before the answer
	bad     bool   // it was refused for its check once
	moved   bool   // it was refused once because its topic is another one now
	alone   bool   // it makes a run of its own: a refused run of several is looking for the culprit
	gone    bool   // its entries were told already; only the memory is still in use
	kept    int    // bytes that it counts among the spare ones

	foreseen bool   // it was sealed under the number that it will probably get
	numbered bool   // it was sent under the number first
	first    uint32 // sequence of its first record
	run      uint32 // ordinal of the run in which it was sent first

	// the result
	base      uint64
	ticket    uint64 // of a scheduled batch
	level     protocol.Level
	duplicate bool
	cancelled bool
	err       error

	unheard int  // failed records that nobody is told about
	aborted bool // Close resolved it and counts all of its records
}

// put appends a record that Producer checked.
func (b *batch) put(m *Message, headers protocol.Headers, e entry, bytes int) error {
	if err := b.frame.Add(m.Key, m.Value, headers); err != nil {
		return err
	}
	if e.fn != nil || e.w != nil {
		for len(b.entries) < b.records { // those before have nobody to tell
			b.entries = b.entry.Append(b.entries, entry{})
		}
		b.entries = b.entry.Append(b.entries, e)
		b.asks = b.asks || e.fn != nil
	}
	b.records++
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

// seal makes the frame ready for the wire.
func (b *batch) seal() {
	switch {
	case b.sealed != nil:
	case b.numbered, b.attr.ids:
		b.sealed = b.frame.Seal()
	default:
		b.sealed = b.frame.SealUnnumbered()
	}
}

// remove rebuilds the frame without the records [from, to), and returns them and their bytes of the budget. The batch
// is not in flight.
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

// run is a stretch of batches that is sent as one. All of them are scheduled, or none is.
type run struct {
	wire.Run
	batches []*batch // whose frames it has
	batch   wire.Slot[*batch]

	compressed *[]byte // holds those of its frames that are compressed; nil = none
}

// scheduled reports that the run's messages wait until they are due.
func (r *run) scheduled() bool { return r.batches[0].attr.deliverAt != 0 }

// reset makes the run ready to be filled again.
func (r *run) reset() {
	clear(r.batches)
	r.batches = r.batches[:0]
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
