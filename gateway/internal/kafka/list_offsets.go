package kafka

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/internal/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

// The timestamps with which ListOffsets asks for the end and the start. Lower ones belong to later versions.
const (
	latest   = -1
	earliest = -2
)

func (c *conn) listOffsets(ctx context.Context, q *kmsg.ListOffsetsRequest, r *kmsg.ListOffsetsResponse) error {
	for _, t := range q.Topics {
		found, err := c.resolve(ctx, t)
		out := make([]kmsg.ListOffsetsResponseTopicPartition, len(t.Partitions))
		r.Topics = append(r.Topics, kmsg.ListOffsetsResponseTopic{Topic: t.Topic, Partitions: out})
		for i, p := range t.Partitions {
			res, err := &out[i], err
			*res = kmsg.ListOffsetsResponseTopicPartition{Partition: p.Partition, Timestamp: -1, Offset: -1, LeaderEpoch: -1}
			switch {
			case err != nil:
			case p.Timestamp < earliest:
				err = kerr.UnsupportedVersion
			case found[i].Status != protocol.OK:
				err = found[i].Status
			case p.Timestamp < 0:
				res.Offset = int64(found[i].Offset)
			case found[i].Offset < found[i].End:
				if err = c.firstRecord(ctx, t.Topic, found[i], res); errors.Is(err, protocol.Denied) { // the user may only describe
					res.Offset, res.Timestamp, err = int64(found[i].Offset), p.Timestamp, nil
				} else if errors.Is(err, protocol.OffsetOutOfRange) {
					err = protocol.Timeout // retention has just removed it, so the client should ask again
				}
			}
			res.ErrorCode = readErrorCode(err)
		}
	}
	return nil
}

// resolve returns the offsets for the partitions of a request, in its order. Times are those of the append.
func (c *conn) resolve(ctx context.Context, t kmsg.ListOffsetsRequestTopic) ([]protocol.PartitionOffsets, error) {
	if err := checkTopic(t.Topic); err != nil {
		return nil, err
	}
	if len(t.Partitions) > protocol.MaxPartitions {
		return nil, kerr.InvalidRequest
	}
	var m protocol.Offsets
	for _, p := range t.Partitions {
		at := protocol.Since(time.UnixMilli(min(p.Timestamp, math.MaxInt64/int64(time.Millisecond))))
		if p.Timestamp == latest {
			at = protocol.End
		} else if p.Timestamp < 0 {
			at = protocol.Start
		}
		m.Items = append(m.Items, protocol.OffsetsItem{Partition: uint32(p.Partition), Position: at})
	}
	var reply protocol.OffsetsReply
	err := c.broker.ask(ctx, protocol.OpOffsets, 0, t.Topic, &m, &reply)
	if err == nil && len(reply.Items) != len(m.Items) {
		err = protocol.Internal
	}
	return reply.Items, err
}

// firstRecord reads frame by frame from an offset, and puts the offset and append time of the first record into res.
func (c *conn) firstRecord(ctx context.Context, topic string, from protocol.PartitionOffsets, res *kmsg.ListOffsetsResponseTopicPartition) error {
	cur, inbox := &cursor{name: partitionName{topic, res.Partition}, next: from.Offset}, native.NewInbox()
	defer cur.stop()
	if err := cur.subscribe(ctx, c.broker, inbox); err != nil {
		return err
	}
	for cur.err == nil && cur.received < from.End {
		cur.grant(1)
		arrived, err := inbox.Wait(ctx, nil, nil)
		if err != nil {
			return err
		}
		for _, d := range arrived {
			cur.accept(d)
		}
		for _, d := range cur.queue {
			for rest := d.Frames; len(rest) > 0; rest = rest[len(firstFrame(rest)):] {
				for it := protocol.Records(firstFrame(rest)); it.Next(); {
					if it.Record.Offset >= from.Offset {
						res.Offset, res.Timestamp = int64(it.Record.Offset), int64(it.Record.Timestamp/1e6)
						return nil
					}
				}
			}
		}
		cur.discard()
	}
	return cur.err
}
