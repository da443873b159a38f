package partition

import (
	"context"

	"github.com/millrace-mq/millrace/internal/broker/partition/delays"
	"github.com/millrace-mq/millrace/internal/broker/partition/ids"
	"github.com/millrace-mq/millrace/protocol"
)

// Delays returns the partition's delayed messages.
func Delays(p *Partition) *delays.Service { return p.delays }

// delayHost is the delays.Host of a partition. Its delays.Locked is the state.
type delayHost struct{ p *Partition }

func (h delayHost) Lock() (delays.Locked, error)          { return h.p.openServed() }
func (h delayHost) LockForChange() (delays.Locked, error) { return h.p.openServedForChange() }

func (h delayHost) Relock(version int) (delays.Locked, bool) {
	st := h.p.lockState()
	return st, st.built == version && st.broken == nil
}

func (st *state) Delays() *delays.Queue { return &st.delays }
func (st *state) IDs() *ids.Window      { return st.ids }
func (st *state) Version() int          { return st.built }

func (st *state) AppendCancels(key []byte, records ...protocol.CancelRecord) (uint64, error) {
	for i := range records {
		st.mentionTicket(records[i].Index)
		st.body = records[i].AppendTo(st.body[:0])
		st.out = protocol.AppendControl(st.out, protocol.ControlCancel, key, st.body)
	}
	return st.part.appendRecords(st.part.log, true)
}

func (st *state) AppendReplacement(ticket uint64, record []byte) (uint64, error) {
	index, err := relocation{st.part}.Append(record, 1, false)
	if err != nil {
		return 0, err
	}
	st.mentionTicket(ticket) // wakes those who wait for the job
	st.mentions.Store(index, index)
	return index, nil
}

func (st *state) ApplyDue(run protocol.Run) {
	st.feed(run.Bytes)
	for _, q := range st.queues {
		q.meter.ComingDue += run.Records
	}
}

// CancelScheduled is delays.Service.Cancel.
func (p *Partition) CancelScheduled(ctx context.Context, index uint64) (bool, error) {
	return p.delays.Cancel(ctx, index)
}

// CancelAndFreeIDs is delays.Service.CancelAndFreeIDs.
func (p *Partition) CancelAndFreeIDs(ctx context.Context, index uint64) (bool, error) {
	return p.delays.CancelAndFreeIDs(ctx, index)
}

// MoveScheduled is delays.Service.Move.
func (p *Partition) MoveScheduled(ctx context.Context, index uint64, due int64) (bool, error) {
	return p.delays.Move(ctx, index, due)
}

// Scheduled is delays.Service.List.
func (p *Partition) Scheduled(m *protocol.ScheduleList) (protocol.ScheduleListReply, error) {
	return p.delays.List(m)
}
