// Package checkpoint encodes and decodes the body of a checkpoint.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
//
// Deprecated: it is part of the broker's implementation. These names remain for compatibility.
package checkpoint

import "github.com/millrace-mq/millrace/internal/broker/partition"

// Versions of a body.
const (
	Offsets   = partition.CheckpointOffsets
	Views     = partition.CheckpointViews
	Owners    = partition.CheckpointOwners
	Producers = partition.CheckpointProducers
	Removed   = partition.CheckpointRemoved
	Carried   = partition.CheckpointCarried
	Dated     = partition.CheckpointDated
	Newest    = partition.CheckpointDated
)

// A decoded body, and one subscription in it.
type (
	Body  = partition.CheckpointBody
	Queue = partition.CheckpointQueue
)

// ErrForm is wrapped by every error of Read.
var ErrForm = partition.ErrCheckpointFormat

// AppendHead appends the version.
func AppendHead(dst []byte) []byte { return partition.AppendCheckpointHead(dst) }

// AppendPart appends what f appends, preceded by its length.
func AppendPart(dst []byte, f func([]byte) []byte) []byte {
	return partition.AppendCheckpointPart(dst, f)
}

// Read decodes a body of any version.
func Read(b []byte) (Body, error) { return partition.ReadCheckpoint(b) }
