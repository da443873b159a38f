// Package annotate decodes protocol bytes for display: frames field by field, and numbers by name. It also generates
// docs/reference/protocol.md. It uses the tables of package protocol and adds three that clients do not need: message layouts
// (Messages), the fields of a DATA frame (PreludeFields, RecordFields, TailFields) and the names of values (Values).
//
//	bytes ─ Explain ─▶ parts ─ Describe ─▶ position | bytes | name | value
package annotate

//go:generate go test -count=1 -run ^TestProtocolDocumentIsCurrent$ . -update
