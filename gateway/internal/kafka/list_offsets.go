package kafka

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
)

// The timestamps with which ListOffsets asks for the end, the start and the highest timestamp.
// Lower ones belong to later versions.
const (
	latest   = -1
	earliest = -2
	highest  = -3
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
			case p.Timestamp < highest, p.Timestamp == highest && q.Version < 7:
				err = kerr.UnsupportedVersion
			case found[i].Status != protocol.OK:
				err = found[i].Status
			case p.Timestamp == latest, p.Timestamp == earliest:
				res.Offset = int64(found[i].Offset)
			default:
				var at timedOffset
				at, err = c.offsetForTime(ctx, t.Topic, found[i], p.Timestamp)
				res.Offset, res.Timestamp = at.offset, at.millis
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

// offsetForTime is searchTime, except that until the upgrade is complete, a user who may not read records gets the offset
// by the time of the append, as in release 0.3.0.
func (c *conn) offsetForTime(ctx context.Context, topic string, at protocol.PartitionOffsets, millis int64) (timedOffset, error) {
	found, err := c.searchTime(ctx, topic, at, millis)
	switch {
	case errors.Is(err, protocol.Denied) && millis == highest:
		return noOffset, err
	case errors.Is(err, protocol.Denied) && at.Offset < at.End:
		return timedOffset{int64(at.Offset), millis}, nil
	case errors.Is(err, protocol.Denied):
		return noOffset, nil
	case errors.Is(err, protocol.OffsetOutOfRange):
		return noOffset, protocol.Timeout // retention has just removed it, so the client should ask again
	case err != nil:
		return noOffset, err
	}
	return found, nil
}
