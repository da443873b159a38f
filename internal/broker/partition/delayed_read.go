package partition

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// ReadDelayed executes SCHEDULE_READ. The item's Due is 0 unless the ticket is waiting.
func ReadDelayed(ctx context.Context, p *Partition, m *jobwire.DelayedRead) (page jobwire.DelayedPage, err error) {
	st, err := p.openServed()
	if err != nil {
		return page, err
	}
	t, _, waiting := st.delays.Get(m.Index)
	p.unlockState()
	d, place := jobwire.Delayed{Index: m.Index}, m.Index
	if waiting {
		d.Due, place = uint64(t.Due), t.Place()
	}
	r := p.log.FrameReader()
	defer r.Close()
	f, err := p.findScheduled(ctx, r, m.Index, place)
	if err != nil {
		return page, err
	}
	prelude := f.Prelude()
	d.Records, d.Size, d.Lane = f.Header().RecordCount(), uint32(len(f)), prelude.EffectiveLane()
	rest := f[min(m.From, d.Size):]
	d.HasValue, d.Value = true, string(rest[:min(len(rest), jobwire.DelayedPart)])
	return jobwire.DelayedPage{More: len(rest) > len(d.Value), Items: []jobwire.Delayed{d}}, nil
}

// findScheduled reads a ticket's frame from the record at place or, if retention removed that, from a relocated copy.
func (p *Partition) findScheduled(ctx context.Context, r *storage.FrameReader, ticket, place uint64) (protocol.Frame, error) {
	holds := func(f protocol.Frame) bool {
		return f.Opcode() == protocol.ControlSchedule && protocol.TicketOf(f) == ticket
	}
	record, err := r.Read(place)
	if errors.Is(err, storage.ErrNoFrame) && ticket > 0 && ticket <= p.log.Written().Index {
		err = p.log.Replay(0, func(f protocol.Frame) error {
			if holds(f) {
				place = f.Index()
				return logread.ErrSearchEnded
			}
			return ctx.Err()
		})
		if err == nil || errors.Is(err, logread.ErrSearchEnded) {
			record, err = r.Read(place)
		}
	}
	if errors.Is(err, storage.ErrNoFrame) || err == nil && !holds(record) {
		return nil, &protocol.Error{Code: protocol.UnknownJob,
			Detail: fmt.Sprintf("%s/%d has no ticket %d, or no longer has its message", p.topic.Name(), p.number, ticket)}
	}
	if err != nil {
		return nil, p.served.At(err)
	}
	return protocol.Scheduled(record)
}
