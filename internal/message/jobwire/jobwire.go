// Package jobwire has the messages with which an operator inspects and changes single messages of a queue, and reads
// delayed messages.
package jobwire

import (
	"encoding/binary"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/protocol"
)

// Limits that keep a reply within one control frame.
const (
	MaxSelected = protocol.MaxPeekItems // offsets of a Selection
	MaxError    = 256                   // bytes of a last error

	MaxDelayed      = protocol.MaxScheduleItems // items of a DelayedPage
	MaxDelayedBytes = 4096                      // of an item's value, and of its headers
)

// Selection names messages of a subscription of the topic in the key.
//
//	partition u32 | name str | count u32 | count × ( offset u64 )
type Selection struct {
	Partition uint32
	Name      string
	Offsets   []uint64
}

// AppendTo appends the message to dst.
func (m *Selection) AppendTo(dst []byte) []byte {
	dst = protocol.AppendStr(binary.BigEndian.AppendUint32(dst, m.Partition), m.Name)
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(m.Offsets)))
	for _, offset := range m.Offsets {
		dst = binary.BigEndian.AppendUint64(dst, offset)
	}
	return dst
}

// Decode reads the message from src.
func (m *Selection) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Selection{Partition: f.U32(), Name: f.Str()}
	for range f.Count(MaxSelected, 8) {
		m.Offsets = append(m.Offsets, f.U64())
	}
	return f.Done("selection of messages")
}

// Report has one item for each offset of a Selection.
//
//	count u32 | count × ( state u8 | done u8 | error str )
type Report struct {
	Items []Item
}

// Item is what a request found and did.
type Item struct {
	State protocol.MessageState // before the request; StateDead = it waits for its dead letter; StateAny = not in the queue
	Done  bool                  // the request changed it
	Error string                // of its last failed attempt, which only MESSAGE_INSPECT reports; or ReasonAborted
}

// ReasonAborted is the Error of an Item with StateAny whose offset has a message of an aborted transaction.
const ReasonAborted = "its transaction was aborted"

// AppendTo appends the message to dst.
func (m *Report) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(m.Items)))
	for _, it := range m.Items {
		dst = protocol.AppendStr(append(dst, uint8(it.State), bit.Of[uint8](it.Done)), it.Error)
	}
	return dst
}

// Decode reads the message from src.
func (m *Report) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Report{}
	for range protocol.Room(&m.Items, f.Count(MaxSelected, 4)) {
		m.Items = append(m.Items, Item{State: protocol.MessageState(f.U8()), Done: f.U8() != 0, Error: f.Str()})
	}
	return f.Done("report on messages")
}

// DelayedPeek requests the delayed batches of a partition that follow a position in the order of due time and ticket.
//
//	partition u32 | due u64 | index u64 | limit u32
type DelayedPeek struct {
	Partition uint32
	Due       uint64 // ns since 1970
	Index     uint64
	Limit     uint32 // 0 = MaxDelayed
}

// AppendTo appends the message to dst.
func (m *DelayedPeek) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(dst, m.Partition), m.Due)
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(dst, m.Index), m.Limit)
}

// Decode reads the message from src.
func (m *DelayedPeek) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = DelayedPeek{Partition: f.U32(), Due: f.U64(), Index: f.U64(), Limit: f.U32()}
	return f.Done("SCHEDULE_PEEK")
}

// DelayedPage is the response to a DelayedPeek.
//
//	more u8 | count u32 | count × ( index u64 | due u64 | records u32 | size u32 | lane u8 | hasKey u8 | key str |
//	hasValue u8 | truncated u8 | headers str | value str )
type DelayedPage struct {
	More  bool
	Items []Delayed
}

// Delayed is a delayed batch with the content of its first message.
type Delayed struct {
	Index     uint64
	Due       uint64 // ns since 1970
	Records   uint32
	Size      uint32 // bytes of its frame
	Lane      protocol.Lane
	HasKey    bool
	Key       string
	HasValue  bool // false for a tombstone, and if the user may not read the topic
	Truncated bool // the key or the value was cut, or the headers were left out
	Headers   string
	Value     string
}

const delayedMin = 34 // bytes of a Delayed with empty strings

// WireSize is the number of bytes that the item takes in a page.
func (d *Delayed) WireSize() int { return delayedMin + len(d.Key) + len(d.Headers) + len(d.Value) }

// AppendTo appends the message to dst.
func (m *DelayedPage) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(append(dst, bit.Of[uint8](m.More)), uint32(len(m.Items)))
	for i := range m.Items {
		d := &m.Items[i]
		dst = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(dst, d.Index), d.Due)
		dst = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(dst, d.Records), d.Size)
		dst = protocol.AppendStr(append(dst, uint8(d.Lane), bit.Of[uint8](d.HasKey)), d.Key)
		dst = protocol.AppendStr(protocol.AppendStr(append(dst, bit.Of[uint8](d.HasValue), bit.Of[uint8](d.Truncated)), d.Headers), d.Value)
	}
	return dst
}

// Decode reads the message from src.
func (m *DelayedPage) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = DelayedPage{More: f.U8() != 0}
	for range f.Count(MaxDelayed, delayedMin) {
		m.Items = append(m.Items, Delayed{Index: f.U64(), Due: f.U64(), Records: f.U32(), Size: f.U32(), Lane: protocol.Lane(f.U8()),
			HasKey: f.U8() != 0, Key: f.Str(), HasValue: f.U8() != 0, Truncated: f.U8() != 0, Headers: f.Str(), Value: f.Str()})
	}
	return f.Done("SCHEDULE_PEEK reply")
}

// Prefix returns at most n bytes of b. It does not split a character, so that text remains text.
func Prefix(b []byte, n int) []byte {
	if len(b) <= n {
		return b
	}
	for i := 1; i < utf8.UTFMax && n > 0 && !utf8.RuneStart(b[n]); i++ {
		n--
	}
	return b[:n]
}
