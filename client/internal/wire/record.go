package wire

import (
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// Record is a message that was read from a topic; see client.Record.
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

// The buffers of a Copier are small, because a record that the application keeps holds its whole buffer in memory.
const (
	copyBufferBytes = 16 << 10
	ownBufferBytes  = copyBufferBytes / 4 // a larger record gets a buffer of its own
	maxBlockRecords = 64                  // the Record values that are allocated together
)

// Copier is Record.Clone for a stream of records. It allocates for each buffer instead of each record, and never reuses
// one. The zero value is ready to use.
//
// Ownership: one goroutine.
type Copier struct {
	buffer     []byte   // the unused rest
	block      []Record // the unused rest
	blockBytes int      // of the records in the block, which keep each other's bytes in memory
}

// Copy returns a copy of r that stays valid.
func (c *Copier) Copy(r *Record) *Record {
	size := len(r.Key) + len(r.Headers) + len(r.Value)
	if size > ownBufferBytes {
		return r.Clone()
	}
	if c.buffer == nil || size > len(c.buffer) {
		c.buffer = make([]byte, copyBufferBytes)
	}
	if len(c.block) == 0 || c.blockBytes > 2*copyBufferBytes {
		c.block, c.blockBytes = make([]Record, min(maxBlockRecords, copyBufferBytes/max(size, 1))), 0
	}
	kept := &c.block[0]
	c.block, c.blockBytes = c.block[1:], c.blockBytes+size
	*kept = *r
	kept.Key, kept.Headers, kept.Value = c.copyBytes(r.Key), c.copyBytes(r.Headers), c.copyBytes(r.Value)
	return kept
}

// copyBytes copies b into the buffer, and keeps the difference between nil and empty. An append to the result cannot
// reach the next record.
func (c *Copier) copyBytes(b []byte) []byte {
	if b == nil {
		return nil
	}
	n := copy(c.buffer, b)
	kept := c.buffer[:n:n]
	c.buffer = c.buffer[n:]
	return kept
}
