package httpapi

import (
	"bytes"
	"cmp"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/internal/textfile"
	"github.com/millrace-mq/millrace/protocol"
)

// route is one operation. Its input and output types drive both decoding and the OpenAPI document.
//
// The tags of an input field are path, query and json (its name in each place where it may appear), and required,
// default, range, enum, long and doc.
type route struct {
	method, path, id, tag string
	summary               string // one line, then the description

	inputs []input
	fields []string     // of the JSON body
	output reflect.Type // of the JSON response
	serve  func(*exchange) error

	need      need
	status    int                          // of success
	settles   bool                         // see settlesJobs
	rawBody   bool                         // the handler reads the body
	bodyLimit int64                        // of the JSON body
	describe  func(*generator, *operation) // adds what the types cannot say to the OpenAPI operation
}

// input is one field of a route's input type.
type input struct {
	reflect.StructField
	path, query, json string
	preset            string // the default tag
	required          bool
	enum              []string
	long              bool
	low, high         uint64 // the range tag; 0 and 0 = none
}

// Output types without a JSON response.
type (
	noContent struct{} // 204
	sent      struct{} // the handler wrote the response
)

// fallible is an output that reports failures of some of its items, with status 207.
type fallible interface{ failures() int }

// newRoute builds a route from a typed handler. It reads the tags of In once, so that each request can be decoded into
// an In without parsing them again. pattern is a method and a path, and id is the operationId in OpenAPI.
func newRoute[In, Out any](pattern, id string, need need, summary string, serve func(*exchange, *In) (Out, error), options ...func(*route)) *route {
	rt := &route{id: id, need: need, summary: summary, output: reflect.TypeFor[Out](), status: http.StatusOK, bodyLimit: maxRequestBytes}
	rt.method, rt.path, _ = strings.Cut(pattern, " ")
	for _, f := range reflect.VisibleFields(reflect.TypeFor[In]()) {
		if f.Anonymous {
			continue
		}
		in := input{StructField: f, path: f.Tag.Get("path"), query: f.Tag.Get("query"), json: f.Tag.Get("json"), preset: f.Tag.Get("default"), required: f.Tag.Get("required") != ""}
		in.readLimits()
		// A GET has no body, so such an input can only come from the query.
		if rt.method == http.MethodGet {
			in.json = ""
		}
		rt.inputs = append(rt.inputs, in)
		if in.json != "" {
			rt.fields = append(rt.fields, in.json)
		}
	}
	if len(rt.fields) == 0 {
		rt.bodyLimit = maxEmptyBytes
	}
	for _, o := range options {
		o(rt)
	}
	rt.serve = func(x *exchange) error {
		// These let small requests and settlements go on while the memory budget is exhausted.
		x.quota.Allowance = x.allowance()
		x.quota.Settles = rt.need.settles
		var in In
		if err := rt.decode(x, reflect.ValueOf(&in).Elem()); err != nil {
			return err
		}
		out, err := serve(x, &in)
		if err == nil {
			rt.respond(x, out)
		}
		return err
	}
	return rt
}

// respond writes a handler's output. The responses to publishes encode themselves, because reflection would be a
// noticeable part of their cost.
func (rt *route) respond(x *exchange, out any) {
	if p, ok := out.(interface{ appendJSON([]byte) ([]byte, bool) }); ok {
		if body, ok := p.appendJSON(x.peer.scratch[:0]); ok {
			x.send(rt.status, typeJSON, body)
			return
		}
	}
	switch out.(type) {
	case sent, received, settledBatch: // the handler wrote the response
		return
	case noContent:
		x.quota.AllowWrite(0)
		x.w.WriteHeader(http.StatusNoContent)
		return
	}
	x.sendJSON(statusOf(out, rt.status), typeJSON, out)
}

// statusOf returns success, unless some items of the output failed.
func statusOf(out any, success int) int {
	if f, ok := out.(fallible); ok && f.failures() > 0 {
		return http.StatusMultiStatus
	}
	return success
}

// decode fills the input from path, query and body. Unknown names are errors: ignoring a misspelled filter or delay
// would do something other than what was asked.
func (rt *route) decode(x *exchange, into reflect.Value) error {
	query, err := rt.parseQuery(x.r.URL.RawQuery)
	if err != nil {
		return err
	}
	if x.scope, err = rt.scopeOf(query[bindingParameter.Name]); err != nil {
		return err
	}
	body, err := rt.parseBody(x)
	if err != nil {
		return err
	}
	for i := range rt.inputs {
		in := &rt.inputs[i]
		// An input can have values in the query (texts), and one in the JSON body (raw).
		field, texts, raw := into.FieldByIndex(in.Index), query[in.query], json.RawMessage(nil)
		if in.json != "" {
			raw = body.Get(in.json)
		}
		// A null counts as an absent field.
		if string(raw) == "null" {
			raw = nil
		}
		texts, raw = in.withoutRedundant(texts, raw)
		switch {
		case in.path != "":
			err = setText(field, x.r.PathValue(in.path))
		case texts != nil && raw != nil:
			err = errors.New("given in both the query and the body")
		case len(texts) > 1 && field.Kind() != reflect.Slice:
			err = errors.New("given twice")
		case texts != nil:
			for _, text := range texts {
				err = cmp.Or(err, setQuery(field, text))
			}
		case raw != nil:
			// Decoded items take many times the memory of their text, so they are counted and reserved first.
			items := recordjson.Count(raw)
			if err = in.checkItems(items); err != nil {
				break
			}
			if err := x.quota.Reserve(in.decodedSize(raw, items)); err != nil {
				return err
			}
			if err = setJSON(field, raw); err == nil && field.Kind() == reflect.Map && field.Len() != items {
				err = errors.New("a name is given twice")
			}
		case in.required:
			err = errors.New("required")
		case in.preset != "":
			err = setText(field, in.preset)
		default:
			continue
		}
		if err == nil && rt.method != http.MethodGet && in.isEmpty(field, x.r.URL.RawQuery) {
			err = errors.New("is empty; give a value, or omit it")
		}
		if err == nil {
			err = in.check(field)
		}
		if err != nil {
			return badRequest("%q: %.500v", cmp.Or(in.path, in.query, in.json), err)
		}
	}
	return nil
}

// isEmpty reports whether a parameter that was given has an empty value, as from an unset variable. A selector would
// then select everything, and a switch such as ?all= would be on. An input whose empty text has a meaning, such as a
// key, is a pointer.
func (in *input) isEmpty(field reflect.Value, rawQuery string) bool {
	switch {
	case in.query == "":
		return false
	case field.Kind() == reflect.String:
		return field.Len() == 0
	case field.Kind() == reflect.Bool:
		for pair := range strings.SplitSeq(rawQuery, "&") {
			if name, ok := strings.CutSuffix(pair, "="); ok && name == in.query {
				return true
			}
		}
	}
	return false
}

// withoutRedundant drops one of the values of an input that is in both the query and the body, if it is the default or
// repeats the other. Generated clients send the defaults of the OpenAPI document in both places.
func (in *input) withoutRedundant(texts []string, raw json.RawMessage) ([]string, json.RawMessage) {
	switch {
	case len(texts) != 1 || raw == nil || in.preset == "":
	// The comparison ignores case, because Python writes True.
	case strings.EqualFold(texts[0], in.preset):
		texts = nil
	case string(raw) == in.preset || strings.EqualFold(texts[0], string(raw)):
		raw = nil
	}
	return texts, raw
}

// parseQuery parses a query, and refuses a parameter that the route does not have. The error lists the route's
// parameters and suggests the closest.
func (rt *route) parseQuery(raw string) (url.Values, error) {
	if raw == "" {
		return nil, nil
	}
	query, err := url.ParseQuery(raw)
	if err != nil {
		return nil, badRequest("query: %v", err)
	}
	for name := range query {
		if name != "" && slices.ContainsFunc(rt.inputs, func(in input) bool { return in.query == name }) {
			continue
		}
		var known []string
		// Destructive routes also take the parameter binding, which is not among their inputs.
		if _, ok := bindable[rt.id]; ok {
			if name == bindingParameter.Name {
				continue
			}
			known = append(known, bindingParameter.Name)
		}
		for _, in := range rt.inputs {
			if in.query != "" {
				known = append(known, in.query)
			}
		}
		name = name[:min(len(name), 100)]
		return nil, badRequest("unknown query parameter %q (this route takes %s)%s", name, cmp.Or(strings.Join(known, ", "), "none"), parse.Suggestion(name, known))
	}
	return query, nil
}

// parseBody reads a JSON object whatever the Content-Type says, so that `curl -d` works. A route without fields reads
// its body too, to refuse what it would ignore.
func (rt *route) parseBody(x *exchange) (recordjson.Object, error) {
	if rt.rawBody {
		return nil, nil
	}
	body, err := x.readText(rt.bodyLimit, "http_body")
	if body = trimJSON(body); err != nil || len(body) == 0 {
		return nil, err
	}
	fields, err := recordjson.ParseObject(body, rt.fields)
	if err != nil {
		return nil, badRequest("request body: %v", err)
	}
	return fields, nil
}

// readText reads a body that is text in UTF-8, without its byte order mark. It refuses UTF-16, which Windows tools write.
func (x *exchange) readText(limit int64, setting string) ([]byte, error) {
	body, err := x.quota.ReadBody(limit, setting)
	if err != nil {
		return nil, err
	}
	if textfile.HasUTF16BOM(body) {
		return nil, badRequest("the body starts with a UTF-16 byte order mark; send it as UTF-8")
	}
	return textfile.TrimBOM(body), nil
}

const (
	maxEmptyBytes = 8 << 10 // of the body of a route without fields
	itemOverhead  = 64      // about the memory that a decoded element of a list or map takes besides its bytes
)

// checkItems refuses a list or map before it is decoded, because its elements take many times the memory of their text.
func (in *input) checkItems(n int) error {
	low, high, bounded := in.bounds()
	switch kind := in.Type.Kind(); {
	case kind == reflect.Slice && bounded && uint64(n) > high:
		return fmt.Errorf("has %d items, must have %d to %d", n, low, high)
	case in.hasItems() && n > recordjson.MaxHeaders:
		return fmt.Errorf("has %d items, must have at most %d", n, recordjson.MaxHeaders)
	}
	return nil
}

// hasItems reports whether the input is a map or a list. Bytes do not count, because JSON has them as one string.
func (in *input) hasItems() bool {
	return in.Type.Kind() == reflect.Map || in.Type.Kind() == reflect.Slice && in.Type.Elem().Kind() != reflect.Uint8
}

// decodedSize is about the memory that decoding a field's JSON takes.
func (in *input) decodedSize(raw json.RawMessage, items int) int {
	if in.hasItems() {
		return len(raw) + items*itemOverhead
	}
	return len(raw)
}

// setQuery is setText that accepts a time such as 2026-11-30T10:00+01:00, whose plus sign a query turns into a space.
func setQuery(field reflect.Value, text string) error {
	err := setText(field, text)
	if i := strings.LastIndexByte(text, ' '); err != nil && i >= 0 && setText(field, text[:i]+"+"+text[i+1:]) == nil {
		return nil
	}
	return err
}

// trimJSON removes a byte order mark and surrounding white space.
func trimJSON(text []byte) []byte { return bytes.TrimSpace(textfile.TrimBOM(text)) }

// setText parses a path or query value into field, according to the field's type. A pointer is allocated, and a slice
// gets one more element, since the parameter may be repeated. A boolean without a value, as in ?preview, is true.
func setText(field reflect.Value, text string) error {
	if field.Kind() == reflect.Pointer {
		field.Set(reflect.New(field.Type().Elem()))
		field = field.Elem()
	}
	if u, ok := field.Addr().Interface().(encoding.TextUnmarshaler); ok {
		return u.UnmarshalText([]byte(text))
	}
	switch field.Kind() {
	case reflect.String:
		field.SetString(text)
	case reflect.Slice:
		field.Set(reflect.Append(field, reflect.Zero(field.Type().Elem())))
		return setText(field.Index(field.Len()-1), text)
	case reflect.Bool:
		on, err := parse.Bool(cmp.Or(text, "true"))
		field.SetBool(on)
		return err
	default:
		n, err := strconv.ParseUint(text, 10, field.Type().Bits())
		if err != nil {
			return fmt.Errorf("%.40q is not a whole number from 0 to 2^%d-1", text, field.Type().Bits())
		}
		field.SetUint(n)
	}
	return nil
}

// setJSON decodes the JSON of a body field into field. For a value of the wrong type, the error says what is expected
// in the terms of JSON instead of Go.
func setJSON(field reflect.Value, raw json.RawMessage) error {
	var err error
	target := field.Addr().Interface()
	if u, ok := target.(json.Unmarshaler); ok {
		err = u.UnmarshalJSON(raw)
	} else if !setPlain(target, raw) {
		err = recordjson.Unmarshal(raw, target)
	}
	if _, wrong := errors.AsType[*json.UnmarshalTypeError](err); wrong {
		return fmt.Errorf("%.40s is not %s", raw, expected(field.Type()))
	}
	return err
}

// setPlain is a fast path of setJSON for the types that every job's requests have. It saves encoding/json's second
// check of raw. It returns false for other types and for invalid values, which encoding/json then handles.
func setPlain(target any, raw json.RawMessage) bool {
	quoted := raw[0] == '"'
	switch to := target.(type) {
	case *uint32:
		n, err := strconv.ParseUint(string(raw), 10, 32)
		*to = uint32(n)
		return err == nil
	case *string:
		text, err := recordjson.Bytes(raw)
		*to = string(text)
		return quoted && err == nil
	case *duration:
		text, err := recordjson.Bytes(raw)
		return quoted && err == nil && to.UnmarshalText(text) == nil
	}
	return false
}

// expected names the JSON form of an input type.
func expected(t reflect.Type) string {
	switch s := new(generator).schemaOf(t); {
	case s.Examples != nil:
		return fmt.Sprintf("a string such as %q", s.Examples[0])
	case s.Type == "array":
		return "an array of " + fmt.Sprint(s.Items.Type) + "s"
	case s.Type == "integer":
		return "a whole number in range"
	default:
		return "a JSON " + fmt.Sprint(s.Type)
	}
}

// check applies the tags enum and range. A range bounds a number, or the length of a list.
func (in *input) check(field reflect.Value) error {
	if in.enum != nil && !slices.Contains(in.enum, field.String()) {
		return fmt.Errorf("%.40q is not one of %s", field.String(), strings.Join(in.enum, ", "))
	}
	if err := in.checkLength(field); err != nil {
		return err
	}
	low, high, bounded := in.bounds()
	switch {
	case !bounded:
	case field.Kind() == reflect.Slice && (uint64(field.Len()) < low || uint64(field.Len()) > high):
		return fmt.Errorf("has %d items, must have %d to %d", field.Len(), low, high)
	case field.CanUint() && (field.Uint() < low || field.Uint() > high):
		return fmt.Errorf("is %d, must be %d to %d", field.Uint(), low, high)
	}
	return nil
}

// maxText bounds a text parameter, so that no request made from it exceeds a control frame.
const maxText = 8 << 10

// checkLength applies maxText to every text that is not tagged long.
func (in *input) checkLength(field reflect.Value) error {
	field = reflect.Indirect(field)
	if in.long {
		return nil
	}
	if field.Kind() == reflect.String && field.Len() > maxText {
		return fmt.Errorf("has %d bytes, must have at most %d", field.Len(), maxText)
	}
	for i := 0; field.Kind() == reflect.Slice && i < field.Len(); i++ {
		if err := in.checkLength(field.Index(i)); err != nil {
			return err
		}
	}
	return nil
}

// readLimits reads the tags enum, long and range, which is written as "1-1000".
func (in *input) readLimits() {
	in.long = in.Tag.Get("long") != ""
	if values := in.Tag.Get("enum"); values != "" {
		in.enum = strings.Split(values, ",")
	}
	if text := in.Tag.Get("range"); text != "" {
		if _, err := fmt.Sscanf(text, "%d-%d", &in.low, &in.high); err != nil {
			panic("httpapi: range of " + in.Name + ": " + err.Error())
		}
	}
}

// bounds returns the input's range tag. ok is false if it has none.
func (in *input) bounds() (low, high uint64, ok bool) { return in.low, in.high, in.high > 0 }

// duration is a length of time such as "30s".
type duration time.Duration

// UnmarshalText parses the duration.
func (d *duration) UnmarshalText(text []byte) error {
	parsed, err := protocol.ParseDuration(string(text))
	*d = duration(parsed)
	return err
}

// atMost refuses a duration beyond a limit.
func (d duration) atMost(name string, limit time.Duration) error {
	if time.Duration(d) > limit {
		return badRequest("%q: is %v, must be at most %v", name, time.Duration(d), limit)
	}
	return nil
}

// millis rounds up to whole milliseconds.
func (d duration) millis() uint32 {
	return uint32((time.Duration(d) + time.Millisecond - 1) / time.Millisecond)
}

// moment is a point in time as a user writes it.
type moment struct{ at time.Time }

// UnmarshalText parses the time.
func (m *moment) UnmarshalText(text []byte) (err error) {
	if m.at, err = parse.Time(string(text)); err != nil {
		return fmt.Errorf("time %.60q: %w", text, err)
	}
	return nil
}

// position is a place in a partition: start, end, 45678, -100, -15m or a time.
type position struct {
	parsed protocol.Position
	text   string // empty in the zero value
}

// at returns the position for a request at the broker's time now. A relative one such as -15m is parsed again, because
// UnmarshalText had only the machine's clock, which may differ.
func (p *position) at(now time.Time) protocol.Position {
	if counted, err := protocol.ParsePosition(p.text, now); err == nil {
		return counted
	}
	return p.parsed
}

// UnmarshalText parses the position.
func (p *position) UnmarshalText(text []byte) (err error) {
	p.text = string(text)
	if p.parsed, err = protocol.ParsePosition(p.text, time.Now()); err != nil {
		return errors.New(protocol.AsError(err).Text())
	}
	return nil
}

// UnmarshalJSON also accepts an offset as a number.
func (p *position) UnmarshalJSON(raw []byte) error {
	var text scalar
	if err := text.UnmarshalJSON(raw); err != nil {
		return err
	}
	return p.UnmarshalText([]byte(text))
}

// scalar is a JSON string, or the text of a JSON number or boolean.
type scalar string

// UnmarshalJSON keeps the text.
func (s *scalar) UnmarshalJSON(raw []byte) error {
	switch raw[0] {
	case '"':
		return recordjson.Unmarshal(raw, (*string)(s))
	case '{', '[', 'n':
		return fmt.Errorf("%.40s is not a string, number or boolean", raw)
	}
	*s = scalar(raw)
	return nil
}

// literal is a key or value as a batch line has it: the text of a string, or any other JSON as it is written. It may
// share the memory of the request's body.
type literal []byte

// UnmarshalJSON keeps the bytes.
func (l *literal) UnmarshalJSON(raw []byte) (err error) {
	*l, err = recordjson.Bytes(raw)
	return err
}

// encoded is bytes that are written in base64.
type encoded []byte

// UnmarshalJSON decodes the string.
func (e *encoded) UnmarshalJSON(raw []byte) (err error) {
	*e, err = recordjson.Base64(raw)
	return err
}

// eitherForm returns the one form of a key or value that a request has; nil if it has none.
func eitherForm(literalName string, l literal, encodedName string, e encoded) ([]byte, error) {
	if l != nil && e != nil {
		return nil, badRequest("give either %q or %q", literalName, encodedName)
	}
	if l != nil {
		return l, nil
	}
	return e, nil
}

// settings are the values of topic or queue settings by name, written as on the command line.
type settings map[string]scalar

// parse converts the settings to the protocol's form. table lists the settings that are valid, those of topics or those
// of queues.
func (m settings) parse(table []protocol.SettingSpec) (list protocol.TopicSettings, err error) {
	names := make([]string, len(table))
	for i := range table {
		names[i] = table[i].Name
	}
	for _, name := range slices.Sorted(maps.Keys(m)) {
		i := slices.IndexFunc(table, func(spec protocol.SettingSpec) bool { return manage.IsNamedSetting(&spec, strings.ToLower(name)) })
		if i < 0 {
			name = name[:min(len(name), 100)]
			return nil, badRequest("unknown setting %q%s", name, cmp.Or(parse.Suggestion(name, names), "; GET /v1/settings lists them"))
		}
		s, err := manage.ParseSetting(&table[i], string(m[name]))
		if err != nil {
			return nil, badRequest("%.500v", err)
		}
		if slices.ContainsFunc(list, func(other protocol.Setting) bool { return other.ID == s.ID }) {
			return nil, badRequest("the setting %q is given twice", names[i])
		}
		list = append(list, s)
	}
	return list, nil
}

// settingTexts returns settings by name, written as a user would type them. Settings that this release does not know
// are left out.
func settingTexts(list protocol.TopicSettings) map[string]string {
	texts := make(map[string]string, len(list))
	for _, s := range list {
		if spec := s.ID.Spec(); spec != nil {
			texts[spec.Name] = manage.SettingText(spec, s.Value)
		}
	}
	return texts
}

// instant is a time in nanoseconds since 1970, written as RFC 3339.
type instant uint64

// instantOf converts a time. One before 1970, such as the zero time, becomes 0.
func instantOf(t time.Time) instant {
	if t.Unix() < 0 {
		return 0
	}
	return instant(t.UnixNano())
}

// MarshalText formats the time.
func (t instant) MarshalText() ([]byte, error) { return []byte(recordjson.RFC3339(uint64(t))), nil }

// id is a 64-bit identifier. It is written as a string because JavaScript numbers have 53 bits.
type id uint64

// MarshalText formats the identifier in decimal.
func (i id) MarshalText() ([]byte, error) { return strconv.AppendUint(nil, uint64(i), 10), nil }

// known returns a pointer to n, or nil if n is the protocol's "none", which has all bits set.
func known(n uint64) *uint64 {
	if n == protocol.NoStop {
		return nil
	}
	return &n
}
