package client

import (
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"time"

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
// the latest has this document and mode; changed reports that. See docs/applications/topics.md.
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
		if err := c.link.Ask(ctx, protocol.OpSchemaList, "", &protocol.TopicList{After: after}, &page); err != nil {
			return nil, false, err
		}
		for i := range page.Items {
			list = append(list, schemaOf(&page.Items[i]))
		}
		return list, page.More, nil
	})
}

// DeleteSchema removes all versions of a topic's schema, so that the topic accepts any value.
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
