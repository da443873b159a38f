// Package flows lets a job end with a large result, successors or a batch. It checks and places the steps, stores
// callbacks, cancels flows and returns redriven steps to them. Package flow describes the records, and package flowstate has
// the state machine of open batches.
//
// The leader places the steps, because only it knows whether a job belongs to a batch. It accepts a part whose key
// belongs to another partition. If it refused, a flow that passes its tests on one partition would fail in production.
//
// A step inherits its job's key, or a tenant could escape its limit by returning steps. The parts of a batch in an
// ordered queue do not, because they would run one at a time. With key_rate they do, since exceeding a provider's limit
// is the greater harm.
//
// No table of open flows is stored, because it would take memory for each. Statuses and retention follow a flow through
// the log.
package flows

import (
	"context"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/partition/jobs"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/protocol"
)

// Host is the partition in which flows run.
type Host interface {
	// WithQueue locks a queue for a call of read.
	WithQueue(name string, read func(q *Queue)) error
	// ChangeQueue brings a queue up to date and locks it for a call of change. It then appends the decisions and the callbacks
	// that they complete, and returns the index at which the log ends.
	ChangeQueue(ctx context.Context, name string, change func(*Queue) error) (index uint64, err error)
	// CheckSteps applies the rules of a publish to the frames of steps.
	CheckSteps(frames []byte) (protocol.Run, error)
	// CheckNotHeld refuses offsets that lie behind an open transaction.
	CheckNotHeld(offsets []uint64) error
}

// Service executes the requests about the flows of one partition.
//
// Ownership: safe for concurrent use.
type Service struct {
	// HasDeadSteps is false if no queue remembers a dead step. The partition writes it under its lock.
	HasDeadSteps atomic.Bool
	// ExpectsCopies is false if no new message can be the redriven copy of a dead step. The same lock guards writes.
	ExpectsCopies atomic.Bool

	log      *partlog.Log
	appender *appender.Appender
	jobs     *jobs.Finder
	host     Host
}

// New returns the Service of a partition.
func New(log *partlog.Log, a *appender.Appender, finder *jobs.Finder, host Host) *Service {
	return &Service{log: log, appender: a, jobs: finder, host: host}
}
