package schemawire

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/internal/jsonschema"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// Enforced predicts which values a topic's schema refuses. The zero value accepts all.
type Enforced struct {
	topic   string
	version uint32
	schema  *jsonschema.Schema
}

// FetchEnforced returns the schema that a topic enforces now. That is none if the topic does not exist, or its
// schema only warns.
func FetchEnforced(ctx context.Context, broker rpc.Asker, topic string) (Enforced, error) {
	var info Info
	err := broker.Ask(ctx, protocol.OpSchemaGet, topic, &Get{}, &info)
	if err == nil && info.Warn || errors.Is(err, protocol.UnknownSchema) || errors.Is(err, protocol.UnknownTopic) {
		return Enforced{}, nil
	}
	e := Enforced{topic: topic, version: info.Version}
	if err == nil {
		e.schema, err = jsonschema.Compile([]byte(info.Document))
	}
	if err != nil {
		return Enforced{}, fmt.Errorf("read the schema of %s: %w", topic, err)
	}
	return e, nil
}

// Check returns the SCHEMA_VIOLATION with which the broker would refuse a value, or nil. A tombstone passes.
func (e Enforced) Check(value []byte) error {
	if e.schema == nil || value == nil {
		return nil
	}
	if v := e.schema.Validate(value); v != nil {
		return Refusal{Topic: e.topic, Version: e.version, To: 1, Violation: *v}.Err()
	}
	return nil
}
