package schemawire

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/fnv"
	"slices"

	"github.com/millrace-mq/millrace/internal/jsonschema"
	"github.com/millrace-mq/millrace/internal/textfile"
	"github.com/millrace-mq/millrace/protocol"
)

// Limits. Each is a row of protocol.Limits.
const (
	MaxBytes        = jsonschema.MaxSchemaBytes // of a document without white space
	MaxVersions     = 10                        // of one topic
	MaxClusterBytes = 16 << 20                  // of all versions of all topics of a cluster
)

// CheckClusterBytes refuses that size of all schemas of a cluster.
func CheckClusterBytes(total int) error {
	if total <= MaxClusterBytes {
		return nil
	}
	return &protocol.Error{Code: protocol.Quota, Detail: "bytes of all versions of the cluster's schemas",
		Actual: uint64(total), Limit: MaxClusterBytes, Setting: "schema_bytes_cluster",
		Hint: "removing a topic's schema also removes its old versions"}
}

// Compile returns a document in UTF-8 without white space, and its compiled form. The document may be any text file.
//
// Errors: protocol.BadRequest, TooLarge.
func Compile(document []byte) (compact string, s *jsonschema.Schema, err error) {
	document = textfile.Decode(document)
	var b bytes.Buffer
	if err := json.Compact(&b, document); err != nil {
		return "", nil, &protocol.Error{Code: protocol.BadRequest, Detail: "the schema is not JSON: " + describeSyntax(document)}
	}
	if b.Len() > MaxBytes {
		return "", nil, &protocol.Error{Code: protocol.TooLarge, Detail: "bytes of the schema without white space", Actual: uint64(b.Len()), Limit: MaxBytes,
			Setting: "schema_bytes", Hint: "remove descriptions and examples, or share subschemas with $ref"}
	}
	if s, err = jsonschema.Compile(b.Bytes()); err != nil {
		return "", nil, &protocol.Error{Code: protocol.BadRequest, Detail: "the schema is refused: " + err.Error()}
	}
	return b.String(), s, nil
}

// describeSyntax names the line of a syntax error, which json.Compact does not report.
func describeSyntax(document []byte) string {
	err := json.Unmarshal(document, new(json.RawMessage))
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		return fmt.Sprintf("line %d: %v", 1+bytes.Count(document[:max(syntax.Offset-1, 0)], []byte{'\n'}), err)
	}
	return fmt.Sprint(err)
}

// Version is one stored version of a topic's schema.
type Version struct {
	Number   uint32 `json:"number"`
	Warn     bool   `json:"warn,omitempty"`
	Created  uint64 `json:"created"` // ns since 1970
	Document string `json:"document"`
}

// History is the versions that a topic keeps, oldest first. It is empty for a topic without a schema.
//
// Ownership: immutable.
type History []Version

// Latest returns the version in force; its Number is 0 if there is none.
func (h History) Latest() Version {
	if len(h) == 0 {
		return Version{}
	}
	return h[len(h)-1]
}

// Has reports whether the latest version has this document and mode.
func (h History) Has(document string, warn bool) bool {
	return h.Latest().Document == document && h.Latest().Warn == warn
}

// Changed returns the history with v as its next version, unless the latest has the same document and mode. A nil v
// removes all versions. minDurability is the topic's setting durability.
//
// Errors: protocol.UnknownSchema; those of CheckFloor.
func (h History) Changed(topic string, v *Version, minDurability protocol.Level) (History, error) {
	switch {
	case v == nil && len(h) == 0:
		return nil, noSchema(topic)
	case v == nil:
		return nil, nil
	case h.Has(v.Document, v.Warn):
		return h, nil
	}
	next := *v
	next.Number = h.Latest().Number + 1
	h = slices.Concat(h[max(len(h)-MaxVersions+1, 0):], History{next})
	return h, h.CheckFloor(minDurability)
}

// Size is the number of bytes of all documents.
func (h History) Size() (n int) {
	for i := range h {
		n += len(h[i].Document)
	}
	return n
}

// Info describes a version; 0 is the latest.
//
// Errors: protocol.UnknownSchema.
func (h History) Info(topic string, number uint32) (Info, error) {
	if len(h) == 0 {
		return Info{}, noSchema(topic)
	}
	oldest, latest := h[0].Number, h.Latest().Number
	for _, v := range h {
		if v.Number == number || number == 0 && v.Number == latest {
			return Info{Topic: topic, Version: v.Number, Oldest: oldest, Latest: latest, Warn: v.Warn, Created: v.Created, Document: v.Document}, nil
		}
	}
	return Info{}, &protocol.Error{Code: protocol.UnknownSchema, Detail: fmt.Sprintf("topic %s has no version %d of its schema; it keeps %d to %d", topic, number, oldest, latest)}
}

func noSchema(topic string) error {
	return &protocol.Error{Code: protocol.UnknownSchema, Detail: "topic " + topic + " has no schema"}
}

// CheckFloor refuses an enforced schema on a topic whose minimum durability is none. A producer that expects no
// acknowledgement would never learn that its messages are refused.
func (h History) CheckFloor(minDurability protocol.Level) error {
	if len(h) == 0 || h.Latest().Warn || minDurability != protocol.LevelNone {
		return nil
	}
	return &protocol.Error{Code: protocol.BadRequest, Setting: "durability",
		Detail: "an enforced schema needs a durability of at least written: a producer that expects no acknowledgement would not learn of a refusal",
		Hint:   "raise the topic's durability, or use the mode warn"}
}

// Text returns the history as JSON, or "" if it is empty.
func (h History) Text() string {
	if len(h) == 0 {
		return ""
	}
	b, err := json.Marshal(h)
	if err != nil {
		panic(err) // a History holds only strings and numbers
	}
	return string(b)
}

// Parse reads what Text returned.
func Parse(text string) (h History, err error) {
	if text != "" {
		err = json.Unmarshal([]byte(text), &h)
	}
	return h, err
}

// Fingerprint identifies the latest version, also among those of deleted schemas. It is 0 without a schema.
func (h History) Fingerprint() uint64 {
	if len(h) == 0 {
		return 0
	}
	hash, v := fnv.New64a(), h.Latest()
	fmt.Fprintln(hash, v.Number, v.Created, v.Document)
	return hash.Sum64()
}
