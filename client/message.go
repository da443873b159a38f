package client

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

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

	// Delay is how long the message waits, counted from Send or Async. It is at most protocol.MaxDelay. Delay and
	// DeliverAt are taken from the caller's clock, and the broker compares them with its own.
	Delay time.Duration

	// DeliverAt is when the message is due, if Delay is 0. It is at most protocol.MaxDelay ahead. The zero
	// time, or a past time, means immediately.
	DeliverAt time.Time

	// TTL is how long queues may deliver the message after it is due, rounded up to a millisecond. 0 uses
	// the topic's setting.
	TTL time.Duration

	// ID is an optional idempotency key of at most protocol.MaxID bytes. Within the topic's id_window (10 minutes by
	// default), a repeat gets the first message's position and Ack.Duplicate. The same ID with other content fails with
	// an *IDConflictError. At high rates, use separate producers for messages with and without IDs, because each switch
	// between the two costs a round trip. See docs/applications/producers.md.
	ID string
}

// Header is a name and value attached to a message:
//
//	client.Header{Name: "type", Value: []byte("order.paid")}
//
// The name is at most 255 bytes. A message's headers are at most 65,535 bytes in total, counting 3 extra bytes for each.
type Header = producer.Header

// SetHeader gives the message one header of that name, replacing any that it has. It does not change the
// slice that Headers refers to.
func (m *Message) SetHeader(name string, value []byte) {
	others := slices.DeleteFunc(slices.Clone(m.Headers), func(h Header) bool { return h.Name == name })
	m.Headers = append(others, Header{Name: name, Value: value})
}

// Validate returns the error that any producer would return for the message if it were sent at now, or nil. It does
// not know the topic's own limits or schema.
func (m Message) Validate(now time.Time) error { return m.in().Validate(now) }

func (m *Message) in() *producer.Message { return (*producer.Message)(m) }

// PartitionRef is a choice of partition; the zero value leaves it to the producer. Its method Number returns the
// partition, and whether one was chosen.
type PartitionRef = producer.PartitionRef

// Partition chooses partition n for a message that is published.
//
// To consume one partition, use [OfPartition] for a read and [QueuePartition] for a queue. [TopicPartitions] sets
// how many partitions a topic has.
func Partition(n uint32) PartitionRef { return producer.Partition(n) }

// Lane is the priority of a message in queues; the zero value is Normal. Queues deliver higher lanes
// first, and keep a share for lower ones unless StrictLanes is set. Readers and groups see all lanes in
// log order. String returns the name and Number the wire value.
type Lane = wire.Lane

// The lanes. From highest to lowest they are Critical, High, Normal, Low and Background.
const (
	Normal     = wire.Normal
	Critical   = wire.Critical
	High       = wire.High
	Low        = wire.Low
	Background = wire.Background
)

// LaneOf converts a wire value to a Lane. An unknown value is Normal.
func LaneOf(l protocol.Lane) Lane { return wire.LaneOf(l) }

// ParseLane parses critical, high, normal, low or background. Anything else is protocol.BadRequest.
func ParseLane(name string) (Lane, error) {
	l, err := protocol.ParseLane(name)
	if err != nil {
		return Normal, err
	}
	return LaneOf(l), nil
}

// NoOffset is the offset in the Ack of a message that was sent with level none.
const NoOffset = producer.NoOffset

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
func (a Ack) String() string { return producer.Ack(a).String() }

// Batch is a DATA frame that the caller fills, for programs that produce hundreds of records at once. The
// zero value is ready to use, and its memory is reused.
//
// A Batch is not safe for concurrent use. Add copies its arguments. AsyncBatch empties the batch, which
// can then be refilled immediately.
type Batch producer.Batch

func (b *Batch) in() *producer.Batch { return (*producer.Batch)(b) }

// Add appends a record; a nil key means none, a nil value a tombstone.
//
// Errors: those of protocol.Batch.Add, and the batch is unchanged.
func (b *Batch) Add(key, value []byte, headers ...Header) error {
	return b.in().Add(key, value, headers)
}

// Len is the number of records.
func (b *Batch) Len() int { return b.in().Len() }

// Size is the length in bytes of the frame.
func (b *Batch) Size() int { return b.in().Size() }

// Reset empties the batch and keeps its memory.
func (b *Batch) Reset() { b.in().Reset() }

// engineMessages copies a list into the type that package producer takes. It shares the messages' bytes.
func engineMessages(messages []Message) []producer.Message {
	list := make([]producer.Message, len(messages))
	for i, m := range messages {
		list[i] = producer.Message(m)
	}
	return list
}
