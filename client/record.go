package client

import (
	"time"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// Record is a message that was read from a topic.
//
// It stays valid, unless it was read with ReuseBuffers. Small records share buffers, so keeping one also keeps its
// neighbors in memory. To keep a few out of many for a long time, use Clone.
type Record struct {
	Topic     string
	Partition uint32
	Lane      Lane // the priority in queues

	// The embedded record has the fields Offset, Timestamp, Key, Headers and Value.
	protocol.Record
}

// Clone returns a copy that owns its bytes.
func (r *Record) Clone() *Record { return (*Record)((*wire.Record)(r).Clone()) }

// Time returns when the broker appended the record.
func (r *Record) Time() time.Time { return (*wire.Record)(r).Time() }

// HeaderList returns the headers in the form that Message takes. The values share the record's bytes.
func (r *Record) HeaderList() []Header { return producer.HeaderList(r.Headers) }

// Forward returns a message for topic with the record's key, value, headers and priority. It shares the
// record's bytes, which a producer copies.
func (r *Record) Forward(topic string) Message {
	return Message{Topic: topic, Lane: r.Lane, Key: r.Key, Value: r.Value, Headers: r.HeaderList()}
}

// MessageID returns the Message.ID with which the record was published, or "".
func (r *Record) MessageID() string {
	id, _ := r.Headers.Get(protocol.IDHeader)
	return string(id)
}
