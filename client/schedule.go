package client

import (
	"context"
	"fmt"
	"iter"
	"math"
	"time"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/protocol"
)

// ScheduleFilter selects scheduled batches. The zero value selects all.
type ScheduleFilter struct {
	After  uint64    // tickets after this one
	Before time.Time // due before; zero = any time
}

// Scheduled lists a partition's delayed messages in ticket order. An item is one message, or one batch of a producer
// with ShareTickets, and its Index is the ticket. Messages that are scheduled or released during the loop may or may
// not appear. An error is yielded last.
func (c *Client) Scheduled(ctx context.Context, topic string, partition uint32, f ScheduleFilter) iter.Seq2[protocol.ScheduleItem, error] {
	ticket := func(item protocol.ScheduleItem) uint64 { return item.Index }
	return listAfter(protocol.OpScheduleList, f.After, ticket, func(after uint64) ([]protocol.ScheduleItem, bool, error) {
		ask, page := protocol.ScheduleList{Partition: partition, After: after}, protocol.ScheduleListReply{}
		if !f.Before.IsZero() {
			ask.Before = unixNanos(f.Before)
		}
		err := c.askTopic(ctx, protocol.OpScheduleList, topic, &ask, &page)
		return page.Items, page.More, err
	})
}

// ScheduleStats summarizes a topic's delayed messages.
type ScheduleStats struct {
	Waiting uint64    // batches; each message is one unless ShareTickets let it join others
	Bytes   uint64    // the total size of their frames
	Next    time.Time // when the first one is due; zero = nothing waits
	Bars    []uint64  // histogram of due times: a bucket for each of protocol.ScheduleSpans from now, and one for later
}

// ScheduleStats counts the delayed messages in all partitions of a topic. Partitions are queried
// separately, so the sum is not a snapshot.
func (c *Client) ScheduleStats(ctx context.Context, topic string) (s ScheduleStats, err error) {
	info, err := c.DescribeTopic(ctx, topic)
	if err != nil {
		return s, err
	}
	var earliestDue uint64
	for n := range info.Partitions {
		var page protocol.ScheduleListReply
		ask := protocol.ScheduleList{Partition: uint32(n), Flags: protocol.ScheduleCountsOnly}
		if err := c.askTopic(ctx, protocol.OpScheduleList, topic, &ask, &page); err != nil {
			return ScheduleStats{}, err
		}
		s.Waiting += page.Waiting
		s.Bytes += page.Bytes
		for i, bar := range page.Bars {
			if i == len(s.Bars) {
				s.Bars = append(s.Bars, 0)
			}
			s.Bars[i] += bar
		}
		if page.Next != 0 && (earliestDue == 0 || page.Next < earliestDue) {
			earliestDue = page.Next
		}
	}
	if earliestDue != 0 {
		s.Next = time.Unix(0, int64(min(earliestDue, math.MaxInt64)))
	}
	return s, nil
}

// CancelScheduled durably cancels the delayed message with the given ticket. True means that it will never be
// delivered. False means that it was already released or cancelled, or never existed. If a retry after a lost
// connection finds nothing, the error matches protocol.UnknownOutcome, and a trace of the ticket shows what happened.
func (c *Client) CancelScheduled(ctx context.Context, topic string, partition uint32, index uint64) (bool, error) {
	return c.reschedule(ctx, protocol.OpScheduleCancel, 0, topic, protocol.ScheduleTicket{Partition: partition, Index: index})
}

// CancelAndFreeID is CancelScheduled that also frees the Message.ID, so that the next message with it is stored. It
// also frees the ID of a message that was cancelled before, and then returns true.
func (c *Client) CancelAndFreeID(ctx context.Context, topic string, partition uint32, index uint64) (bool, error) {
	return c.reschedule(ctx, protocol.OpScheduleCancel, protocol.CancelFreeIDs, topic, protocol.ScheduleTicket{Partition: partition, Index: index})
}

// FireScheduled makes a delayed message due now. It returns false if the message was no longer waiting.
// Its errors are those of CancelScheduled.
func (c *Client) FireScheduled(ctx context.Context, topic string, partition uint32, index uint64) (bool, error) {
	return c.reschedule(ctx, protocol.OpScheduleFireNow, 0, topic, protocol.ScheduleTicket{Partition: partition, Index: index})
}

// MoveScheduled reschedules a delayed message, at most protocol.MaxDelay ahead; a past time means now. The
// ticket stays the same. It returns false if the message was no longer waiting.
func (c *Client) MoveScheduled(ctx context.Context, topic string, partition uint32, index uint64, due time.Time) (bool, error) {
	if err := producer.CheckDelay(due.Round(0).Sub(c.producers.Now().Round(0))); err != nil {
		return false, err
	}
	return c.reschedule(ctx, protocol.OpScheduleMove, 0, topic, protocol.ScheduleTicket{Partition: partition, Index: index, Due: unixNanos(due)})
}

// reschedule sends a request about a ticket, and reports whether the ticket was still waiting.
func (c *Client) reschedule(ctx context.Context, op protocol.Opcode, flags uint16, topic string, m protocol.ScheduleTicket) (bool, error) {
	if err := protocol.ValidTopic(topic); err != nil {
		return false, err
	}
	if m.Index == 0 {
		return false, &protocol.Error{Code: protocol.BadRequest, Detail: "ticket 0: indexes start at 1"}
	}
	var reply protocol.ScheduleReply
	unanswered, err := c.link.Reschedule(ctx, op, flags, topic, m.AppendTo(nil), &reply)
	if err == nil && !reply.Done && unanswered != nil {
		ticket := protocol.Ticket{Topic: topic, Partition: m.Partition, Index: m.Index}
		return false, fmt.Errorf("%w; on retry, %v was no longer waiting", unanswered, ticket)
	}
	return reply.Done, err
}

// unixNanos returns t in ns since 1970, clamped to the years 1970 to 2262. It never returns 0, which means "no time".
func unixNanos(t time.Time) uint64 {
	return max(1, protocol.Since(t).Value)
}
