package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/jsonschema"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

// SchemaMode says what the broker does with a value that violates its topic's schema.
type SchemaMode string

// The modes.
const (
	SchemaEnforce SchemaMode = "enforce" // refuse it with protocol.SchemaViolation
	SchemaWarn    SchemaMode = "warn"    // accept and count it
)

// Schema is one version of a topic's JSON Schema.
type Schema struct {
	Topic    string
	Version  uint32 // from 1
	Oldest   uint32 // the first version that the topic keeps
	Latest   uint32 // the version in force
	Mode     SchemaMode
	Created  time.Time
	Document json.RawMessage // without white space; nil in Schemas

	// Violations counts the messages that were refused or, in the mode warn, accepted although invalid. The topic's
	// leaders count them from their start. Only DescribeSchema of the latest version sets it.
	Violations uint64
}

func schemaOf(m *schemawire.Info) Schema {
	s := Schema{Topic: m.Topic, Version: m.Version, Oldest: m.Oldest, Latest: m.Latest, Mode: SchemaEnforce,
		Created: time.Unix(0, int64(m.Created)).UTC(), Violations: m.Violations}
	if m.Warn {
		s.Mode = SchemaWarn
	}
	if m.Document != "" {
		s.Document = json.RawMessage(m.Document)
	}
	return s
}

// SetSchema makes the broker validate every value that enters a topic against a JSON Schema. It adds a version, unless
// the latest has this document and mode; changed reports that. Stored messages, pending delayed ones and existing
// schedules are not affected. CheckSchema tells beforehand whether recent messages would pass.
//
// Errors: protocol.BadRequest for a schema that the broker would not enforce in full, or for SchemaEnforce on a topic
// with the durability none; protocol.TooLarge; protocol.UnknownTopic.
func (c *Client) SetSchema(ctx context.Context, topic string, document []byte, mode SchemaMode) (s Schema, changed bool, err error) {
	if mode != SchemaEnforce && mode != SchemaWarn {
		return s, false, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("unknown mode %q of a schema; use enforce or warn", mode)}
	}
	compact, _, err := schemawire.Compile(document)
	if err != nil {
		return s, false, err
	}
	var reply schemawire.PutReply
	if err := c.askTopic(ctx, protocol.OpSchemaPut, topic, &schemawire.Put{Warn: mode == SchemaWarn, Document: compact}, &reply); err != nil {
		return s, false, err
	}
	return schemaOf(&reply.Info), reply.Changed, nil
}

// DescribeSchema returns a version of a topic's schema; 0 is the latest. A topic keeps its last 10 versions.
//
// Errors: protocol.UnknownSchema, protocol.UnknownTopic.
func (c *Client) DescribeSchema(ctx context.Context, topic string, version uint32) (Schema, error) {
	var info schemawire.Info
	if err := c.askTopic(ctx, protocol.OpSchemaGet, topic, &schemawire.Get{Version: version}, &info); err != nil {
		return Schema{}, err
	}
	return schemaOf(&info), nil
}

// Schemas lists the latest version of each topic that has a schema and whose name sorts after a name, which may be
// empty. An error is yielded last.
func (c *Client) Schemas(ctx context.Context, after string) iter.Seq2[Schema, error] {
	topic := func(s Schema) string { return s.Topic }
	return listAfter(protocol.OpSchemaList, after, topic, func(after string) (list []Schema, more bool, err error) {
		var page schemawire.ListReply
		if err := c.Ask(ctx, protocol.OpSchemaList, "", &protocol.TopicList{After: after}, &page); err != nil {
			return nil, false, err
		}
		for i := range page.Items {
			list = append(list, schemaOf(&page.Items[i]))
		}
		return list, page.More, nil
	})
}

// DeleteSchema removes all versions of a topic's schema, so that the topic accepts any value.
//
// Errors: protocol.UnknownSchema, protocol.UnknownTopic; protocol.UnknownOutcome if the connection ended before the
// response.
func (c *Client) DeleteSchema(ctx context.Context, topic string) error {
	if err := protocol.ValidTopic(topic); err != nil {
		return err
	}
	_, err := c.request(ctx, protocol.OpSchemaDelete, topic, nil)
	return err
}

// SchemaViolation returns where a value violated its topic's schema, if err matches protocol.SchemaViolation. path is
// such as $.items[2].price, and rule is the schema's keyword.
func SchemaViolation(err error) (path, rule string, ok bool) {
	r, ok := schemawire.RefusalOf(err)
	return r.Path, r.Rule, ok
}

// SchemaCheck is the result of CheckSchema.
type SchemaCheck struct {
	Checked  uint64 // messages and recurring schedules
	Failed   uint64
	Failures []SchemaFailure // the first 20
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
func (c *Client) CheckSchema(ctx context.Context, topic string, document []byte, recent uint64) (check SchemaCheck, err error) {
	_, schema, err := schemawire.Compile(document)
	if err != nil {
		return check, err
	}
	info, err := c.DescribeTopic(ctx, topic)
	if err != nil {
		return check, err
	}
	share := shareOf(recent, info)
	for n, p := range info.Partitions {
		if p.End <= p.Start || recent == 0 {
			continue
		}
		from := p.End - min(share, p.End-p.Start)
		if err := c.checkPartition(ctx, &check, schema, protocol.Address{Topic: topic, Partition: uint32(n), Offset: from}, p.End); err != nil {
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

// shareOf returns the most messages to take from one partition so that all partitions together give total. Partitions
// that have less than an equal share give all that they have, and the others make up for them.
func shareOf(total uint64, info protocol.TopicInfo) uint64 {
	var sizes []uint64
	for _, p := range info.Partitions {
		sizes = append(sizes, p.End-min(p.Start, p.End))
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
func (c *Client) checkPartition(ctx context.Context, check *SchemaCheck, schema *jsonschema.Schema, from protocol.Address, end uint64) error {
	at := from
	for f, err := range c.Frames(ctx, from.Topic, OfPartition(from.Partition), From(protocol.At(from.Offset)), Until(protocol.At(end)), IncludeQueueOnly()) {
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
