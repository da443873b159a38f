// Package cron stores and publishes recurring schedules. Package cronstate has their rules.
//
// Partition 0 stores a topic's schedules. When an occurrence is due, it commits a CRON_FIRE record with the partition
// that receives the message and a ticket that rises within the topic. It then sends the message, with the ticket in
// its prelude, until that partition confirms the commit. Every partition remembers the highest ticket in its log and
// drops lower ones, so a repeat after a crash, a failover or a timeout appends nothing. The owner of a schedule
// is charged before the CRON_FIRE record, so an owner who is refused delays no other schedule.
//
// One partition stores all schedules so that a name is unique and an update is atomic. The owner is the user who last
// changed the schedule, because any writer could otherwise publish on the creator's quota. Intervals are aligned to
// 1970, so a schedule that every deployment creates anew is not postponed for ever.
//
// Running a schedule now is an ordinary publish by the caller. An extra occurrence would need a new record, and would
// let any writer spend the owner's quota.
package cron

import (
	"context"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/diagnosis/meter"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/broker/partition/schema"
	"github.com/millrace-mq/millrace/protocol"
)

// Host gives a Service the partition's state, and reaches the topic's other partitions.
type Host interface {
	Lock() Locked
	OpenAvailable() (Locked, error)
	OpenAvailableForChange() (Locked, error)
	// SendOccurrences calls AppendOccurrences on partition n of the topic.
	SendOccurrences(ctx context.Context, n uint32, frames []byte) error
}

// Locked is the partition's state while its lock is held.
type Locked interface {
	Cron() *State
	Now() int64         // when the lock was taken, ns since 1970
	ClockOffset() int64 // changes when the clock is set
	BacklogFull() error
	// ApplyOccurrences tells the queues of frames that were just appended.
	ApplyOccurrences(run protocol.Run)
	Unlock()
	UnlockAll() // after queues have changed
}

// AppendControl appends control records of the locked state, and starts their flush.
type AppendControl func(op protocol.ControlOpcode, bodies ...[]byte) (lastIndex uint64, err error)

// Service is one partition's part in recurring schedules. It is safe for concurrent use.
type Service struct {
	publisher *Publisher
	log       *partlog.Log
	appender  *appender.Appender
	schema    *schema.Checker
	intake    *meter.Intake
	host      Host

	schedules, blocked atomic.Int64
}

// NewService returns the Service of a partition.
func (c *Publisher) NewService(log *partlog.Log, a *appender.Appender, checker *schema.Checker, intake *meter.Intake, host Host) *Service {
	return &Service{publisher: c, log: log, appender: a, schema: checker, intake: intake, host: host}
}

// NewState returns the part that the partition keeps under its lock.
func (s *Service) NewState(appendControl AppendControl) State {
	return State{service: s, appendControl: appendControl}
}
