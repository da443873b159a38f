package service

import (
	"math"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// ticketPartition validates a request about a delayed message's ticket, and returns the ticket's partition.
// SCHEDULE_MOVE must have a due time. The other requests must leave that field 0, except a cancellation with
// protocol.CancelOne, which uses it to select the message.
func (c *call) ticketPartition(m *protocol.ScheduleTicket) (*broker.Partition, error) {
	switch moves := c.opcode == protocol.OpScheduleMove; {
	case m.Index == 0:
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "ticket without an index"}
	case !moves && m.Due != 0 && c.flags&protocol.CancelOne == 0:
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: c.opcode.String() + " with a time"}
	case moves && (m.Due == 0 || m.Due > math.MaxInt64):
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "due is not a time after 1970", Actual: m.Due, Limit: math.MaxInt64, Setting: "due"}
	}
	return c.partition(m.Partition)
}

var _ = serve(protocol.OpScheduleCancel, func(c *call, m *protocol.ScheduleTicket) (Reply, error) {
	p, err := c.ticketPartition(m)
	if err != nil {
		return nil, err
	}
	if c.flags&protocol.CancelOne != 0 {
		return c.cancelOne(p, m)
	}
	cancel := p.Delays().Cancel
	if c.flags&protocol.CancelFreeIDs != 0 {
		cancel = p.Delays().CancelAndFreeIDs
	}
	done, err := cancel(c.ctx, m.Index)
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	return &protocol.ScheduleReply{Done: done}, nil
})

// cancelOne serves SCHEDULE_CANCEL with protocol.CancelOne, which cancels one delayed message instead of the whole
// batch of its ticket.
func (c *call) cancelOne(p *broker.Partition, m *protocol.ScheduleTicket) (Reply, error) {
	if c.flags&protocol.CancelFreeIDs != 0 {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "the flags one and freeIDs cannot be combined"}
	}
	done, err := p.Delays().CancelOne(c.ctx, m.Index, m.Due)
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	return &protocol.ScheduleReply{Done: done}, nil
}

var _ = serve(protocol.OpScheduleCancelJob, func(c *call, m *jobwire.DelayedJob) (Reply, error) {
	p, err := c.partition(m.Partition)
	if err != nil {
		return nil, err
	}
	done, err := p.CancelDelayedJob(c.ctx, m)
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	return &protocol.ScheduleReply{Done: done}, nil
})

// scheduleMove serves SCHEDULE_MOVE, and SCHEDULE_FIRE_NOW as a move to time zero.
func (c *call) scheduleMove(m *protocol.ScheduleTicket) (Reply, error) {
	p, err := c.ticketPartition(m)
	if err != nil {
		return nil, err
	}
	done, err := p.Delays().Move(c.ctx, m.Index, int64(m.Due))
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	return &protocol.ScheduleReply{Done: done}, nil
}

var _, _ = serve(protocol.OpScheduleFireNow, (*call).scheduleMove), serve(protocol.OpScheduleMove, (*call).scheduleMove)

// scheduleMany serves SCHEDULE_CANCEL_MANY and SCHEDULE_MOVE_MANY.
func (c *call) scheduleMany(m *protocol.ScheduleTickets) (Reply, error) {
	moves := c.opcode == protocol.OpScheduleMoveMany
	if moves != (m.Due != 0) || moves && m.FreeIDs {
		const detail = "a move needs a time and frees no IDs, and a cancellation has no time"
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: detail}
	}
	p, err := c.partition(m.Partition)
	if err != nil {
		return nil, err
	}
	var reply protocol.ScheduleTicketsReply
	if moves {
		reply.Indexes, err = p.Delays().MoveMany(c.ctx, m.Indexes, int64(m.Due))
	} else {
		reply.Indexes, err = p.Delays().CancelMany(c.ctx, m.Indexes, m.FreeIDs)
	}
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	return &reply, nil
}

var _ = serve(protocol.OpScheduleCancelMany, (*call).scheduleMany)
var _ = serve(protocol.OpScheduleMoveMany, (*call).scheduleMany)

var _ = serve(protocol.OpScheduleList, func(c *call, m *protocol.ScheduleList) (Reply, error) {
	if unknown := m.Flags &^ protocol.ScheduleCountsOnly; unknown != 0 {
		return nil, UnknownFlags(unknown, "SCHEDULE_LIST's arguments")
	}
	p, err := c.partition(m.Partition)
	if err != nil {
		return nil, err
	}
	reply, err := p.Delays().List(m)
	if err != nil {
		return nil, err
	}
	if !c.mayRead(p.Topic().Name()) { // keys are data
		for i := range reply.Items {
			reply.Items[i].HasKey, reply.Items[i].Key = false, ""
		}
	}
	return Counted{&reply, len(reply.Items)}, nil
})

var _ = serve(protocol.OpSchedulePeek, func(c *call, m *jobwire.DelayedPeek) (Reply, error) {
	p, err := c.partition(m.Partition)
	if err != nil {
		return nil, err
	}
	page, err := p.Delays().Peek(c.ctx, m, c.may(protocol.RightRead, access.ResourceTopic, c.key))
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	return Counted{&page, len(page.Items)}, nil
})

var _ = serve(protocol.OpScheduleRead, func(c *call, m *jobwire.DelayedRead) (Reply, error) {
	p, err := c.partition(m.Partition)
	if err != nil {
		return nil, err
	}
	page, err := p.Delays().Read(c.ctx, m)
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	return Counted{&page, len(page.Items)}, nil
})
