package compat

import (
	"encoding/json"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
)

// The parts of an OpenAPI document that a client depends on.
type (
	document struct {
		Paths      map[string]map[string]operation
		Components struct {
			Schemas         map[string]*schema
			SecuritySchemes map[string]struct{ Scheme string }
		}
	}
	operation struct {
		OperationID string
		Security    []json.RawMessage // empty but present: no login is needed
		Parameters  []parameter
		RequestBody body
		Responses   map[string]body
	}
	parameter struct {
		Name, In string
		Required bool
		Schema   *schema
	}
	body struct {
		Required bool
		Headers  map[string]parameter
		Content  map[string]struct {
			Schema *schema
			Item   *schema `json:"x-itemSchema"`
		}
	}
	schema struct {
		Ref                     string `json:"$ref"`
		Type, Default           json.RawMessage
		Format, ContentEncoding string
		Enum, Required          []string
		Items                   *schema
		Properties              map[string]*schema
		AdditionalProperties    json.RawMessage // a schema or false
		AnyOf                   []*schema
	}
)

// direction says who writes a value. A request must not gain a required field, and a response must not lose one.
type direction string

const (
	request  direction = "request"
	response direction = "response"
)

// OpenAPI lists the routes, parameters, status codes, media types, headers and fields of an OpenAPI document.
func OpenAPI(text []byte) (Listing, error) {
	w := documentWalk{facts: Listing{}, seen: map[string]bool{}}
	if err := json.Unmarshal(text, &w.document); err != nil {
		return nil, err
	}
	for name, s := range w.Components.SecuritySchemes {
		w.facts.add("security %s: %s", name, s.Scheme)
	}
	for route, methods := range w.Paths {
		for method, op := range methods {
			w.operation(strings.ToUpper(method)+" "+route, op)
		}
	}
	return w.facts, nil
}

type documentWalk struct {
	document
	facts Listing
	seen  map[string]bool // named schemas that are listed, by direction
}

func (w *documentWalk) operation(route string, op operation) {
	w.facts.add("%s: operation %s", route, op.OperationID)
	if op.Security != nil && len(op.Security) == 0 {
		w.facts.add("%s: needs no login", route)
	}
	required := map[string]bool{}
	for _, p := range op.Parameters {
		w.schema(request, route+": "+p.In+" "+p.Name, p.Schema)
		if p.Required {
			required[p.Name] = true
		}
	}
	w.facts.add("%s: requires %v, and a body: %t", route, slices.Sorted(maps.Keys(required)), op.RequestBody.Required)
	w.body(request, route+": body", op.RequestBody)
	for status, b := range op.Responses {
		w.facts.add("%s: answers %s", route, status)
		w.body(response, route+": "+status, b)
	}
}

func (w *documentWalk) body(d direction, at string, b body) {
	for name, header := range b.Headers {
		w.schema(d, at+" header "+name, header.Schema)
	}
	for media, content := range b.Content {
		w.schema(d, at+" "+media, content.Schema)
		if content.Item != nil {
			w.schema(d, at+" "+media+" item", content.Item)
		}
	}
}

func (w *documentWalk) schema(d direction, at string, s *schema) {
	if s == nil {
		w.facts.add("%s is anything", at)
		return
	}
	if s.Ref != "" {
		name := path.Base(s.Ref)
		w.facts.add("%s is %s", at, name)
		if named := string(d) + " " + name; !w.seen[named] {
			w.seen[named] = true
			w.schema(d, named, w.Components.Schemas[name])
		}
		return
	}
	w.facts.add("%s is %s", at, words(string(s.Type), s.Format, s.ContentEncoding))
	if s.Default != nil {
		w.facts.add("%s defaults to %s", at, s.Default)
	}
	for _, value := range s.Enum {
		w.facts.add("%s can be %s", at, value)
	}
	if d == request && s.Properties != nil {
		w.facts.add("%s requires %v", at, slices.Sorted(slices.Values(s.Required)))
	}
	for name, property := range s.Properties {
		w.schema(d, at+" ."+name, property)
		if d == response && slices.Contains(s.Required, name) {
			w.facts.add("%s .%s is always present", at, name)
		}
	}
	if s.Items != nil {
		w.schema(d, at+"[]", s.Items)
	}
	if values := new(schema); json.Unmarshal(s.AdditionalProperties, values) == nil {
		w.schema(d, at+" .*", values)
	}
	for _, choice := range s.AnyOf {
		w.schema(d, at, choice)
	}
}

var (
	requestTypes    = regexp.MustCompile(`^((?:OpenAPI )?(?:request |\w+ /\S*: body ).* is )((?: ?(?:string|object|array|number|integer|boolean|null))+)$`)
	requestRequires = regexp.MustCompile(`^((?:OpenAPI )?(?:request |\w+ /\S*: ).*requires )\[(.*)\](, and a body: true)?`)
)

// relaxed reports whether fact is about a request, and today's document accepts more there: further JSON types, or
// fewer required fields.
func relaxed(fact string, today Listing) bool {
	for _, rule := range []*regexp.Regexp{requestTypes, requestRequires} {
		before := rule.FindStringSubmatch(fact)
		if before == nil {
			continue
		}
		for candidate := range today {
			now := rule.FindStringSubmatch(candidate)
			switch {
			case now == nil || now[1] != before[1]:
			case rule == requestTypes && subset(before[2], now[2]):
				return true
			case rule == requestRequires && subset(now[2], before[2]) && (now[3] == "" || before[3] != ""):
				return true
			}
		}
	}
	return false
}

// subset reports whether every word of part is a word of whole.
func subset(part, whole string) bool {
	return !slices.ContainsFunc(strings.Fields(part), func(word string) bool { return !slices.Contains(strings.Fields(whole), word) })
}

// words joins the words of JSON texts, without their punctuation and layout.
func words(texts ...string) string {
	list := strings.FieldsFunc(strings.Join(texts, " "), func(r rune) bool { return strings.ContainsRune("[]\", \n", r) })
	if len(list) == 0 {
		return "untyped"
	}
	return strings.Join(list, " ")
}
