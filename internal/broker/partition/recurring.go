package partition

import (
	"context"

	"github.com/millrace-mq/millrace/internal/broker/partition/recurring"
	"github.com/millrace-mq/millrace/internal/message/cronwire"
	"github.com/millrace-mq/millrace/protocol"
)

// Cron returns the partition's recurring schedules.
func Cron(p *Partition) *recurring.Service { return p.cron }

// cronHost is the recurring.Host of a partition. Its recurring.Locked is the state.
type cronHost struct{ p *Partition }

func (h cronHost) OpenServed() (recurring.Locked, error)          { return h.p.openServed() }
func (h cronHost) OpenServedForChange() (recurring.Locked, error) { return h.p.openServedForChange() }
func (h cronHost) Lock() recurring.Locked                         { return h.p.lockState() }

func (h cronHost) SendOccurrences(ctx context.Context, n uint32, frames []byte) error {
	return h.p.topic.AppendOccurrences(ctx, n, frames)
}

func (st *state) Cron() *recurring.State { return &st.cron }
func (st *state) Now() int64             { return st.now }
func (st *state) ClockOffset() int64     { return st.offset }
func (st *state) BacklogFull() error     { return st.part.backlog.Check(st) }

func (st *state) ApplyOccurrences(run protocol.Run) {
	st.feed(run.Bytes)
	for _, q := range st.queues {
		q.meter.ComingScheduled += run.Records
	}
}

// CronCounts is recurring.Service.Counts.
func (p *Partition) CronCounts() (schedules, blocked uint64) { return p.cron.Counts() }

// PutCron is recurring.Service.Put.
func (p *Partition) PutCron(ctx context.Context, spec *cronwire.Spec) (cronwire.PutReply, error) {
	return p.cron.Put(ctx, spec, "")
}

// PauseCron is recurring.Service.Pause.
func (p *Partition) PauseCron(ctx context.Context, name string, paused bool) (cronwire.Info, error) {
	return p.cron.Pause(ctx, name, paused)
}

// DeleteCron is recurring.Service.Delete.
func (p *Partition) DeleteCron(ctx context.Context, name string) error {
	return p.cron.Delete(ctx, name)
}

// Crons is recurring.Service.List.
func (p *Partition) Crons(ctx context.Context, m *cronwire.List) (cronwire.ListReply, error) {
	return p.cron.List(ctx, m)
}

// AppendOccurrences is recurring.Service.AppendOccurrences.
func (p *Partition) AppendOccurrences(ctx context.Context, frames []byte) error {
	return p.cron.AppendOccurrences(ctx, frames)
}
