package partition

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/broker/schedule"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// ticketStep bounds the tickets that eachTicket copies while it holds state.mu.
const ticketStep = 4096

// eachTicket calls take for the waiting tickets after an index, in their order, with no lock held, until it returns false.
func (p *Partition) eachTicket(ctx context.Context, after uint64, take func(schedule.Ticket) bool) error {
	var list []schedule.Ticket
	for ; ctx.Err() == nil; after = list[len(list)-1].Index {
		st, err := p.openServed()
		if err != nil {
			return err
		}
		list = st.delays.List(after, 0, ticketStep, list[:0])
		p.unlockState()
		for _, t := range list {
			if !take(t) {
				return nil
			}
		}
		if len(list) < ticketStep {
			return nil
		}
	}
	return ctx.Err()
}

func byDue(a, b schedule.Ticket) int {
	return cmp.Or(cmp.Compare(a.Due, b.Due), cmp.Compare(a.Index, b.Index))
}

// PeekDelayed executes SCHEDULE_PEEK. The delay queue is not sorted by due time, so each page examines all tickets.
// Without content the items have no key, headers and value.
func PeekDelayed(ctx context.Context, p *Partition, m *jobwire.DelayedPeek, content bool) (page jobwire.DelayedPage, err error) {
	limit := int(min(cmp.Or(m.Limit, jobwire.MaxDelayed), jobwire.MaxDelayed))
	after := schedule.Ticket{Due: int64(min(m.Due, math.MaxInt64)), Index: m.Index}
	var first []schedule.Ticket // sorted; one more than the page
	err = p.eachTicket(ctx, 0, func(t schedule.Ticket) bool {
		if byDue(t, after) > 0 && (len(first) <= limit || byDue(t, first[limit]) < 0) {
			at, _ := slices.BinarySearchFunc(first, t, byDue)
			first = slices.Insert(first[:min(len(first), limit)], at, t)
		}
		return true
	})
	if err != nil {
		return page, err
	}
	r := p.log.FrameReader()
	defer r.Close()
	size := 0
	for i, t := range first {
		d := delayedItem(r, t, content)
		if size += d.WireSize(); i == limit || size > protocol.MaxControlBody {
			page.More = true
			break
		}
		page.Items = append(page.Items, d)
	}
	return page, nil
}

// delayedItem describes a ticket, with its first message if its record is readable.
func delayedItem(r *storage.FrameReader, t schedule.Ticket, content bool) jobwire.Delayed {
	d := jobwire.Delayed{Index: t.Index, Due: uint64(t.Due), Size: t.Size, Lane: protocol.LaneNormal}
	f, err := logread.Scheduled(r, t)
	if err != nil {
		return d
	}
	pre := f.Prelude()
	d.Records, d.Lane = f.Header().RecordCount(), pre.EffectiveLane()
	if records := protocol.Records(f); content && records.Next() {
		m := &records.Record
		d.HasKey, d.Key = m.Key != nil, string(jobwire.Prefix(m.Key, protocol.MaxScheduleKey))
		d.HasValue, d.Value = m.Value != nil, string(jobwire.Prefix(m.Value, jobwire.MaxDelayedBytes))
		if len(m.Headers) <= jobwire.MaxDelayedBytes {
			d.Headers = string(m.Headers)
		}
		d.Truncated = len(d.Key)+len(d.Value)+len(d.Headers) < len(m.Key)+len(m.Value)+len(m.Headers)
	}
	return d
}
