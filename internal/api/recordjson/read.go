package recordjson

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/api/setting"
	"github.com/millrace-mq/millrace/protocol"
)

// MaxLine bounds a line: one byte of a message takes up to six in JSON.
const MaxLine = 6*protocol.MaxMessageBytes + 1<<20

// contentFields are the fields of a JSON line that make the message.
var contentFields = []string{"key", "key_base64", "value", "value_base64", "headers", "lane", "priority", "id"}

// ignoredFields are what consume, peek and dlq export print about the place and the history of a message.
var ignoredFields = []string{"topic", "partition", "offset", "timestamp", "attempt", "state", "attempts", "until", "holder",
	"dead_letter", "origin", "subscription", "first_delivery", "last_delivery", "last_holder", "reason", "error", "died", "redriven"}

// jsonField is a member of a JSON object.
type jsonField struct {
	name  string
	value json.RawMessage
}

// jsonObject has the members of an object in order, including repeated names.
type jsonObject []jsonField

// Parse reads the key, value, headers, lane and ID from a non-empty line; the result may share its memory.
// Unknown fields are errors, because ignoring a misspelled one would lose data. format is how errors name the input.
func Parse(line []byte, format string) (m client.Message, err error) {
	if !utf8.Valid(line) {
		return m, errors.New("not valid UTF-8; convert the input, or put binary data in key_base64 and value_base64")
	}
	if bytes.IndexByte(line, 0) >= 0 {
		return m, errors.New("a NUL byte; UTF-16 input needs a byte order mark")
	}
	if err := checkJSONObject(line); err != nil {
		return m, fmt.Errorf("%w; %s takes one JSON object per line, as consume -o json and jq -c print them", err, format)
	}
	object, err := parseJSONObject(line)
	if err != nil {
		return m, err
	}
	if lacks := object.get("incomplete"); lacks != nil {
		return m, fmt.Errorf(`the dead letter lacks its %s; remove the field "incomplete" to send what is left`, lacks)
	}
	if object.get("state") != nil && object.get("lane") == nil {
		return m, errors.New(`peek could not read this message: the line has "state" but no "lane"`)
	}
	if err := object.checkNames(contentFields, ignoredFields); err != nil {
		return m, err
	}
	if object.get("value") == nil && object.get("value_base64") == nil {
		return m, errors.New(`no "value" or "value_base64"; a tombstone has "value":null`)
	}
	if m.Key, err = object.bytes("key"); err != nil {
		return m, err
	}
	if m.Value, err = object.bytes("value"); err != nil {
		return m, err
	}
	if m.Headers, err = parseJSONHeaders(object.get("headers")); err != nil {
		return m, fmt.Errorf(`"headers": %w`, err)
	}
	id, err := jsonBytes(object.get("id"))
	if err == nil && id != nil {
		m.ID, err = string(id), CheckID(string(id))
	}
	if err != nil {
		return m, fmt.Errorf(`"id": %w`, err)
	}
	m.Lane, err = object.lane()
	return m, err
}

// checkJSONObject explains why a line is not exactly one JSON object.
func checkJSONObject(line []byte) error {
	if line[0] != '{' {
		return fmt.Errorf("not a JSON object: %.20q", line)
	}
	if json.Valid(line) {
		return nil
	}
	in := json.NewDecoder(bytes.NewReader(line))
	switch err := in.Decode(new(json.RawMessage)); {
	case errors.Is(err, io.ErrUnexpectedEOF):
		return errors.New("invalid JSON: the line ends inside the object")
	case err != nil:
		return fmt.Errorf("invalid JSON: %w", err)
	}
	return fmt.Errorf("unexpected %.20q after the object", bytes.TrimSpace(line[in.InputOffset():]))
}

// splitJSON returns the elements of a valid JSON array, or the alternating names and values of a valid object.
// json.Decoder can do the same, but allocates for every token and limits the rate of an import.
func splitJSON(text []byte) [][]byte {
	parts := make([][]byte, 0, 16)
	depth, from := 0, 1
	for i := 1; i < len(text); i++ {
		switch c := text[i]; {
		case c == '"':
			for i++; text[i] != '"'; i++ {
				if text[i] == '\\' {
					i++
				}
			}
		case c == '{' || c == '[':
			depth++
		case depth > 0 && (c == '}' || c == ']'):
			depth--
		case depth == 0 && (c == ',' || c == ':' || i == len(text)-1):
			if part := bytes.TrimSpace(text[from:i]); len(part) > 0 {
				parts = append(parts, part)
			}
			from = i + 1
		}
	}
	return parts
}

// parseJSONObject splits a valid JSON value, which must be an object, into its members.
func parseJSONObject(text []byte) (jsonObject, error) {
	if text[0] != '{' {
		return nil, errors.New("not a JSON object")
	}
	parts := splitJSON(text)
	object := make(jsonObject, 0, len(parts)/2)
	for pair := range slices.Chunk(parts, 2) {
		name, err := jsonBytes(pair[0])
		if err != nil {
			return nil, err
		}
		object = append(object, jsonField{string(name), pair[1]})
	}
	return object, nil
}

// get returns the value of a member, or nil if there is none.
func (o jsonObject) get(name string) json.RawMessage {
	for _, f := range o {
		if f.name == name {
			return f.value
		}
	}
	return nil
}

// checkNames refuses repeated names and names that are in neither list.
func (o jsonObject) checkNames(known, ignored []string) error {
	for i, f := range o {
		if !slices.Contains(known, f.name) && !slices.Contains(ignored, f.name) {
			return fmt.Errorf("unknown field %.100q (the fields are %s)%s", f.name, strings.Join(known, ", "), setting.Suggestion(strings.TrimSpace(f.name), known))
		}
		if o[:i].get(f.name) != nil {
			return fmt.Errorf("the field %q is given twice", f.name)
		}
	}
	return nil
}

// bytes returns the content of the member name or name_base64; nil if both are missing or null.
func (o jsonObject) bytes(name string) ([]byte, error) {
	plain, encoded := o.get(name), o.get(name+"_base64")
	switch {
	case isJSONNull(encoded):
		b, err := jsonBytes(plain)
		if err != nil {
			return nil, fmt.Errorf("%q: %w", name, err)
		}
		return b, nil
	case !isJSONNull(plain):
		return nil, fmt.Errorf(`both "%s" and "%[1]s_base64" are given`, name)
	}
	var text string
	if json.Unmarshal(encoded, &text) != nil {
		return nil, fmt.Errorf(`"%s_base64" is not a string`, name)
	}
	encoding := base64.StdEncoding
	if !strings.Contains(text, "=") {
		encoding = base64.RawStdEncoding
	}
	b, err := encoding.AppendDecode([]byte{}, []byte(text))
	if err != nil {
		return nil, fmt.Errorf(`"%s_base64": %w`, name, err)
	}
	return b, nil
}

// lane returns the member lane or its synonym priority; the normal lane without them.
func (o jsonObject) lane() (client.Lane, error) {
	name := "lane"
	if !isJSONNull(o.get("priority")) {
		if !isJSONNull(o.get(name)) {
			return client.Normal, errors.New(`both "lane" and "priority" are given`)
		}
		name = "priority"
	}
	text, err := jsonBytes(o.get(name))
	lane := client.Normal
	if err == nil && text != nil {
		lane, err = ParseLane(strings.ToLower(string(text)))
	}
	if err != nil {
		return client.Normal, fmt.Errorf("%q is %.100s: %w", name, o.get(name), err)
	}
	return lane, nil
}

// parseJSONHeaders reads [{"name":…,"value":…},…] or {"NAME":VALUE,…}.
func parseJSONHeaders(value json.RawMessage) (headers []client.Header, err error) {
	if isJSONNull(value) {
		return nil, nil
	}
	if value[0] == '{' {
		object, err := parseJSONObject(value)
		for _, f := range object {
			b, err := jsonBytes(f.value)
			if err != nil {
				return nil, fmt.Errorf("%.100q: %w", f.name, err)
			}
			headers = append(headers, client.Header{Name: f.name, Value: b})
		}
		return headers, err
	}
	if value[0] != '[' {
		return nil, errors.New(`neither a list of {"name":…,"value":…} nor an object`)
	}
	for i, item := range splitJSON(value) {
		h, err := parseJSONHeader(item)
		if err != nil {
			return nil, fmt.Errorf("header %d: %w", i+1, err)
		}
		headers = append(headers, h)
	}
	return headers, nil
}

func parseJSONHeader(text []byte) (h client.Header, err error) {
	object, err := parseJSONObject(text)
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

// jsonBytes returns the text of a string, nil for null, and the JSON text of any other value as it is written.
func jsonBytes(value json.RawMessage) ([]byte, error) {
	switch {
	case isJSONNull(value):
		return nil, nil
	case value[0] != '"':
		return value, nil
	case bytes.IndexByte(value, '\\') < 0:
		return value[1 : len(value)-1], nil
	}
	var text string
	err := errors.Join(checkSurrogates(value), json.Unmarshal(value, &text))
	return []byte(text), err
}

// checkSurrogates refuses the escape of an unpaired surrogate in a valid JSON string. encoding/json would replace it
// with U+FFFD.
func checkSurrogates(text []byte) error {
	escaped := func(i int) rune { // the code unit of the \uXXXX at i, or 0
		if i+6 > len(text) || text[i] != '\\' || text[i+1] != 'u' {
			return 0
		}
		unit, err := strconv.ParseUint(string(text[i+2:i+6]), 16, 16)
		if err != nil {
			return 0
		}
		return rune(unit)
	}
	for i := 0; i < len(text); i++ {
		if text[i] != '\\' {
			continue
		}
		if r := escaped(i); utf16.IsSurrogate(r) {
			if utf16.DecodeRune(r, escaped(i+6)) == unicode.ReplacementChar {
				return fmt.Errorf("%s is an unpaired surrogate, not a character; use base64 for binary data", text[i:i+6])
			}
			i += 6
		}
		i++ // the escaped character, which may be a backslash
	}
	return nil
}

// ParseLane reads the name of a lane. Its error lists the names.
func ParseLane(text string) (client.Lane, error) {
	lane, err := client.ParseLane(text)
	if err != nil {
		names := make([]string, protocol.Lanes)
		for n := range protocol.Lanes {
			names[n] = n.String()
		}
		return lane, fmt.Errorf("not one of %s%s", strings.Join(names, ", "), setting.Suggestion(text, names))
	}
	return lane, nil
}

// CheckObject refuses text that is not exactly one JSON object whose fields have known names, each at most once.
func CheckObject(text []byte, known []string) error {
	if !utf8.Valid(text) {
		return errors.New("not valid UTF-8")
	}
	if err := checkJSONObject(text); err != nil {
		return err
	}
	object, err := parseJSONObject(text)
	if err == nil {
		err = object.checkNames(known, nil)
	}
	if err != nil {
		return err
	}
	return checkSurrogates(text)
}
