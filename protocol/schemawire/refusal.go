package schemawire

import (
	"errors"
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/internal/jsonschema"
	"github.com/millrace-mq/millrace/protocol"
)

// Refusal is the content of a SCHEMA_VIOLATION.
type Refusal struct {
	Topic    string
	Version  uint32
	From, To uint64 // the first records of the run that are refused, counted from 0; all have this violation
	jsonschema.Violation
}

// Err returns the refusal as a SCHEMA_VIOLATION error. The error has no fields for a schema, so the version goes into
// Epoch, and the rule and path into Setting; RefusalOf reads them back. The text leaves out the records' numbers, which
// mean nothing to the application.
func (r Refusal) Err() *protocol.Error {
	return &protocol.Error{Code: protocol.SchemaViolation, From: r.From, To: r.To, Epoch: r.Version, Setting: r.Rule + " " + r.Path,
		Detail: fmt.Sprintf("the value does not match version %d of the schema of topic %s: %s", r.Version, r.Topic, r.Violation.Error())}
}

// RefusalOf reads the fields of a SCHEMA_VIOLATION, except the topic and the violation's detail.
func RefusalOf(err error) (r Refusal, ok bool) {
	e, ok := errors.AsType[*protocol.Error](err)
	if !ok || e.Code != protocol.SchemaViolation {
		return r, false
	}
	r.Version, r.From, r.To = e.Epoch, e.From, e.To
	r.Rule, r.Path, _ = strings.Cut(e.Setting, " ")
	return r, true
}

// OwnCodec returns the violation of a batch that only its application can decode.
func OwnCodec() *jsonschema.Violation {
	return jsonschema.Whole("codec", "is in a batch with an application's codec, which the broker cannot read")
}

// RefusedRecords returns the records [from, to) that are the reason why a run was refused, because of a schema or of
// require_match. The others can be sent again.
func RefusedRecords(err error) (from, to uint64, ok bool) {
	e, ok := errors.AsType[*protocol.Error](err)
	if !ok || e.Code != protocol.SchemaViolation && e.Code != protocol.NoDestination {
		return 0, 0, false
	}
	return e.From, e.To, e.From < e.To
}
