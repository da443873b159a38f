// Package checkpoint encodes and decodes the body of a checkpoint.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
//
// Deprecated: it is part of the broker's implementation. These names remain for compatibility.
package checkpoint

import "github.com/millrace-mq/millrace/internal/broker/partition/checkpoint"

// Versions of a body.
const (
	Offsets   = checkpoint.VersionOffsets
	Views     = checkpoint.VersionViews
	Owners    = checkpoint.VersionOwners
	Producers = checkpoint.VersionProducers
	Removed   = checkpoint.VersionRemoved
	Carried   = checkpoint.VersionCarried
	Dated     = checkpoint.VersionDated
	Newest    = checkpoint.VersionDated
)

// A decoded body, and one subscription in it.
type (
	Body  = checkpoint.Body
	Queue = checkpoint.Queue
)

// ErrForm is wrapped by every error of Read.
var ErrForm = checkpoint.ErrFormat

// AppendHead appends the version.
func AppendHead(dst []byte) []byte { return checkpoint.AppendHead(dst) }

// AppendPart appends what f appends, preceded by its length.
func AppendPart(dst []byte, f func([]byte) []byte) []byte {
	return checkpoint.AppendPart(dst, f)
}

// Read decodes a body of any version.
func Read(b []byte) (Body, error) { return checkpoint.Read(b) }
