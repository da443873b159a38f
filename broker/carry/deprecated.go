// Package carry relocates the records of delayed messages to the end of their log.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
//
// Deprecated: it is part of the broker's implementation. These names remain for compatibility.
package carry

import "github.com/millrace-mq/millrace/internal/broker/partition/delays"

// Limits of one relocation step, in batches and in bytes.
const (
	Step      = delays.RelocateStep
	StepBytes = delays.RelocateStepBytes
)

// A Carrier relocates the delayed messages of its Owner.
type (
	Carrier = delays.Carrier
	Owner   = delays.CarrierOwner
)
