package producer

import (
	"bytes"
	"cmp"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// Message is client.Message, which documents it. Both have the same fields, so that a pointer converts without a copy.
type Message struct {
	Topic     string
	Partition PartitionRef
	Lane      wire.Lane
	Key       []byte
	Value     []byte
	Headers   []Header
	Delay     time.Duration
	DeliverAt time.Time
	TTL       time.Duration
	ID        string
}

// Header is a name and value attached to a message.
type Header struct {
	Name  string
	Value []byte
}

// PartitionRef is a choice of partition; the zero value leaves it to the producer.
type PartitionRef struct{ n uint64 } // number + 1; 0 = none chosen

// Partition chooses partition n.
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

// NoOffset is the offset in the Ack of a message that was sent with level none.
const NoOffset = ^uint64(0)

// Ack is client.Ack, which documents it.
type Ack struct {
	Topic     string
	Partition uint32
	Level     protocol.Level
	Offset    uint64
	Ticket    uint64
	Duplicate bool
	Cancelled bool
}

// String returns topic/partition@offset, topic/partition#ticket for a scheduled message, or
// topic/partition if there is neither.
func (a Ack) String() string {
	switch {
	case a.Ticket != 0:
		return protocol.Ticket{Topic: a.Topic, Partition: a.Partition, Index: a.Ticket}.String()
	case a.Offset == NoOffset:
		return fmt.Sprintf("%s/%d", a.Topic, a.Partition)
	}
	return protocol.Address{Topic: a.Topic, Partition: a.Partition, Offset: a.Offset}.String()
}

// Batch is a frame that the application fills; see client.Batch.
type Batch struct {
	frame   protocol.Batch
	headers protocol.Headers
}

// Add appends a record; a nil key means none, a nil value a tombstone.
//
// Errors: those of protocol.Batch.Add, and the batch is unchanged.
func (b *Batch) Add(key, value []byte, headers []Header) error {
	if len(headers) == 0 && b.frame.Len() > 0 {
		return b.frame.Add(key, value, nil)
	}
	var err error
	if b.headers, err = AppendHeaders(b.headers[:0], headers); err != nil {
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

// AppendHeaders appends headers to dst in their wire encoding.
func AppendHeaders(dst protocol.Headers, headers []Header) (protocol.Headers, error) {
	for i := range headers {
		var err error
		if dst, err = dst.Append(headers[i].Name, headers[i].Value); err != nil {
			return dst, err
		}
	}
	return dst, nil
}

// HeadersSize returns the encoded size of headers in bytes.
func HeadersSize(headers []Header) (n int) {
	for i := range headers {
		n += 3 + len(headers[i].Name) + len(headers[i].Value)
	}
	return n
}

// HeaderList decodes a record's headers into the form that Message takes. The values share the encoded bytes.
func HeaderList(encoded protocol.Headers) (list []Header) {
	for name, value, rest, ok := encoded.Next(); ok; name, value, rest, ok = rest.Next() {
		list = append(list, Header{string(name), value})
	}
	return list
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
	if n := HeadersSize(m.Headers); n > protocol.MaxHeaders {
		return &protocol.Error{Code: protocol.TooLarge, Detail: "headers", Actual: uint64(n), Limit: protocol.MaxHeaders, Setting: "headers"}
	}
	if m.Partition.n > protocol.MaxPartitions {
		return BadPartition(m.Topic, m.Partition.orZero())
	}
	return nil
}

// BadPartition is the error for a partition number that no topic can have.
func BadPartition(topic string, n uint32) error {
	return &protocol.Error{Code: protocol.UnknownPartition, Detail: fmt.Sprintf("%s/%d", topic, n),
		Actual: uint64(n), Limit: protocol.MaxPartitions - 1, Setting: "partitions_per_topic"}
}

// Validate returns the error that any producer would return for the message if it were sent at now, or nil. It does
// not know the topic's own limits or schema.
func (m *Message) Validate(now time.Time) error {
	if err := cmp.Or(protocol.ValidClientTopic(m.Topic), m.check(), m.checkID()); err != nil {
		return err
	}
	if size := m.Size(); size > protocol.MaxMessageBytes {
		return tooLargeForAnyTopic(size)
	}
	_, err := m.attributes(now)
	return err
}

// Size returns the bytes of key, headers and value, which max_message_bytes limits.
func (m *Message) Size() int {
	n := len(m.Key) + len(m.Value)
	if len(m.Headers) > 0 {
		n += HeadersSize(m.Headers)
	}
	if m.ID != "" {
		n += m.idSize()
	}
	return n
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

// TooLarge is the error for a message of size bytes, which exceeds its topic's limit.
func TooLarge(size int, limit uint32) error {
	return &protocol.Error{Code: protocol.TooLarge, Detail: "message", Actual: uint64(size), Limit: uint64(limit), Setting: "max_message_bytes"}
}

// tooLargeForAnyTopic is the error of a check that does not know the topic's own limit.
func tooLargeForAnyTopic(size int) error {
	return &protocol.Error{Code: protocol.TooLarge, Detail: "message is too large for any topic, even with the highest max_message_bytes",
		Actual: uint64(size), Limit: protocol.MaxMessageBytes, Setting: "max_message_bytes", Hint: "the topic's own limit may be lower"}
}

// recordOverhead is the size of a record without its key, headers and value, in bytes.
var recordOverhead = protocol.RecordSize(nil, nil, nil)
