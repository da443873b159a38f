package kafka

import (
	"encoding/binary"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
	sockets "github.com/millrace-mq/millrace/broker/server/socket"
)

// This file writes a Fetch response from the memory or the segments in which its batches are. kmsg would copy them.

// minShared is the size in bytes below which copying a part costs less than another entry in a vectored write.
const minShared = 2 << 10

// part is a piece of a response: bytes in memory, and then a range of a segment, which may be empty.
type part struct {
	bytes  []byte
	stored sockets.FileRange
}

func (p *part) size() int { return len(p.bytes) + int(p.stored.Size) }

// isCopied reports whether the part is encoded together with the fields around it.
func (p *part) isCopied() bool { return p.stored.Size == 0 && len(p.bytes) < minShared }

// fetchedBatches are the batches of a response, in order. The zero value is empty.
type fetchedBatches struct {
	parts []part
	size  int // bytes of the parts

	// made holds the batches that are converted for this response.
	made []byte
	// open means that the last part is the end of made, and may grow with it.
	open bool

	// The cursors have finished with this memory, but parts may lie in it.
	deliveries []native.Delivery
	frees      []func()
}

// share adds batches without copying them.
func (f *fetchedBatches) share(batches []byte) {
	if len(batches) > 0 {
		f.add(part{bytes: batches})
	}
}

func (f *fetchedBatches) add(p part) {
	f.parts, f.size, f.open = append(f.parts, p), f.size+p.size(), false
}

// hasRoom reports whether a batch of n bytes keeps the response within limit, or is its first.
func (f *fetchedBatches) hasRoom(n, limit int) bool { return f.size == 0 || f.size+n <= limit }

// extend adds the batches that the caller has appended to f.made. longer is the result of that append.
func (f *fetchedBatches) extend(longer []byte) {
	start := len(f.made)
	if len(longer) == start {
		return
	}
	f.size += len(longer) - start
	if last := len(f.parts) - 1; f.open {
		start -= len(f.parts[last].bytes)
		f.parts = f.parts[:last]
	}
	f.parts, f.made, f.open = append(f.parts, part{bytes: longer[start:]}), longer, true
}

// cut removes and returns the parts so far, which are those of one partition.
func (f *fetchedBatches) cut() []part {
	parts := f.parts
	f.parts, f.open = parts[len(parts):], false
	return parts
}

// release frees the memory that the cursors have passed on.
func (f *fetchedBatches) release() {
	for i := range f.deliveries {
		f.deliveries[i].Free()
	}
	for _, free := range f.frees {
		free()
	}
	f.deliveries, f.frees = nil, nil
}

// The versions from which a Fetch response has a field.
const (
	fetchLogStartVersion = 5
	fetchSessionVersion  = 7
	fetchReplicaVersion  = 11
)

// fetchEncoder encodes a response as a list of parts.
type fetchEncoder struct {
	version  int16
	flexible bool
	out      []part
	size     int    // bytes of out
	b        []byte // what follows out
}

// encodeFetch returns a response with its size and header. records has the batches of each partition of r in order, instead
// of its field RecordBatches. The response has no aborted transactions and no tagged fields. The fields are appended to
// scratch, and the larger batches are not copied.
func encodeFetch(scratch []byte, correlation int32, r *kmsg.FetchResponse, records [][]part) (_ []part, size int) {
	e := fetchEncoder{version: r.Version, flexible: r.IsFlexible(), b: scratch}
	e.b = kbin.AppendInt32(e.b, 0) // the size
	e.b = kbin.AppendInt32(e.b, correlation)
	e.noTags()
	e.b = kbin.AppendInt32(e.b, r.ThrottleMillis)
	if e.version >= fetchSessionVersion {
		e.b = kbin.AppendInt16(e.b, r.ErrorCode)
		e.b = kbin.AppendInt32(e.b, r.SessionID)
	}
	e.length(len(r.Topics))
	for _, t := range r.Topics {
		switch {
		case e.version >= fetchByIDVersion:
			e.b = kbin.AppendUuid(e.b, t.TopicID)
		case e.flexible:
			e.b = kbin.AppendCompactString(e.b, t.Topic)
		default:
			e.b = kbin.AppendString(e.b, t.Topic)
		}
		e.length(len(t.Partitions))
		for i := range t.Partitions {
			e.partition(&t.Partitions[i], records[i])
		}
		records = records[len(t.Partitions):]
		e.noTags()
	}
	e.noTags()
	e.flush()
	binary.BigEndian.PutUint32(e.out[0].bytes, uint32(e.size-4))
	return e.out, e.size
}

// partition encodes one partition of the response. Small parts of its batches are copied, and the others are
// referred to.
func (e *fetchEncoder) partition(p *kmsg.FetchResponseTopicPartition, parts []part) {
	e.b = kbin.AppendInt32(e.b, p.Partition)
	e.b = kbin.AppendInt16(e.b, p.ErrorCode)
	e.b = kbin.AppendInt64(e.b, p.HighWatermark)
	e.b = kbin.AppendInt64(e.b, p.LastStableOffset)
	if e.version >= fetchLogStartVersion {
		e.b = kbin.AppendInt64(e.b, p.LogStartOffset)
	}
	e.length(-1) // the list of aborted transactions is null
	if e.version >= fetchReplicaVersion {
		e.b = kbin.AppendInt32(e.b, p.PreferredReadReplica)
	}
	size := 0
	for _, part := range parts {
		size += part.size()
	}
	e.length(size) // never null, on which some clients fail
	for _, part := range parts {
		if part.isCopied() {
			e.b = append(e.b, part.bytes...)
			continue
		}
		e.flush()
		e.out, e.size = append(e.out, part), e.size+part.size()
	}
	e.noTags()
}

// length appends the length of a list or of bytes.
func (e *fetchEncoder) length(n int) {
	if e.flexible {
		e.b = kbin.AppendUvarint(e.b, uint32(n+1))
	} else {
		e.b = kbin.AppendInt32(e.b, int32(n))
	}
}

// noTags appends an empty list of tagged fields, with which every structure ends in the flexible versions of Kafka's
// protocol.
func (e *fetchEncoder) noTags() {
	if e.flexible {
		e.b = append(e.b, 0)
	}
}

// flush moves the bytes encoded so far to the list of parts.
func (e *fetchEncoder) flush() {
	if len(e.b) > 0 {
		e.out, e.size, e.b = append(e.out, part{bytes: e.b}), e.size+len(e.b), e.b[len(e.b):]
	}
}

// respondFetch writes a Fetch response without copying its large batches, and clears x.r so that the usual path does
// not answer again. records has the batches of each partition. holds says that they count against the memory budget, in
// which case a slow client gets less time to read them.
func (x *exchange) respondFetch(r *kmsg.FetchResponse, records [][]part, holds bool) error {
	for _, parts := range records {
		for _, part := range parts {
			if part.isCopied() {
				x.responseSize += part.size()
			}
		}
	}
	scratch := newBuffer(x.responseSize)
	defer scratch.free()
	x.count(cap(scratch.bytes))
	out, size := encodeFetch(scratch.bytes, x.correlation, r, records)
	c := x.conn
	c.server.counters.countErrors(r)
	c.server.counters.sent.Add(uint64(size))
	x.r = nil

	return c.writeParts(out, holds || x.charged > 0)
}
