package httpapi

import (
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/internal/jsonschema"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

// maxSchemaBody bounds a request with a schema and its white space.
const maxSchemaBody = 1 << 20

func schemaRoutes() []*route {
	const one = "/v1/topics/{topic}/schema"
	return tagged("schemas",
		newRoute("GET /v1/schemas", "listSchemas", onSomeTopic(protocol.OpSchemaList), "List the topics that have a schema", withClient(listSchemas)),
		newRoute("GET "+one, "getSchema", onTopic(protocol.OpSchemaGet), "Show a topic's JSON Schema", withPartial(getSchema)),
		newRoute("PUT "+one, "putSchema", onTopic(protocol.OpSchemaPut), "Give a topic a JSON Schema\nValues that do not match are then refused with 422. Repeating the request "+
			"changes nothing. It does not look at stored messages: check them first.", withClient(putSchema), bodyLimit(maxSchemaBody)),
		newRoute("POST "+one+"/check", "checkSchema", onTopic(protocol.OpSubscribe), "Validate recent messages and recurring schedules against a schema\nIt changes nothing.",
			withClient(checkSchema), bodyLimit(maxSchemaBody)),
		newRoute("DELETE "+one, "deleteSchema", onTopic(protocol.OpSchemaDelete), "Remove all versions of a topic's schema", withClient(deleteSchema)))
}

type schemaSummary struct {
	Topic   string  `json:"topic"`
	Version uint32  `json:"version"`
	Oldest  uint32  `json:"oldest" doc:"The first version that is kept."`
	Latest  uint32  `json:"latest" doc:"The version in force."`
	Mode    string  `json:"mode" enum:"enforce,warn"`
	Created instant `json:"created"`
}

func summarizeSchema(s *client.Schema) schemaSummary {
	return schemaSummary{Topic: s.Topic, Version: s.Version, Oldest: s.Oldest, Latest: s.Latest, Mode: string(s.Mode), Created: instant(s.Created.UnixNano())}
}

// schemaDocument is a JSON Schema in a response.
type schemaDocument []byte

// MarshalJSON returns the document.
func (d schemaDocument) MarshalJSON() ([]byte, error) { return d, nil }

func (schemaDocument) schema(*generator) *schema { return &schema{Type: []string{"object", "boolean"}} }

type topicSchema struct {
	schemaSummary
	Violations uint64         `json:"violations" doc:"Of the latest version: messages refused, or accepted in the mode warn, since the topic's leaders started."`
	Schema     schemaDocument `json:"schema"`
	Text       string         `json:"text" doc:"The same as a string, for parsers that would round its numbers."`
	omissions
}

type schemaList struct {
	Schemas []schemaSummary `json:"schemas"`
	paged
}

// listSchemas returns a page of the topics that have a schema, each with its latest version.
func listSchemas(a admin, in *page) (schemaList, error) {
	out := schemaList{Schemas: []schemaSummary{}}
	for s, err := range a.Schemas(a.ctx, in.After) {
		if err != nil {
			return out, err
		}
		if len(out.Schemas) == int(in.Limit) {
			out.Next = out.Schemas[len(out.Schemas)-1].Topic
			break
		}
		out.Schemas = append(out.Schemas, summarizeSchema(&s))
	}
	return out, nil
}

type getSchemaInput struct {
	topicPath
	Version uint32 `query:"version" doc:"One of the last 10. Default: the latest."`
}

// allowsPartial is always true, because only the violations depend on the partitions.
func (*getSchemaInput) allowsPartial() bool { return true }

// getSchema returns a version of a topic's schema. The count of violations comes from the partitions, so the response
// names those that are unavailable.
func getSchema(a admin, in *getSchemaInput) (topicSchema, error) {
	a.available.SkipAll(in.Topic)
	s, err := a.DescribeSchema(a.ctx, in.Topic, in.Version)
	return topicSchema{schemaSummary: summarizeSchema(&s), Violations: s.Violations, Schema: schemaDocument(s.Document), Text: string(s.Document)}, err
}

type putSchemaInput struct {
	topicPath
	Schema literal `json:"schema" required:"yes" long:"yes" doc:"A JSON Schema of draft 2020-12, or a string with its text."`
	Mode   string  `json:"mode" enum:"enforce,warn" default:"enforce" doc:"warn counts violations and refuses nothing."`
}

type schemaWarnings struct {
	Warnings []string `json:"warnings,omitzero" doc:"About keywords that check nothing, such as format or a misspelled one."`
}

// warningsOf compiles a schema, and returns warnings about its keywords that check nothing, such as misspelled ones.
func warningsOf(document []byte) (schemaWarnings, error) {
	_, s, err := schemawire.Compile(document)
	if err != nil {
		return schemaWarnings{}, err
	}
	return schemaWarnings{s.Warnings(parse.Suggestion)}, nil
}

type schemaChange struct {
	schemaSummary
	schemaWarnings
	Changed bool `json:"changed" doc:"false if the latest version already had this schema and mode."`
}

// putSchema sets a topic's schema, and warns about keywords in it that check nothing. It also drops the cached
// descriptions of topics, because the schema affects how publishes are sent.
func putSchema(a admin, in *putSchemaInput) (schemaChange, error) {
	warnings, err := warningsOf(in.Schema)
	if err != nil {
		return schemaChange{}, err
	}
	defer a.sessions.TopicsChanged()
	s, changed, err := a.SetSchema(a.ctx, in.Topic, in.Schema, client.SchemaMode(in.Mode))
	return schemaChange{summarizeSchema(&s), warnings, changed}, err
}

type checkSchemaInput struct {
	topicPath
	Schema literal `json:"schema" long:"yes" doc:"A JSON Schema, or a string with its text. Default: the topic's."`
	Recent uint32  `json:"recent" default:"1000" range:"1-100000" doc:"About this many messages are read, from the ends of all partitions."`
}

type schemaCheck struct {
	Checked    uint64          `json:"checked"`
	Failed     uint64          `json:"failed"`
	Failures   []schemaFailure `json:"failures" doc:"The first 20."`
	Incomplete int             `json:"incomplete_partitions,omitzero" doc:"Partitions that are unavailable, or whose latest messages an open transaction hides."`
	schemaWarnings
}

type schemaFailure struct {
	Partition *uint32 `json:"partition,omitzero"`
	Offset    *uint64 `json:"offset,omitzero"`
	Cron      string  `json:"cron,omitzero" doc:"Instead of partition and offset: the name of a recurring schedule."`
	Path      string  `json:"path" doc:"Of the offending value, such as $.items[2].price."`
	Rule      string  `json:"rule" doc:"The schema's keyword."`
	Detail    string  `json:"detail"`
}

// checkSchema validates a topic's recent messages against a schema, by default the topic's own. It reserves the memory
// that validating the largest possible message takes.
func checkSchema(a admin, in *checkSchemaInput) (schemaCheck, error) {
	document := []byte(in.Schema)
	if document == nil {
		s, err := a.DescribeSchema(a.ctx, in.Topic, 0)
		if err != nil {
			return schemaCheck{}, err
		}
		document = s.Document
	}
	if err := a.awaitListRoom(); err != nil {
		return schemaCheck{}, err
	}
	warnings, err := warningsOf(document)
	if err != nil {
		return schemaCheck{}, err
	}
	facts, err := a.DescribeTopic(a.ctx, in.Topic)
	if err != nil {
		return schemaCheck{}, err
	}
	largest, _ := facts.Settings.Get(protocol.SettingMaxMessageBytes)
	if err := a.quota.Reserve(int(min(jsonschema.Memory(int(largest)), a.options.InflightBytes/4))); err != nil {
		return schemaCheck{}, err
	}
	check, err := raw.Of(a.Client).CheckSchema(a.ctx, in.Topic, document, uint64(in.Recent))
	out := schemaCheck{Checked: check.Checked, Failed: check.Failed, Failures: []schemaFailure{}, schemaWarnings: warnings}
	out.Incomplete = check.Incomplete
	for _, f := range check.Failures {
		one := schemaFailure{Cron: f.Cron, Path: f.Path, Rule: f.Rule, Detail: f.Detail}
		// The message of a schedule is checked too, and has no position in the topic.
		if f.Cron == "" {
			one.Partition, one.Offset = &f.Address.Partition, &f.Address.Offset
		}
		out.Failures = append(out.Failures, one)
	}
	return out, err
}

func deleteSchema(a admin, in *topicPath) (noContent, error) {
	return noContent{}, a.DeleteSchema(a.ctx, in.Topic)
}
