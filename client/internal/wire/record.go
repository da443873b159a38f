package wire

import (
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// Record is a message that was read from a topic.
//
// Ownership: the record and its bytes are reused; see client.Record. Use Clone to keep it.
type Record struct {
	Topic     string
	Partition uint32
	Lane      Lane // priority in queues
	protocol.Record
}

// Clone copies the record, so that it stays valid.
func (r *Record) Clone() *Record {
	return &Record{Topic: r.Topic, Partition: r.Partition, Lane: r.Lane, Record: r.Record.Clone()}
}

// Time is when the broker appended the record.
func (r *Record) Time() time.Time { return time.Unix(0, int64(r.Timestamp)) }

// The two functions below read one byte of a verified frame where they can. With one or two records in a frame,
// decoding the whole prelude costs as much as decoding the records.

// CodecOf is f.Prelude().Codec.
func CodecOf(f protocol.Frame) uint8 { return f[protocol.HeaderSize+int(f.Header().KeySize())] >> 4 }

// LaneIn is the lane of the records in f.
func LaneIn(f protocol.Frame) Lane {
	if f[protocol.HeaderSize+int(f.Header().KeySize())+1]&protocol.FlagLane == 0 {
		return Normal
	}
	return LaneOf(f.Prelude().Lane)
}
