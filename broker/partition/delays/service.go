// Package delays keeps delayed messages until they are due. Each batch waits in a SCHEDULE record, whose index is its
// ticket. The Queue of tickets is part of a partition's locked state, and the Service fires, cancels and lists them.
//
// When a delayed message is published, its frame carries its ticket. No separate record says that it was published, so
// a crash cannot keep one without the other. A cancelled message keeps its ID by default, because a late retry of the
// publish would undo the cancellation.
package delays

import (
	"github.com/millrace-mq/millrace/broker/partition/ids"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/protocol"
)

// Host gives a Service the partition's state.
type Host interface {
	Lock() Locked
	OpenAvailable() (Locked, error)
	OpenAvailableForChange() (Locked, error)
	// Relocation returns the owner through which SCHEDULE records are appended again.
	Relocation() CarrierOwner
}

// Locked is the partition's state while its lock is held.
type Locked interface {
	Delays() *Queue
	IDs() *ids.Window
	Version() int  // rises when the state is rebuilt from the log
	Broken() error // why the last rebuild failed
	// AppendCancels appends CANCEL records. After an error the Queue has been rebuilt without them.
	AppendCancels(key []byte, records ...protocol.CancelRecord) (index uint64, err error)
	// AppendReplacement appends a SCHEDULE record that takes the place of a ticket's earlier one.
	AppendReplacement(ticket uint64, record []byte) (index uint64, err error)
	// AppendIDMark records that the message with an ID was cancelled, without the rest of its ticket.
	AppendIDMark(id []byte, ticket uint64) (index uint64, err error)
	// ApplyDue tells the queues of fired frames that were just appended.
	ApplyDue(run protocol.Run)
	Unlock()
	UnlockAll() // after queues have changed
}

// Service runs the delayed messages of one partition. It is safe for concurrent use.
type Service struct {
	log      *partlog.Log
	appender *appender.Appender
	host     Host
	due      dueBatches // of Fire
	fired    firedFrames
}

// New returns the Service of a partition.
func New(log *partlog.Log, a *appender.Appender, host Host) *Service {
	return &Service{log: log, appender: a, host: host}
}
