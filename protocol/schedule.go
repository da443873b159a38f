package protocol

import "time"

// MaxDelay is the longest delay of a message.
const MaxDelay = 10 * 365 * 24 * time.Hour

// AckTicket in the flags of an ACK means that the run was scheduled, and that the offset is the index of its first
// SCHEDULE record. The run's other frames have the following indexes.
const AckTicket uint8 = 1

// ScheduleTicket names a scheduled batch of the topic in the key, for SCHEDULE_CANCEL,
// SCHEDULE_FIRE_NOW and, with the new time, SCHEDULE_MOVE.
//
//	partition u32 | index u64 | due u64
type ScheduleTicket struct {
	Partition uint32
	Index     uint64
	Due       uint64 // ns since 1970 for SCHEDULE_MOVE; otherwise 0, except with CancelOne
}

// AppendTo appends the message to dst.
func (m *ScheduleTicket) AppendTo(dst []byte) []byte {
	return appendU64(appendU64(appendU32(dst, m.Partition), m.Index), m.Due)
}

// Decode reads the message from src.
func (m *ScheduleTicket) Decode(src []byte) error {
	c := cursor{b: src}
	*m = ScheduleTicket{Partition: c.u32(), Index: c.u64(), Due: c.u64()}
	return c.done("schedule ticket")
}

// ScheduleReply reports whether the batch was still waiting, so that the request took effect.
//
//	done u8
type ScheduleReply struct{ Done bool }

// AppendTo appends the message to dst.
func (m *ScheduleReply) AppendTo(dst []byte) []byte { return append(dst, b2u(m.Done)) }

// Decode reads the message from src.
func (m *ScheduleReply) Decode(src []byte) error {
	c := cursor{b: src}
	*m = ScheduleReply{Done: c.u8() != 0}
	return c.done("schedule reply")
}

// ScheduleList requests the scheduled batches of a partition of the topic in the key, in ticket order.
//
//	partition u32 | after u64 | before u64 | limit u32 | flags u16
type ScheduleList struct {
	Partition uint32
	After     uint64 // tickets after this one
	Before    uint64 // only batches due before this time, ns since 1970; 0 = all
	Limit     uint32 // 0 = MaxScheduleItems
	Flags     uint16
}

// Bits of ScheduleList.Flags.
const (
	ScheduleCountsOnly uint16 = 1 << iota // no items
)

// AppendTo appends the message to dst.
func (m *ScheduleList) AppendTo(dst []byte) []byte {
	dst = appendU64(appendU64(appendU32(dst, m.Partition), m.After), m.Before)
	return appendU16(appendU32(dst, m.Limit), m.Flags)
}

// Decode reads the message from src.
func (m *ScheduleList) Decode(src []byte) error {
	c := cursor{b: src}
	*m = ScheduleList{Partition: c.u32(), After: c.u64(), Before: c.u64(), Limit: c.u32(), Flags: c.u16()}
	return c.done("SCHEDULE_LIST")
}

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
//	waiting u64 | bytes u64 | next u64 | count u32 | count × ( bar u64 ) | more u8 |
//	count u32 | count × ( index u64 | due u64 | records u32 | size u32 | lane u8 | hasKey u8 | key str )
type ScheduleListReply struct {
	Waiting uint64   // batches
	Bytes   uint64   // of their frames
	Next    uint64   // when the first one is due, ns since 1970; 0 = none
	Bars    []uint64 // one for each of ScheduleSpans, and one for later times
	More    bool
	Items   []ScheduleItem
}

// ScheduleItem is one scheduled batch.
type ScheduleItem struct {
	Index   uint64
	Due     uint64 // ns since 1970
	Records uint32
	Size    uint32 // bytes of its frame
	Lane    Lane
	HasKey  bool
	Key     string // of the first record, truncated to MaxScheduleKey bytes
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

// AppendTo appends the message to dst.
func (m *ScheduleListReply) AppendTo(dst []byte) []byte {
	dst = appendU64(appendU64(appendU64(dst, m.Waiting), m.Bytes), m.Next)
	dst = appendU32(dst, uint32(len(m.Bars)))
	for _, n := range m.Bars {
		dst = appendU64(dst, n)
	}
	dst = appendU32(append(dst, b2u(m.More)), uint32(len(m.Items)))
	for i := range m.Items {
		it := &m.Items[i]
		dst = appendU64(appendU64(dst, it.Index), it.Due)
		dst = appendU32(appendU32(dst, it.Records), it.Size)
		dst = appendString(append(dst, uint8(it.Lane), b2u(it.HasKey)), it.Key)
	}
	return dst
}

const maxBars = 64 // of a histogram: room for a later version to draw more

// Decode reads the message from src.
func (m *ScheduleListReply) Decode(src []byte) error {
	c := cursor{b: src}
	*m = ScheduleListReply{Waiting: c.u64(), Bytes: c.u64(), Next: c.u64()}
	for range Room(&m.Bars, c.count(maxBars, 8)) {
		m.Bars = append(m.Bars, c.u64())
	}
	m.More = c.u8() != 0
	for range Room(&m.Items, c.count(MaxScheduleItems, 28)) {
		m.Items = append(m.Items, ScheduleItem{Index: c.u64(), Due: c.u64(), Records: c.u32(), Size: c.u32(),
			Lane: Lane(c.u8()), HasKey: c.u8() != 0, Key: c.str()})
	}
	return c.done("SCHEDULE_LIST reply")
}
