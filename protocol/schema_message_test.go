package protocol_test

import (
	. "github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

var schemaInfo = schemawire.Info{Topic: "orders", Version: 2, Oldest: 1, Latest: 2, Warn: true, Created: at, Violations: 3, Document: `{"type":"object"}`}

func schemaVectors() []vector {
	call := func(op Opcode, m message) request {
		return request{Opcode: op, Correlation: 1, Key: "orders", Message: m}
	}
	listed := schemawire.Info{Topic: "orders", Version: 2, Oldest: 1, Latest: 2, Warn: true, Created: at}
	set := listed
	set.Document = schemaInfo.Document
	return []vector{
		{"schema-put", "values should be objects", call(OpSchemaPut, &schemawire.Put{Warn: true, Document: schemaInfo.Document})},
		{"schema-put-reply", "it became version 2", response{Opcode: OpSchemaPut, Correlation: 1, Message: &schemawire.PutReply{Changed: true, Info: set}}},
		{"schema-get", "the latest version", call(OpSchemaGet, &schemawire.Get{})},
		{"schema-get-reply", "three records violated it", response{Opcode: OpSchemaGet, Correlation: 1, Message: &schemaInfo}},
		{"schema-list", "the first page", request{Opcode: OpSchemaList, Correlation: 1, Message: &TopicList{}}},
		{"schema-list-reply", "one topic has a schema", response{Opcode: OpSchemaList, Correlation: 1, Items: 1, Message: &schemawire.ListReply{Items: []schemawire.Info{listed}}}},
		{"schema-delete", "remove all versions", request{Opcode: OpSchemaDelete, Correlation: 1, Key: "orders"}},
		{"schema-delete-reply", "they are removed", response{Opcode: OpSchemaDelete, Correlation: 1}},
	}
}

func schemaSamples() map[string]message {
	return map[string]message{"SchemaPut": &schemawire.Put{Warn: true, Document: "{}"}, "SchemaGet": &schemawire.Get{Version: 1}, "SchemaInfo": new(schemaInfo),
		"SchemaPutReply": &schemawire.PutReply{Changed: true, Info: schemaInfo}, "SchemaListReply": &schemawire.ListReply{More: true, Items: []schemawire.Info{schemaInfo}}}
}
