package kafka

import (
	"context"
	"encoding/binary"
	"hash/crc32"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/internal/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

// readAhead is the credit of a connection in bytes, which the partitions of a Fetch share.
const readAhead = 1 << 20

type partitionName struct {
	topic     string
	partition int32
}

// cursor is a subscription that stays open while each Fetch continues where the last one ended.
type cursor struct {
	sub       *native.Subscription
	next, end uint64
	queue     []native.Delivery
	err       error
}

func (c *conn) fetch(ctx context.Context, q *kmsg.FetchRequest, r *kmsg.FetchResponse) error {
	count, old, bySub := 0, c.cursors, map[*native.Subscription]*cursor{}
	for _, t := range q.Topics {
		count += len(t.Partitions)
	}
	c.cursors = make(map[partitionName]*cursor, count)
	for _, t := range q.Topics {
		for _, p := range t.Partitions {
			name := partitionName{t.Topic, p.Partition}
			if c.cursors[name] != nil {
				return refuse(kerr.InvalidRequest, "a Fetch names %v twice", name)
			}
			cur := old[name]
			if cur != nil && cur.err == nil && cur.next == uint64(p.FetchOffset) {
				delete(old, name)
			} else {
				sub, reply, err := c.broker.Stream(ctx, t.Topic, uint32(p.Partition), c.inbox,
					protocol.Subscribe{From: protocol.At(uint64(p.FetchOffset)), Credit: uint64(readAhead/count + 1)})
				cur = &cursor{sub: sub, next: uint64(p.FetchOffset), end: reply.End, err: err}
			}
			c.cursors[name], bySub[cur.sub] = cur, cur
		}
	}
	for _, cur := range old {
		native.UnsubscribeAll([]*native.Subscription{cur.sub})
	}
	timer := time.NewTimer(min(time.Duration(q.MaxWaitMillis)*time.Millisecond, requestTimeout))
	defer timer.Stop()
	for arrived := c.inbox.Take(); ; {
		for _, d := range arrived {
			if cur := bySub[d.Sub]; cur != nil {
				cur.queue, cur.end = append(cur.queue, d), max(cur.end, d.Watermark)
			}
		}
		if c.fill(q, r) || q.MinBytes <= 0 {
			return nil
		}
		var err error
		if arrived, err = c.inbox.Wait(c.ctx, timer.C, c.closing.Done()); len(arrived) == 0 {
			return err
		}
	}
}

// fill builds the response from what has arrived, and reports whether it has records or an error.
func (c *conn) fill(q *kmsg.FetchRequest, r *kmsg.FetchResponse) (ready bool) {
	r.Topics = r.Topics[:0]
	total := 0
	for _, t := range q.Topics {
		out := kmsg.FetchResponseTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			cur, res := c.cursors[partitionName{t.Topic, p.Partition}], kmsg.NewFetchResponseTopicPartition()
			res.RecordBatches = cur.take(min(int(p.PartitionMaxBytes), min(int(q.MaxBytes), maxExpanded)-total), total == 0)
			res.Partition, res.HighWatermark, res.LastStableOffset = p.Partition, int64(cur.end), int64(cur.end)
			if total += len(res.RecordBatches); len(res.RecordBatches) == 0 {
				res.ErrorCode = errorCode(cur.err)
			}
			ready = ready || total > 0 || res.ErrorCode != 0
			out.Partitions = append(out.Partitions, res)
		}
		r.Topics = append(r.Topics, out)
	}
	return ready
}

// take returns batches of at most room bytes. With first, it returns one batch even if that is larger.
func (cur *cursor) take(room int, first bool) []byte {
	out, used, full := []byte{}, 0, false
	for len(cur.queue) > 0 && cur.err == nil && !full {
		d := &cur.queue[0]
		if cur.err = d.Err; d.Err != nil {
			break
		}
		cur.err = d.EachFrame(func(f protocol.Frame) (bool, error) {
			if _, end := f.Span(); f.Opcode() == 0 && end > cur.next {
				more, err := appendBatch(out, f, cur.next)
				if full = len(more) > room && (!first || len(out) > 0); full || err != nil {
					return false, err
				}
				out, cur.next = more, end
			}
			d.Frames, used = d.Frames[len(f):], used+len(f)
			return true, nil
		})
		if len(d.Frames) == 0 {
			*d, cur.queue = native.Delivery{}, cur.queue[1:]
		}
	}
	if used > 0 {
		cur.sub.Credit(used)
	}
	return out
}

// appendBatch appends the records of a frame, from an offset on, as one uncompressed batch.
func appendBatch(out []byte, f protocol.Frame, from uint64) ([]byte, error) {
	base, end := f.Span()
	base = max(base, from)
	b := kmsg.RecordBatch{FirstOffset: int64(base), PartitionLeaderEpoch: -1, Magic: 2, LastOffsetDelta: int32(end - 1 - base), ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1}
	at := len(out)
	out = b.AppendTo(out)
	var headers, front []byte
	it := protocol.Records(f)
	for r := &it.Record; it.Next(); {
		if r.Offset+uint64(r.Span) <= base {
			continue
		}
		millis, count := int64(r.Timestamp/1e6), int32(0)
		headers = headers[:0]
		for name, value, rest, ok := r.Headers.Next(); ok; name, value, rest, ok = rest.Next() {
			if len(rest) == 0 && len(value) == 8 && string(name) == timeHeader {
				millis = int64(binary.BigEndian.Uint64(value))
			} else {
				headers, count = kbin.AppendVarintBytes(kbin.AppendVarintBytes(headers, name), value), count+1
			}
		}
		if b.NumRecords++; b.NumRecords == 1 {
			b.FirstTimestamp = millis
		}
		b.MaxTimestamp = max(b.MaxTimestamp, millis)
		front = kbin.AppendVarint(kbin.AppendVarlong(append(front[:0], 0), millis-b.FirstTimestamp), int32(max(r.Offset, base)-base))
		front = kbin.AppendVarintBytes(front, r.Key)
		size := len(front) + kbin.VarintLen(int32(len(r.Value))) + len(r.Value) + kbin.VarintLen(count) + len(headers)
		out = append(kbin.AppendVarint(out, int32(size)), front...)
		out = append(kbin.AppendVarint(kbin.AppendVarintBytes(out, r.Value), count), headers...)
	}
	b.Length = int32(len(out) - at - 12)
	b.AppendTo(out[:at]) // overwrites the header
	binary.BigEndian.PutUint32(out[at+magicAt+1:], crc32.Checksum(out[at+checkedAt:], castagnoli))
	return out, it.Err()
}

func (c *conn) listOffsets(ctx context.Context, q *kmsg.ListOffsetsRequest, r *kmsg.ListOffsetsResponse) error {
	for _, t := range q.Topics {
		var m protocol.Offsets
		for _, p := range t.Partitions {
			at := protocol.Since(time.UnixMilli(p.Timestamp)) // the earliest offset is asked for with -2
			if p.Timestamp == -1 {
				at = protocol.End
			} else if p.Timestamp < 0 {
				at = protocol.Start
			}
			m.Items = append(m.Items, protocol.OffsetsItem{Partition: uint32(p.Partition), Position: at})
		}
		var reply protocol.OffsetsReply
		err := c.broker.ask(ctx, protocol.OpOffsets, 0, t.Topic, &m, &reply)
		out := kmsg.ListOffsetsResponseTopic{Topic: t.Topic}
		for i, p := range t.Partitions {
			res := kmsg.ListOffsetsResponseTopicPartition{Partition: p.Partition, ErrorCode: errorCode(err), Timestamp: -1, Offset: -1, LeaderEpoch: -1}
			if err == nil {
				if o := reply.Items[i]; o.Status != protocol.OK {
					res.ErrorCode = errorCode(o.Status)
				} else if p.Timestamp < 0 || o.Offset < o.End {
					res.Offset, res.Timestamp = int64(o.Offset), max(p.Timestamp, -1)
				}
			}
			out.Partitions = append(out.Partitions, res)
		}
		r.Topics = append(r.Topics, out)
	}
	return nil
}
