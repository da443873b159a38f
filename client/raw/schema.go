package raw

import (
	"context"
	"errors"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/jsonschema"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

// SchemaCheck is the result of CheckSchema.
type SchemaCheck struct {
	Checked  uint64 // messages and recurring schedules
	Failed   uint64
	Failures []SchemaFailure // the first 20

	// Incomplete counts the partitions that are unavailable, or whose latest messages an open transaction hides.
	Incomplete int
}

// SchemaFailure is a stored message, or the message of a recurring schedule, that a schema would refuse.
type SchemaFailure struct {
	Address protocol.Address // of a schedule, only the topic
	Cron    string           // the name of the schedule; empty for a stored message
	Path    string           // of the offending value, such as $.items[2].price
	Rule    string           // the schema's keyword
	Detail  string
}

const maxSchemaFailures = 20

// CheckSchema validates a topic's recent messages and those of its recurring schedules against a schema, and changes
// nothing. It reads about recent messages: an equal share from the end of each partition, and more from the
// larger ones if some have less than their share.
//
// Errors: those of SetSchema for the document, and those of Read.
func (c Client) CheckSchema(ctx context.Context, topic string, document []byte, recent uint64) (check SchemaCheck, err error) {
	_, schema, err := schemawire.Compile(document)
	if err != nil {
		return check, err
	}
	ends, err := c.readableEnds(ctx, &check, topic)
	if err != nil {
		return check, err
	}
	share := shareOf(recent, ends)
	for _, p := range ends {
		if p.Offset <= p.Start || recent == 0 {
			continue
		}
		from := protocol.Address{Topic: topic, Partition: p.Partition, Offset: p.Offset - min(share, p.Offset-p.Start)}
		if err := c.checkPartition(ctx, &check, schema, from, p.Offset); err != nil {
			return check, err
		}
	}
	for cron, err := range c.Crons(ctx, topic) {
		if err != nil {
			return check, err
		}
		if cron.Value != nil { // a message without a value has nothing to validate
			check.add(SchemaFailure{Address: protocol.Address{Topic: topic}, Cron: cron.Name}, schema.Validate(cron.Value))
		}
	}
	return check, nil
}

// readableEnds returns how far each partition with messages can be read without waiting, and sets check.Incomplete.
func (c Client) readableEnds(ctx context.Context, check *SchemaCheck, topic string) ([]protocol.PartitionOffsets, error) {
	info, err := c.DescribeTopic(ctx, topic)
	if err != nil {
		return nil, err
	}
	var filled []uint32
	for n, p := range info.Partitions {
		switch {
		case p.State == protocol.PartitionFailed && p.End == 0: // as one without a leader is described
			check.Incomplete++
		case p.End > p.Start:
			filled = append(filled, uint32(n))
		}
	}
	if len(filled) == 0 {
		return nil, nil
	}
	ends, err := c.Offsets(ctx, topic, protocol.End, filled...) // that position is before any open transaction
	for _, p := range ends {
		if p.Status != protocol.OK || p.Offset < info.Partitions[p.Partition].End {
			check.Incomplete++
		}
	}
	return ends, err
}

// shareOf returns the most messages to take from one partition so that all partitions together give total. Partitions
// that have less than an equal share give all that they have, and the others make up for them.
func shareOf(total uint64, ends []protocol.PartitionOffsets) uint64 {
	var sizes []uint64
	for _, p := range ends {
		sizes = append(sizes, p.Offset-min(p.Start, p.Offset))
	}
	slices.Sort(sizes)
	for i, size := range sizes {
		if share := (total-1)/uint64(len(sizes)-i) + 1; share <= size {
			return share
		}
		total -= size
	}
	return math.MaxUint64
}

// checkPartition validates the stored messages of a partition against a schema, from one address up to the offset end,
// and adds the results to check. If retention removes the first messages meanwhile, it starts again after them.
// Tombstones have no value to check, and a frame in the producer's own compression counts as a failure.
func (c Client) checkPartition(ctx context.Context, check *SchemaCheck, schema *jsonschema.Schema, from protocol.Address, end uint64) error {
	at := from
	frames := c.Frames(ctx, from.Topic, client.OfPartition(from.Partition),
		client.From(protocol.At(from.Offset)), client.Until(protocol.At(end)), client.IncludeQueueOnly())
	for f, err := range frames {
		// Retention has removed the first messages, so start again at the first that remains.
		if e, ok := errors.AsType[*protocol.Error](err); ok && e.Code == protocol.OffsetOutOfRange && e.From > from.Offset {
			if from.Offset = e.From; from.Offset >= end {
				return nil
			}
			return c.checkPartition(ctx, check, schema, from, end)
		}
		if err != nil {
			return err
		}
		if f.Prelude().Codec != 0 {
			at.Offset = f.Header().Offset()
			check.add(SchemaFailure{Address: at}, schemawire.OwnCodec())
		}
		for it := protocol.Records(f); it.Next(); {
			if at.Offset = it.Record.Offset; at.Offset >= from.Offset && at.Offset < end && it.Record.Value != nil {
				check.add(SchemaFailure{Address: at}, schema.Validate(it.Record.Value))
			}
		}
	}
	return nil
}

// add counts a checked message. v is its violation, or nil, and f says where the message is.
func (check *SchemaCheck) add(f SchemaFailure, v *jsonschema.Violation) {
	check.Checked++
	if v == nil {
		return
	}
	check.Failed++
	if len(check.Failures) < maxSchemaFailures {
		f.Path, f.Rule, f.Detail = v.Path, v.Rule, v.Detail
		check.Failures = append(check.Failures, f)
	}
}
