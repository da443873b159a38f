package jobwire

import (
	"encoding/binary"
	"time"

	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	// MaxHold is the longest time for which the broker holds a JOB_WATCH. The next one checks rights and leaders again.
	MaxHold = 5 * time.Second
	// MaxChanges is the number of changes that a queue remembers. They fit one response.
	MaxChanges = 2048
)

// Watch is the payload of JOB_WATCH, which waits until some job of a queue ends.
//
//	queue | cursor u64 | hold u32
type Watch struct {
	Queue
	Cursor     uint64 // from the previous response; 0 = none
	HoldMillis uint32
}

// AppendTo appends the message to dst.
func (m *Watch) AppendTo(dst []byte) []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(m.appendTo(dst), m.Cursor), m.HoldMillis)
}

// Decode reads the message from src.
func (m *Watch) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Watch{Queue{f.U32(), f.Str(), f.U64()}, f.U64(), f.U32()}
	return f.Done("JOB_WATCH")
}

// ChangeKind says what happened to the jobs of a Change.
type ChangeKind uint8

// The kinds of change. The first two may not be committed, so they only say when to look a job up.
const (
	OffsetsEnded   ChangeKind = iota + 1
	TicketsEnded              // fired, moved or cancelled
	OffsetsRemoved            // by retention or a trim
)

// Change is about the offsets or tickets [From, To).
type Change struct {
	Kind     ChangeKind
	From, To uint64
}

// Changes is the response to a Watch.
//
//	cursor u64 | missed u8 | count u32 | ( kind u8 | from u64 | to u64 )…
type Changes struct {
	Cursor uint64
	Missed bool // the request's cursor is too old or from another leader, so any job may have ended
	List   []Change
}

// AppendTo appends the message to dst.
func (m *Changes) AppendTo(dst []byte) []byte {
	dst = append(binary.BigEndian.AppendUint64(dst, m.Cursor), bit.Of[uint8](m.Missed))
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(m.List)))
	for _, c := range m.List {
		dst = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(append(dst, uint8(c.Kind)), c.From), c.To)
	}
	return dst
}

// Decode reads the message from src.
func (m *Changes) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Changes{Cursor: f.U64(), Missed: f.U8() != 0}
	for range f.Count(MaxChanges, 17) {
		m.List = append(m.List, Change{ChangeKind(f.U8()), f.U64(), f.U64()})
	}
	return f.Done("JOB_WATCH reply")
}
