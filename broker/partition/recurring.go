package partition

import (
	"context"

	"github.com/millrace-mq/millrace/broker/partition/cron"
	"github.com/millrace-mq/millrace/protocol"
)

// cronHost is the cron.Host of a partition. Its cron.Locked is the state.
type cronHost struct{ p *Core }

func (h cronHost) OpenAvailable() (cron.Locked, error) { return h.p.openAvailable() }
func (h cronHost) OpenAvailableForChange() (cron.Locked, error) {
	return h.p.openAvailableForChange()
}
func (h cronHost) Lock() cron.Locked { return h.p.lockState() }

func (h cronHost) SendOccurrences(ctx context.Context, n uint32, frames []byte) error {
	return h.p.topic.AppendOccurrences(ctx, n, frames)
}

func (st *state) Cron() *cron.State  { return &st.cron }
func (st *state) Now() int64         { return st.now }
func (st *state) ClockOffset() int64 { return st.offset }

// BacklogFull returns the refusal for new messages while the partition is at its max_backlog, and otherwise nil.
// Recurring schedules check it before they publish.
func (st *state) BacklogFull() error { return st.part.backlog.Check(st) }

// ApplyOccurrences tells the queues about messages that recurring schedules have just published. It also notes their
// number in each queue's statistics, which tell them apart from direct publishes.
func (st *state) ApplyOccurrences(run protocol.Run) {
	st.feed(run.Bytes)
	for _, q := range st.queues {
		q.meter.ComingScheduled += run.Records
	}
}
