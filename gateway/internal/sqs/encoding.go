package sqs

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"encoding/json/jsontext"
	"encoding/xml"
	"io"
	"maps"
	"slices"
)

// maxFields bounds the values of a request before it is decoded, because each takes many times the memory of its text.
const maxFields = 2000

// An encoding is one of the two protocols of SQS. Both use the same types: the tag json names a field in JSON, form in
// a form, and xml in XML. Without a tag a field has its own name.
type encoding interface {
	decode(into any) error
	encode(out *bytes.Buffer, action, requestID string, result any) error
	encodeError(out *bytes.Buffer, requestID string, e *apiError) error
	contentType() []string
}

// jsonRequest is the body of a request in the JSON protocol.
type jsonRequest []byte

var typeJSON, typeXML = []string{"application/x-amz-json-1.0"}, []string{"text/xml"}

func (jsonRequest) contentType() []string { return typeJSON }

func (body jsonRequest) decode(into any) error {
	if len(body) == 0 {
		return nil
	}
	if err := body.check(); err != nil {
		return err
	}
	if err := json.Unmarshal(body, into); err != nil {
		return invalidParameter.errorf("The request body is invalid: %.200v.", err)
	}
	return nil
}

// check scans the body before it is decoded. It refuses more than maxFields values, and text that package json would
// silently replace with U+FFFD: invalid UTF-8, and escapes of unpaired surrogates. It leaves other errors to the decoding.
func (body jsonRequest) check() error {
	d := jsontext.NewDecoder(bytes.NewBuffer(body), jsontext.AllowDuplicateNames(true))
	for values := 0; values <= maxFields; {
		container, position := d.StackIndex(d.StackDepth())
		token, err := d.ReadToken()
		switch {
		case err == nil:
		case err != io.EOF && json.Valid(body): // the two packages differ only in the text that they accept
			return invalidMessageContents.errorf("The request body is invalid: %.200v.", err)
		default:
			return nil
		}
		isMemberValue := container == '{' && position%2 == 1 // names and values alternate
		isElement := container == '[' && token.Kind() != ']'
		if isMemberValue || isElement {
			values++
		}
	}
	return tooManyFields()
}

func tooManyFields() error {
	return invalidParameter.errorf("The request has more than %d values.", maxFields)
}

func (jsonRequest) encode(out *bytes.Buffer, _, _ string, result any) error {
	return writeJSON(out, result)
}

func writeJSON(out *bytes.Buffer, value any) error {
	e := json.NewEncoder(out)
	e.SetEscapeHTML(false)
	return e.Encode(value)
}

func (r jsonRequest) encodeError(out *bytes.Buffer, _ string, e *apiError) error {
	return r.encode(out, "", "", map[string]string{"__type": "com.amazonaws.sqs#" + e.shape, "message": e.message})
}

const xmlNamespace = ` xmlns="http://queue.amazonaws.com/doc/2012-11-05/">`

func (*form) contentType() []string { return typeXML }

func (*form) encode(out *bytes.Buffer, action, requestID string, result any) (err error) {
	out.WriteString(xml.Header + "<" + action + "Response" + xmlNamespace)
	if _, empty := result.(none); !empty {
		err = xml.NewEncoder(out).EncodeElement(result, element(action+"Result"))
	}
	out.WriteString("<ResponseMetadata><RequestId>" + requestID + "</RequestId></ResponseMetadata></" + action + "Response>")
	return err
}

func (*form) encodeError(out *bytes.Buffer, requestID string, e *apiError) error {
	out.WriteString(xml.Header + "<ErrorResponse" + xmlNamespace)
	err := xml.NewEncoder(out).EncodeElement(struct{ Type, Code, Message, Detail string }{e.fault(), e.code, e.message, ""}, element("Error"))
	out.WriteString("<RequestId>" + requestID + "</RequestId></ErrorResponse>")
	return err
}

func (k errorKind) fault() string {
	if k.senderFault() {
		return "Sender"
	}
	return "Receiver"
}

func element(name string) xml.StartElement { return xml.StartElement{Name: xml.Name{Local: name}} }

// none is the result of an action that returns nothing.
type none struct{}

// named is a map whose entries have the fields Name and Value in forms and XML.
type named[V any] map[string]V

// MarshalXML writes one element for each entry.
func (m named[V]) MarshalXML(e *xml.Encoder, start xml.StartElement) error {
	type entry struct {
		Name  string
		Value V
	}
	var list []entry
	for _, name := range slices.Sorted(maps.Keys(m)) {
		list = append(list, entry{name, m[name]})
	}
	return e.EncodeElement(list, start)
}

// tags is a map whose entries have the fields Key and Value in forms and XML.
type tags map[string]string

// MarshalXML writes one element for each entry.
func (m tags) MarshalXML(e *xml.Encoder, start xml.StartElement) error {
	type entry struct{ Key, Value string }
	var list []entry
	for _, key := range slices.Sorted(maps.Keys(m)) {
		list = append(list, entry{key, m[key]})
	}
	return e.EncodeElement(list, start)
}

// blob is bytes that every encoding writes in base64.
type blob []byte

// MarshalText encodes the bytes.
func (b blob) MarshalText() ([]byte, error) { return base64.StdEncoding.AppendEncode(nil, b), nil }

// UnmarshalText decodes the bytes.
func (b *blob) UnmarshalText(text []byte) (err error) {
	*b, err = base64.StdEncoding.AppendDecode(nil, text)
	return err
}
