package protocol

import "time"

// MaxDelay is the longest delay of a message.
const MaxDelay = 10 * 365 * 24 * time.Hour

// AckTicket in the flags of an ACK means that the run was scheduled, and that the offset is the index of its first
// SCHEDULE record. The run's other frames have the following indexes.
const AckTicket uint8 = 1

// ScheduleTicket names a scheduled batch of the topic in the key, for SCHEDULE_CANCEL, SCHEDULE_FIRE_NOW and, with the
// new time, SCHEDULE_MOVE.
//
//wire:message label=schedule ticket
type ScheduleTicket struct {
	Partition uint32
	Index     uint64 // from the ACK or a list
	Due       uint64 `wire:"means=time"` // SCHEDULE_MOVE: the new time, ns since 1970; otherwise 0, except with CancelOne
}

// ScheduleReply reports whether the batch was still waiting, so that the request took effect.
//
//wire:message label=schedule reply
type ScheduleReply struct{ Done bool }

// MaxTickets bounds the tickets of a ScheduleTickets, which must fit in a control frame.
const MaxTickets = 200

// ScheduleTickets names scheduled batches of one partition, for SCHEDULE_CANCEL_MANY and SCHEDULE_MOVE_MANY.
//
//wire:message label=schedule tickets
type ScheduleTickets struct {
	Partition uint32
	Due       uint64   `wire:"means=time"` // to move: the new time, ns since 1970; to cancel: 0
	FreeIDs   bool     // to cancel: as the flag of SCHEDULE_CANCEL
	Indexes   []uint64 `wire:"max=MaxTickets,item=index"` // at most 200; a past time makes them due in this order
}

// ScheduleTicketsReply lists the tickets for which the request took effect.
//
//wire:message label=schedule tickets reply
type ScheduleTicketsReply struct {
	Indexes []uint64 `wire:"max=MaxTickets,item=index"` // in the order of the request
}

// ScheduleList requests the scheduled batches of a partition of the topic in the key, in ticket order.
//
//wire:message label=SCHEDULE_LIST
type ScheduleList struct {
	Partition uint32
	After     uint64 // tickets after this one; 0 = from the first
	Before    uint64 `wire:"means=time"` // only batches due before this time, ns since 1970; 0 = all
	Limit     uint32 // maximum items; 0 = a full page of 100
	Flags     uint16 `wire:"means=schedule flags"`
}

// Bits of ScheduleList.Flags.
const (
	ScheduleCountsOnly uint16 = 1 << iota // no items
)

const (
	// MaxScheduleItems is the maximum number of batches in a page.
	MaxScheduleItems = 100
	// MaxScheduleKey is the length in bytes to which listed keys are truncated.
	MaxScheduleKey = 256
)

// ScheduleSpans are the upper bounds of the histogram of due times, measured from now. A final bucket counts
// everything later.
var ScheduleSpans = [...]time.Duration{0, time.Second, 10 * time.Second, time.Minute, 10 * time.Minute, time.Hour, 24 * time.Hour, 7 * 24 * time.Hour}

// ScheduleListReply has the totals of a partition's scheduled batches, and one page of them.
//
//wire:message label=SCHEDULE_LIST reply
type ScheduleListReply struct {
	Waiting uint64         // batches
	Bytes   uint64         // of their frames
	Next    uint64         `wire:"means=time"`           // when the first one is due, ns since 1970; 0 = none
	Bars    []uint64       `wire:"max=maxBars,item=bar"` // batches by due time (ScheduleSpans): past due, within 1 s, 10 s, 1 min, 10 min, 1 h, 1 d, 7 d, later
	More    bool           // another page follows
	Items   []ScheduleItem `wire:"max=MaxScheduleItems"`
}

// ScheduleItem is one scheduled batch.
type ScheduleItem struct {
	Index   uint64 // the ticket
	Due     uint64 `wire:"means=time"` // ns since 1970
	Records uint32
	Size    uint32 // bytes of its frame
	Lane    Lane   `wire:"means=lane"`
	HasKey  bool   // its first record has a key
	Key     string // of the first record, truncated to 256 bytes
}

// AddIfFits adds an item, with its key truncated to MaxScheduleKey bytes, and reports whether it fit.
// MaxScheduleItems always fit. An item that does not fit starts the next page.
func (m *ScheduleListReply) AddIfFits(item ScheduleItem) bool {
	if len(m.Items) == MaxScheduleItems {
		return false
	}
	if len(item.Key) > MaxScheduleKey {
		item.Key = item.Key[:MaxScheduleKey]
	}
	m.Items = append(m.Items, item)
	return true
}

const maxBars = 64 // of a histogram: room for a later version to draw more
