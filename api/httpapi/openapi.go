package httpapi

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"path"
	"reflect"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// schema is the subset of JSON Schema 2020-12 that the document uses.
type schema struct {
	Ref                  string             `json:"$ref,omitzero"`
	Type                 any                `json:"type,omitzero"` // a name or a list of names
	Description          string             `json:"description,omitzero"`
	Format               string             `json:"format,omitzero"`
	ContentEncoding      string             `json:"contentEncoding,omitzero"`
	Enum                 []string           `json:"enum,omitzero"`
	Default              any                `json:"default,omitzero"`
	Examples             []string           `json:"examples,omitzero"`
	Minimum              *uint64            `json:"minimum,omitzero"`
	Maximum              uint64             `json:"maximum,omitzero"`
	MinItems             uint64             `json:"minItems,omitzero"`
	MaxItems             uint64             `json:"maxItems,omitzero"`
	Items                *schema            `json:"items,omitzero"`
	Properties           map[string]*schema `json:"properties,omitzero"`
	Required             []string           `json:"required,omitzero"`
	AdditionalProperties any                `json:"additionalProperties,omitzero"` // a schema or false
	AnyOf                []*schema          `json:"anyOf,omitzero"`
}

type operation struct {
	OperationID string               `json:"operationId"`
	Summary     string               `json:"summary"`
	Description string               `json:"description,omitzero"`
	Tags        []string             `json:"tags"`
	Security    []map[string][]any   `json:"security,omitzero"`
	Parameters  []parameter          `json:"parameters,omitzero"`
	RequestBody *requestBody         `json:"requestBody,omitzero"`
	Responses   map[string]*response `json:"responses"`
}

type parameter struct {
	Name        string  `json:"name,omitzero"`
	In          string  `json:"in,omitzero"`
	Description string  `json:"description,omitzero"`
	Required    bool    `json:"required,omitzero"`
	Schema      *schema `json:"schema"`
}

type media struct {
	Schema     *schema `json:"schema,omitzero"`
	ItemSchema *schema `json:"x-itemSchema,omitzero"` // of each line or event
}

type requestBody struct {
	Required bool             `json:"required,omitzero"`
	Content  map[string]media `json:"content"`
}

type response struct {
	Description string               `json:"description"`
	Headers     map[string]parameter `json:"headers,omitzero"`
	Content     map[string]media     `json:"content,omitzero"`
}

// generator collects the named schemas of a document.
type generator struct {
	schemas map[string]*schema
	types   map[string]reflect.Type // what each name stands for
	err     error                   // two types have one name
}

func newGenerator() *generator {
	return &generator{schemas: map[string]*schema{}, types: map[string]reflect.Type{}}
}

var anyJSON = []string{"string", "object", "array", "number", "boolean", "null"}

// textSchemas describes the types whose JSON form differs from their Go kind.
var textSchemas = map[reflect.Type]schema{
	reflect.TypeFor[duration]():  {Type: "string", Examples: []string{"30s", "1h30m"}},
	reflect.TypeFor[moment]():    {Type: "string", Examples: []string{"2026-11-30T10:00:00Z", "@1796000000"}},
	reflect.TypeFor[position]():  {Type: []string{"string", "integer"}, Examples: []string{"start", "end", "45678", "-100", "-15m", "2026-11-30T10:00:00Z"}},
	reflect.TypeFor[scalar]():    {Type: []string{"string", "number", "boolean"}},
	reflect.TypeFor[instant]():   {Type: "string", Format: "date-time"},
	reflect.TypeFor[time.Time](): {Type: "string", Format: "date-time"},
	reflect.TypeFor[id]():        {Type: "string"},
	reflect.TypeFor[literal]():   {Type: anyJSON},
	reflect.TypeFor[encoded]():   {Type: "string", ContentEncoding: "base64"},
	reflect.TypeFor[[]byte]():    {Type: "string", ContentEncoding: "base64"},
}

// described is a type that builds its own schema.
type described interface{ schema(*generator) *schema }

// schemaOf returns the JSON Schema of a Go type. Structs become named components, to which the result refers.
func (g *generator) schemaOf(t reflect.Type) *schema {
	if t.Kind() == reflect.Pointer {
		return g.schemaOf(t.Elem())
	}
	if s, ok := textSchemas[t]; ok {
		return &s
	}
	if d, ok := reflect.Zero(t).Interface().(described); ok {
		return d.schema(g)
	}
	switch t.Kind() {
	case reflect.String:
		return &schema{Type: "string"}
	case reflect.Bool:
		return &schema{Type: "boolean"}
	case reflect.Float64:
		return &schema{Type: "number"}
	case reflect.Slice:
		return &schema{Type: "array", Items: g.schemaOf(t.Elem())}
	case reflect.Map:
		return &schema{Type: "object", AdditionalProperties: g.schemaOf(t.Elem())}
	case reflect.Struct:
		// The types of these two packages get a prefix, because their names would collide with those of this package.
		if t.PkgPath() == reflect.TypeFor[adminwire.Status]().PkgPath() {
			return g.named("Cluster"+t.Name(), t, g.object(t))
		}
		if t.PkgPath() == reflect.TypeFor[activity.Queue]().PkgPath() {
			return g.named("Activity"+t.Name(), t, g.object(t))
		}
		return g.named(t.Name(), t, g.object(t))
	}
	return &schema{Type: "integer", Format: "int64"}
}

// named adds the schema of a type to the components and returns a reference to it.
func (g *generator) named(name string, t reflect.Type, s *schema) *schema {
	name = strings.ToUpper(name[:1]) + name[1:]
	if other := g.types[name]; other != nil && other != t {
		g.err = errors.Join(g.err, fmt.Errorf("the types %v and %v both have the schema name %s: rename the newer one", other, t, name))
	}
	g.schemas[name], g.types[name] = s, t
	return &schema{Ref: "#/components/schemas/" + name}
}

// object describes an output struct. A field without omitzero is always present.
func (g *generator) object(t reflect.Type) *schema {
	s := &schema{Type: "object", Properties: map[string]*schema{}}
	for _, f := range reflect.VisibleFields(t) {
		name, option, _ := strings.Cut(f.Tag.Get("json"), ",")
		if name == "" || name == "-" {
			continue
		}
		s.Properties[name] = g.field(f)
		if option == "" {
			s.Required = append(s.Required, name)
		}
	}
	return s
}

// field returns the schema of a struct field, with the description and allowed values from its tags.
func (g *generator) field(f reflect.StructField) *schema {
	s := g.schemaOf(f.Type)
	s.Description = f.Tag.Get("doc")
	if values := f.Tag.Get("enum"); values != "" {
		s.Enum = strings.Split(values, ",")
	}
	return s
}

// input returns the schema of a parameter or body field, with the range and default from its tags.
func (g *generator) input(in *input) *schema {
	s := g.field(in.StructField)
	if low, high, ok := in.bounds(); ok && s.Items != nil {
		s.MinItems, s.MaxItems = low, high
	} else if ok {
		s.Minimum, s.Maximum = &low, high
	}
	if s.Type == "integer" && in.preset != "" || s.Type == "boolean" && in.preset != "" {
		s.Default = json.RawMessage(in.preset)
	} else if text := cmp.Or(in.preset, in.Tag.Get("implied")); text != "" { // the handler applies an implied default
		s.Default = text
	}
	return s
}

// operation describes a route: its parameters and body from the input type, and its responses from the output type.
func (g *generator) operation(rt *route) *operation {
	op := &operation{OperationID: rt.id, Tags: []string{rt.tag}, Responses: map[string]*response{
		"default": {Description: "An error.", Content: map[string]media{mediaProblem: {Schema: g.schemaOf(reflect.TypeFor[problem]())}}}}}
	op.Summary, op.Description, _ = strings.Cut(rt.summary, "\n")
	if rt.need.public {
		// An empty list overrides the document's default, and means that no credentials are needed.
		op.Security = []map[string][]any{}
	}
	// Describe each input as a parameter, as a field of the body, or as both.
	body, needsBody := &schema{Type: "object", Properties: map[string]*schema{}, AdditionalProperties: false}, false
	for i := range rt.inputs {
		in := &rt.inputs[i]
		if name := cmp.Or(in.path, in.query); name != "" {
			p := parameter{Name: name, In: "query", Required: in.path != "" || in.required && in.json == "", Schema: g.input(in)}
			p.Description, p.Schema.Description = p.Schema.Description, ""
			if in.path != "" {
				p.In = "path"
			}
			// In JSON a position may also be a number, but a parameter is always text.
			if in.Type == reflect.TypeFor[position]() || in.Type == reflect.TypeFor[*position]() {
				p.Schema.Type = "string"
			}
			op.Parameters = append(op.Parameters, p)
		}
		if in.json != "" {
			body.Properties[in.json] = g.input(in)
			if in.required && in.query == "" {
				body.Required, needsBody = append(body.Required, in.json), true
			}
		}
	}
	if _, ok := bindable[rt.id]; ok {
		op.Parameters = append(op.Parameters, bindingParameter)
	}
	if len(rt.fields) > 0 {
		op.RequestBody = &requestBody{Required: needsBody, Content: map[string]media{typeJSON[0]: {Schema: body}}}
	}
	// Describe the successful responses.
	switch rt.output {
	case reflect.TypeFor[sent]():
		// The handler writes its own response, which rt.describe documents.
	case reflect.TypeFor[noContent]():
		op.Responses["204"] = &response{Description: "Done."}
	default:
		content := map[string]media{typeJSON[0]: {Schema: g.schemaOf(rt.output)}}
		op.Responses[strconv.Itoa(rt.status)] = &response{Description: http.StatusText(rt.status) + ".", Content: content}
		if rt.output.Implements(reflect.TypeFor[fallible]()) {
			op.Responses["207"] = &response{Description: "Some items failed: see results.", Content: content}
		}
	}
	if rt.describe != nil {
		rt.describe(g, op)
	}
	return op
}

// openAPI generates the OpenAPI 3.1 document of a route table.
func openAPI(table []*route, version string) ([]byte, error) {
	g, paths := newGenerator(), map[string]map[string]*operation{}
	for _, rt := range table {
		if paths[rt.path] == nil {
			paths[rt.path] = map[string]*operation{}
		}
		paths[rt.path][strings.ToLower(rt.method)] = g.operation(rt)
	}
	if g.err != nil {
		return nil, g.err
	}
	type object = map[string]any
	return json.MarshalIndent(object{
		"openapi": "3.1.0",
		"info":    object{"title": "millrace HTTP API", "version": cmp.Or(version, "unknown"), "description": "Later versions may add routes, parameters and response fields."},
		"paths":   paths,
		"servers": []object{{"url": ".."}}, // relative to the document, which keeps a proxy's path prefix
		// The empty requirement is for a broker with auth = off, and for client certificates.
		"security": []object{{"token": []any{}}, {"password": []any{}}, {}},
		"components": object{"schemas": g.schemas, "securitySchemes": object{
			"token": object{"type": "http", "scheme": "bearer"}, "password": object{"type": "http", "scheme": "basic"}}},
	}, "", "  ")
}

func getOpenAPI(x *exchange, _ *struct{}) (sent, error) {
	document, err := x.document()
	if err == nil {
		x.send(http.StatusOK, typeJSON, document)
	}
	return sent{}, err
}

func describeOpenAPI(_ *generator, op *operation) {
	op.Responses["200"] = &response{Description: "This document.", Content: map[string]media{typeJSON[0]: {Schema: &schema{Type: "object"}}}}
}

// bytesProperties describes a field that is text, null, or base64 under another name, as recordjson writes it.
func bytesProperties(name, null string) map[string]*schema {
	return map[string]*schema{
		name:             {Type: []string{"string", "null"}, Description: null},
		name + "_base64": {Type: "string", ContentEncoding: "base64", Description: "Replaces " + name + " if the bytes are not UTF-8."},
	}
}

// header describes a header of a message.
func (g *generator) header() *schema {
	header := &schema{Type: "object", Properties: bytesProperties("name", "")}
	maps.Copy(header.Properties, bytesProperties("value", ""))
	return g.named("header", reflect.TypeFor[client.Header](), header)
}

// withContentSchema describes the fields of a struct followed by key, value and headers.
func (g *generator) withContentSchema(fields reflect.Type) *schema {
	s := g.object(fields)
	maps.Copy(s.Properties, bytesProperties("key", "null if the message has no key."))
	maps.Copy(s.Properties, bytesProperties("value", "null for a tombstone."))
	s.Properties["headers"] = &schema{Type: "array", Items: g.header()}
	return g.named(fields.Name(), fields, s)
}

// inputSchema is withContentSchema for a message that is published, which has more forms than one that is read.
func (g *generator) inputSchema(fields reflect.Type) *schema {
	ref := g.withContentSchema(fields)
	s := g.schemas[path.Base(ref.Ref)]
	for _, name := range []string{"key", "value"} {
		s.Properties[name].Type = anyJSON
		s.Properties[name].Description += " JSON other than a string is stored as it is written."
	}
	s.Properties["headers"] = headerList{}.schema(g)
	return ref
}
