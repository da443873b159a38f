package recordjson

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
)

// MaxLine bounds the line of a message of some bytes. One byte takes up to six in JSON.
func MaxLine(messageBytes int) int { return 6*messageBytes + 1<<20 }

// MaxBase64Line bounds the line of any message whose value is in base64, or is text with few escapes.
const MaxBase64Line = protocol.MaxMessageBytes/3*4 + 1<<20

// contentFields are the fields of a JSON line that make the message.
var contentFields = []string{"key", "key_base64", "value", "value_base64", "headers", "lane", "priority", "id"}

// ignoredFields are what consume, peek and dlq export print about the place and the history of a message.
var ignoredFields = []string{"topic", "partition", "offset", "timestamp", "attempt", "state", "attempts", "until", "holder",
	"dead_letter", "origin", "subscription", "first_delivery", "last_delivery", "last_holder", "reason", "error", "died", "redriven", "receipt"}

// jsonField is a member of a JSON object.
type jsonField struct {
	name  []byte
	value json.RawMessage
}

// Object has the members of a JSON object in order. It shares the memory of its text.
type Object []jsonField

const (
	// maxFields exceeds the number of names that any object may have, so checkNames refuses one that reaches it.
	maxFields = 64
	// MaxHeaders is the number of empty headers that fit a message.
	MaxHeaders = protocol.MaxHeaders / 3
)

// Parse reads the key, value, headers, lane and ID from a non-empty line; the result may share its memory.
// Unknown fields are errors, because ignoring a misspelled one would lose data. format is how errors name the input.
func Parse(line []byte, format string) (client.Message, error) {
	object, err := ParseLine(line, format)
	if err != nil {
		return client.Message{}, err
	}
	return object.Message()
}

// ParseLine is the first half of Parse: it checks the syntax and the names.
func ParseLine(line []byte, format string) (Object, error) {
	if !utf8.Valid(line) {
		return nil, errors.New("not valid UTF-8; convert the input, or put binary data in key_base64 and value_base64")
	}
	if bytes.IndexByte(line, 0) >= 0 {
		return nil, errors.New("a NUL byte; UTF-16 input needs a byte order mark")
	}
	object, err := parseJSONObject(line, maxFields)
	if err != nil {
		if syntax := explainSyntax(line); syntax != nil {
			return nil, fmt.Errorf("%w; %s takes one JSON object per line, as consume -o json and jq -c print them", syntax, format)
		}
		return nil, err
	}
	if lacks := object.Get("incomplete"); lacks != nil {
		return nil, fmt.Errorf(`the dead letter lacks its %.100s; remove the field "incomplete" to send what is left`, lacks)
	}
	if object.Get("state") != nil && object.Get("lane") == nil && !object.hasTimestamp() {
		return nil, errors.New(`peek could not read this message: the line has "state" but no "lane"`)
	}
	return object, object.checkNames(contentFields, ignoredFields)
}

// hasTimestamp tells a peeked message of the HTTP API, which leaves out the normal lane, from one that was not read.
func (o Object) hasTimestamp() bool {
	text, err := Bytes(o.Get("timestamp"))
	return err == nil && len(text) > 0 && string(text) != RFC3339(0)
}

// CheckIgnored refuses a field that is no part of the message, unless the line is the output of a read.
func (o Object) CheckIgnored() error {
	if o.Get("offset") != nil || o.Get("dead_letter") != nil {
		return nil
	}
	if o.Get("partition") != nil {
		return errors.New(`"partition" would be ignored: a line cannot choose its partition; choose one for all lines, or give a "key"`)
	}
	for _, f := range o {
		if slices.Contains(ignoredFields, string(f.name)) {
			return fmt.Errorf(`%q would be ignored; only the output of a read, which has an "offset", may have that field`, f.name)
		}
	}
	return nil
}

// HasLane reports whether the object names a lane.
func (o Object) HasLane() bool { return !isJSONNull(o.Get("lane")) || !isJSONNull(o.Get("priority")) }

// Message reads the key, value, headers, lane and ID.
func (o Object) Message() (m client.Message, err error) {
	if o.Get("value") == nil && o.Get("value_base64") == nil {
		return m, errors.New(`no "value" or "value_base64"; a tombstone has "value":null`)
	}
	if m.Key, err = o.bytes("key"); err != nil {
		return m, err
	}
	if m.Value, err = o.bytes("value"); err != nil {
		return m, err
	}
	if m.Headers, err = Headers(o.Get("headers")); err != nil {
		return m, fmt.Errorf(`"headers": %w`, err)
	}
	id, err := Bytes(o.Get("id"))
	if err == nil && id != nil {
		m.ID = string(id)
		err = CheckID(m.ID)
	}
	if err != nil {
		return m, fmt.Errorf(`"id": %w`, err)
	}
	m.Lane, err = o.lane()
	return m, err
}

// Key returns the key of a line that may be wrong in other ways, or nil if it has none that can be read.
func Key(line []byte) []byte {
	if len(line) == 0 {
		return nil
	}
	object, err := parseJSONObject(line, maxFields)
	if err != nil {
		return nil
	}
	key, err := object.bytes("key")
	if err != nil {
		return nil
	}
	return key
}

// explainSyntax says why a line is not exactly one JSON object, or returns nil if it is.
func explainSyntax(line []byte) error {
	if line[0] != '{' {
		return fmt.Errorf("not a JSON object: %.20q", line)
	}
	if json.Valid(line) {
		return nil
	}
	err := json.Unmarshal(line, new(struct{})) // unlike a Decoder it does not copy the line
	syntax, ok := errors.AsType[*json.SyntaxError](err)
	switch {
	case ok && syntax.Offset > 1 && json.Valid(line[:syntax.Offset-1]):
		return fmt.Errorf("unexpected %.20q after the object", line[syntax.Offset-1:])
	case ok && strings.HasPrefix(err.Error(), "unexpected end"):
		return errors.New("invalid JSON: the line ends inside the object")
	}
	return fmt.Errorf("invalid JSON: %w", err)
}

// Items yields the elements of a valid JSON array, or the alternating names and values of a valid object. They share
// the memory of text.
func Items(text []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) { scan(text, yield) }
}

// scanner reads JSON from memory, without copying it.
type scanner struct {
	jsontext.Decoder
	input bytes.Buffer
}

var scanners = sync.Pool{New: func() any { return new(scanner) }}

// lenient leaves repeated names and unpaired surrogates to those who decode an item, because a message's value may be
// any JSON, which is then stored as it is written.
var lenient = jsonv2.JoinOptions(jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))

// scan is Items for an array or object that may be invalid, and reports whether it is valid as far as it was read.
func scan(text []byte, yield func([]byte) bool) (valid bool) {
	s := scanners.Get().(*scanner)
	s.input = *bytes.NewBuffer(text)
	s.Reset(&s.input, lenient)
	defer func() {
		s.input = bytes.Buffer{} // or the pool would keep text in memory
		s.Reset(&s.input)
		scanners.Put(s)
	}()

	if _, err := s.ReadToken(); err != nil {
		return false
	}
	for s.PeekKind() != '}' && s.PeekKind() != ']' {
		item, err := s.ReadValue()
		if err != nil {
			return false
		}
		end := int(s.InputOffset())
		if !yield(text[end-len(item) : end]) {
			return true
		}
	}
	_, err := s.ReadToken()
	return err == nil && len(bytes.TrimLeft(text[s.InputOffset():], " \t\r\n")) == 0
}

// Count returns the number of elements of a valid JSON array, or of members of a valid object; otherwise 0.
func Count(text []byte) (n int) {
	if text[0] != '[' && text[0] != '{' {
		return 0
	}
	for range Items(text) {
		n++
	}
	if text[0] == '{' {
		return n / 2
	}
	return n
}

// parseJSONObject returns the members of a JSON object, whose names may repeat. It reads no further than limit members.
func parseJSONObject(text []byte, limit int) (Object, error) {
	if text[0] != '{' {
		return nil, errors.New("not a JSON object")
	}
	object := make(Object, 0, 4)
	var quotedName []byte // nil while a name comes next
	valid := scan(text, func(item []byte) bool {
		if quotedName == nil {
			quotedName = item
			return true
		}
		object = append(object, jsonField{quotedName, item})
		quotedName = nil
		return len(object) < limit
	})
	if !valid {
		return nil, errors.New("invalid JSON")
	}
	for i := range object {
		name, err := Bytes(object[i].name)
		if err != nil {
			return nil, err
		}
		if len(name) > protocol.MaxHeaders {
			return nil, fmt.Errorf("the name %.40q has %d bytes", name, len(name))
		}
		object[i].name = name
	}
	return object, nil
}

// Get returns the value of a member, or nil if there is none.
func (o Object) Get(name string) json.RawMessage {
	for _, f := range o {
		if string(f.name) == name {
			return f.value
		}
	}
	return nil
}

// checkNames refuses repeated names and names that are in neither list.
func (o Object) checkNames(known, ignored []string) error {
	for i, f := range o {
		if len(known) == 0 {
			return fmt.Errorf("unknown field %.100q (there are no fields)", f.name)
		}
		name := string(f.name)
		if !slices.Contains(known, name) && !slices.Contains(ignored, name) {
			hint := parse.Suggestion(string(bytes.TrimSpace(f.name)), known)
			return fmt.Errorf("unknown field %.100q (the fields are %s)%s", f.name, strings.Join(known, ", "), hint)
		}
		if o[:i].Get(name) != nil {
			return fmt.Errorf("the field %q is given twice", f.name)
		}
	}
	return nil
}

// bytes returns the content of the member name or name_base64; nil if both are missing or null.
func (o Object) bytes(name string) ([]byte, error) {
	plain, encoded := o.Get(name), o.Get(name+"_base64")
	switch {
	case isJSONNull(encoded):
		b, err := Bytes(plain)
		if err != nil {
			return nil, fmt.Errorf("%q: %w", name, err)
		}
		return b, nil
	case !isJSONNull(plain):
		return nil, fmt.Errorf(`both "%s" and "%[1]s_base64" are given`, name)
	}
	b, err := Base64(encoded)
	if err != nil {
		return nil, fmt.Errorf(`"%s_base64" is %w`, name, err)
	}
	return b, nil
}

// Base64 decodes a JSON string of base64, padded or not. Trailing bits that are not zero are an error, because no
// encoder writes them: the string is plain text.
func Base64(value json.RawMessage) ([]byte, error) {
	text, err := Bytes(value)
	if err != nil || value[0] != '"' {
		return nil, errors.New("not a string")
	}
	encoding := paddedBase64
	if bytes.IndexByte(text, '=') < 0 {
		encoding = rawBase64
	}
	b, err := encoding.AppendDecode([]byte{}, text)
	if err != nil {
		return nil, fmt.Errorf("not base64: %w", err)
	}
	return b, nil
}

var paddedBase64, rawBase64 = base64.StdEncoding.Strict(), base64.RawStdEncoding.Strict()

// lane returns the member lane or its synonym priority; the normal lane without them.
func (o Object) lane() (client.Lane, error) {
	name := "lane"
	if !isJSONNull(o.Get("priority")) {
		if !isJSONNull(o.Get(name)) {
			return client.Normal, errors.New(`both "lane" and "priority" are given`)
		}
		name = "priority"
	}
	text, err := Bytes(o.Get(name))
	lane := client.Normal
	if err == nil && text != nil {
		lane, err = ParseLane(strings.ToLower(string(text[:min(len(text), 100)])))
	}
	if err != nil {
		return client.Normal, fmt.Errorf("%q is %.100s: %w", name, o.Get(name), err)
	}
	return lane, nil
}

// Headers reads [{"name":…,"value":…},…] or {"NAME":VALUE,…}.
func Headers(value json.RawMessage) (headers []client.Header, err error) {
	if isJSONNull(value) {
		return nil, nil
	}
	if n := Count(value); n > MaxHeaders {
		return nil, fmt.Errorf("%d headers do not fit the limit of %d bytes", n, protocol.MaxHeaders)
	}
	if value[0] == '{' {
		object, err := parseJSONObject(value, MaxHeaders)
		for _, f := range object {
			b, err := Bytes(f.value)
			if err != nil {
				return nil, fmt.Errorf("%.100q: %w", f.name, err)
			}
			headers = append(headers, client.Header{Name: string(f.name), Value: b})
		}
		return headers, err
	}
	if value[0] != '[' {
		return nil, errors.New(`neither a list of {"name":…,"value":…} nor an object`)
	}
	for item := range Items(value) {
		h, err := parseJSONHeader(item)
		if err != nil {
			return nil, fmt.Errorf("header %d: %w", len(headers)+1, err)
		}
		headers = append(headers, h)
	}
	return headers, nil
}

func parseJSONHeader(text []byte) (h client.Header, err error) {
	object, err := parseJSONObject(text, maxFields)
	if err != nil {
		return h, err
	}
	if err := object.checkNames([]string{"name", "name_base64", "value", "value_base64"}, nil); err != nil {
		return h, err
	}
	name, err := object.bytes("name")
	if err != nil {
		return h, err
	}
	if name == nil {
		return h, errors.New(`no "name"`)
	}
	h.Name = string(name)
	h.Value, err = object.bytes("value")
	return h, err
}

func isJSONNull(value json.RawMessage) bool { return value == nil || string(value) == "null" }

// Bytes returns the text of a string, nil for null, and the JSON text of any other value as it is written.
func Bytes(value json.RawMessage) ([]byte, error) {
	switch {
	case isJSONNull(value):
		return nil, nil
	case value[0] != '"':
		return value, nil
	case bytes.IndexByte(value, '\\') < 0:
		return value[1 : len(value)-1], nil
	}
	text, err := jsontext.AppendUnquote(make([]byte, 0, len(value)), value) // json.Unmarshal would copy it thrice
	if err != nil {
		return nil, errSurrogate
	}
	return text, nil
}

// Unmarshal is json.Unmarshal for valid JSON, and refuses unpaired surrogates, which that would replace with U+FFFD.
func Unmarshal(value json.RawMessage, into any) error {
	if !value.IsValid(jsontext.AllowDuplicateNames(true)) {
		return errSurrogate
	}
	return json.Unmarshal(value, into)
}

// errSurrogate is the only reason for which package jsontext refuses UTF-8 that scan has accepted.
var errSurrogate = errors.New(`an escape from \ud800 to \udfff is an unpaired surrogate, not a character; use base64 for binary data`)

// ParseLane reads the name of a lane. Its error lists the names.
func ParseLane(text string) (client.Lane, error) {
	lane, err := client.ParseLane(text)
	if err != nil {
		names := make([]string, protocol.Lanes)
		for n := range protocol.Lanes {
			names[n] = n.String()
		}
		return lane, fmt.Errorf("not one of %s%s", strings.Join(names, ", "), parse.Suggestion(text, names))
	}
	return lane, nil
}

// ParseObject refuses text that is not exactly one JSON object whose fields have known names, each at most once.
// Decode its values with Bytes or Unmarshal.
func ParseObject(text []byte, known []string) (Object, error) {
	if !utf8.Valid(text) {
		return nil, errors.New("not valid UTF-8")
	}
	object, err := parseJSONObject(text, maxFields)
	if err != nil {
		return nil, cmp.Or(explainSyntax(text), err)
	}
	if err := object.checkNames(known, nil); err != nil {
		return nil, err
	}
	return object, nil
}
