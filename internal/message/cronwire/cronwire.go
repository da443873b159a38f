// Package cronwire has the requests, replies and control records of recurring schedules. It is separate from
// package cron so that clients do not link the time zone database.
package cronwire

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"

	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/internal/base/parse"
	"github.com/millrace-mq/millrace/protocol"
)

// Limits. Each is a row of protocol.Limits.
const (
	MaxSchedules  = 250_000  // of one topic
	MaxMessage    = 16 << 10 // bytes of key, headers and value
	MaxExpression = 512      // bytes of the expression, and of the zone
	MaxTimes      = 100      // upcoming times in a reply, for each schedule
)

// MaxPage bounds the schedules of one reply. Clients of release 0.5.0 and older refuse more.
const MaxPage = 1000

// Headers that the broker adds to the message of an occurrence.
const (
	HeaderName    = "x-cron-name"
	HeaderTime    = "x-cron-time"    // the scheduled time, RFC 3339 in UTC
	HeaderSkipped = "x-cron-skipped" // occurrences skipped since the previous message; absent if none
)

// TicketBit is the highest bit in the ticket of an occurrence. The ticket of a delayed message is a log index, which
// is always lower.
const TicketBit uint64 = 1 << 63

// IsOccurrence reports whether a frame's ticket is that of an occurrence.
func IsOccurrence(ticket uint64) bool { return ticket >= TicketBit }

// Missed says which missed occurrences are still published.
type Missed uint8

// The policies.
const (
	MissedLatest Missed = iota
	MissedAll
	MissedSkip
)

var missedNames = []string{"latest", "all", "skip"}

func (m Missed) String() string {
	if int(m) < len(missedNames) {
		return missedNames[m]
	}
	return "missed(" + strconv.Itoa(int(m)) + ")"
}

// ParseMissed reads the name of a policy.
func ParseMissed(name string) (Missed, error) {
	if i := slices.Index(missedNames, parse.Word(name)); i >= 0 {
		return Missed(i), nil
	}
	return 0, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("unknown policy %q for missed occurrences; use latest, all or skip", name)}
}

// Spec is the definition of a schedule, and the arguments of CRON_PUT.
//
//	name str | expression str | zone str | missed u8 | lane u8 | hasKey u8 | messageKey str | headers str | hasValue u8 | value str
type Spec struct {
	Name       string
	Expression string
	Zone       string // empty = UTC
	Missed     Missed
	Lane       protocol.Lane
	HasKey     bool
	Key        string
	Headers    string // encoded as protocol.Headers
	HasValue   bool   // false = a tombstone
	Value      string
}

// AppendTo appends the message to dst. The spec must have passed Check.
func (m *Spec) AppendTo(dst []byte) []byte {
	dst = protocol.AppendStr(protocol.AppendStr(protocol.AppendStr(dst, m.Name), m.Expression), m.Zone)
	dst = protocol.AppendStr(append(dst, uint8(m.Missed), uint8(m.Lane), bit.Of[uint8](m.HasKey)), m.Key)
	return protocol.AppendStr(append(protocol.AppendStr(dst, m.Headers), bit.Of[uint8](m.HasValue)), m.Value)
}

// ReadSpec reads a Spec that is part of another message.
func ReadSpec(f *protocol.Fields) Spec {
	return Spec{Name: f.Str(), Expression: f.Str(), Zone: f.Str(), Missed: Missed(f.U8()), Lane: protocol.Lane(f.U8()),
		HasKey: f.U8() != 0, Key: f.Str(), Headers: f.Str(), HasValue: f.U8() != 0, Value: f.Str()}
}

// Decode reads the message from src.
func (m *Spec) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = ReadSpec(&f)
	return f.Done("CRON_PUT")
}

// Size is the number of bytes of key, headers and value.
func (m *Spec) Size() int { return len(m.Key) + len(m.Headers) + len(m.Value) }

// Check validates everything but the meaning of the expression and the zone.
func (m *Spec) Check() error {
	if err := ValidName(m.Name); err != nil {
		return err
	}
	switch text := max(len(m.Expression), len(m.Zone)); {
	case text > MaxExpression:
		return &protocol.Error{Code: protocol.TooLarge, Detail: "expression or zone of a schedule", Actual: uint64(text), Limit: MaxExpression, Setting: "cron_expression"}
	case m.Size() > MaxMessage:
		return &protocol.Error{Code: protocol.TooLarge, Detail: "message of a schedule", Actual: uint64(m.Size()), Limit: MaxMessage, Setting: "cron_message"}
	case m.Missed > MissedSkip:
		return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("unknown policy %d for missed occurrences", m.Missed)}
	case m.Lane >= protocol.Lanes:
		return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("unknown priority %d", m.Lane)}
	case !m.HasKey && m.Key != "", !m.HasValue && m.Value != "":
		return &protocol.Error{Code: protocol.BadRequest, Detail: "a key or value is given but marked as absent"}
	}
	for h := protocol.Headers(m.Headers); len(h) > 0; {
		name, _, rest, ok := h.Next()
		if !ok {
			return &protocol.Error{Code: protocol.BadRequest, Detail: "the headers of the schedule are malformed"}
		}
		if n := string(name); n == HeaderName || n == HeaderTime || n == HeaderSkipped {
			return &protocol.Error{Code: protocol.BadRequest, Detail: "header " + n + " is set by the broker"}
		}
		h = rest
	}
	return nil
}

// ValidName checks the name of a schedule, which follows the rules of topic names.
func ValidName(name string) error {
	if len(name) > protocol.MaxName || protocol.ValidTopic(name) != nil {
		return &protocol.Error{Code: protocol.BadName,
			Detail: fmt.Sprintf("schedule name %.210q: use 1 to %d of A-Z a-z 0-9 . _ -", name, protocol.MaxName)}
	}
	return nil
}

// Info describes a schedule. Times are ns since 1970, and 0 means none.
//
//	spec cronspec | hidden u8 | paused u8 | partition u32 | last u64 | fired u64 | skipped u64 | pending u64 |
//	problem str | count u32 | count × ( next u64 )
type Info struct {
	Spec      Spec
	Hidden    bool // the message is left out, because the user may not read the topic
	Paused    bool
	Partition uint32 // of the next occurrence
	Last      uint64 // the last occurrence that fired
	Fired     uint64
	Skipped   uint64
	Pending   uint64 // an occurrence that fired and is not yet known to be published
	Problem   string // why the schedule does not publish
	Next      []uint64
}

// Hide removes the message.
func (m *Info) Hide() {
	s := &m.Spec
	m.Hidden, s.HasKey, s.Key, s.Headers, s.HasValue, s.Value = true, false, "", "", false, ""
}

// AppendTo appends the message to dst.
func (m *Info) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(append(m.Spec.AppendTo(dst), bit.Of[uint8](m.Hidden), bit.Of[uint8](m.Paused)), m.Partition)
	dst = protocol.AppendStr(AppendU64s(dst, m.Last, m.Fired, m.Skipped, m.Pending), m.Problem)
	return AppendU64s(binary.BigEndian.AppendUint32(dst, uint32(len(m.Next))), m.Next...)
}

func readInfo(f *protocol.Fields) Info {
	m := Info{Spec: ReadSpec(f), Hidden: f.U8() != 0, Paused: f.U8() != 0, Partition: f.U32(),
		Last: f.U64(), Fired: f.U64(), Skipped: f.U64(), Pending: f.U64(), Problem: f.Str()}
	for range protocol.Room(&m.Next, f.Count(MaxTimes, 8)) {
		m.Next = append(m.Next, f.U64())
	}
	return m
}

// Decode reads the message from src.
func (m *Info) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = readInfo(&f)
	return f.Done("description of a schedule")
}

// PutReply says what CRON_PUT did.
//
//	created u8 | changed u8 | info croninfo
type PutReply struct {
	Created bool
	Changed bool // it was created or updated
	Info    Info
}

// AppendTo appends the message to dst.
func (m *PutReply) AppendTo(dst []byte) []byte {
	return m.Info.AppendTo(append(dst, bit.Of[uint8](m.Created), bit.Of[uint8](m.Changed)))
}

// Decode reads the message from src.
func (m *PutReply) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = PutReply{Created: f.U8() != 0, Changed: f.U8() != 0, Info: readInfo(&f)}
	return f.Done("CRON_PUT reply")
}

// List asks for one schedule, or for a page of them in the order of their names.
//
//	name str | after str | times u32
type List struct {
	Name  string // empty = a page
	After string
	Times uint32 // upcoming times of each schedule
}

// AppendTo appends the message to dst.
func (m *List) AppendTo(dst []byte) []byte {
	return binary.BigEndian.AppendUint32(protocol.AppendStr(protocol.AppendStr(dst, m.Name), m.After), m.Times)
}

// Decode reads the message from src.
func (m *List) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = List{Name: f.Str(), After: f.Str(), Times: f.U32()}
	return f.Done("CRON_LIST")
}

// ListReply is one page of schedules.
//
//	more u8 | count u32 | count × ( info croninfo )
type ListReply struct {
	More  bool
	Items []Info
}

// AppendTo appends the message to dst.
func (m *ListReply) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(append(dst, bit.Of[uint8](m.More)), uint32(len(m.Items)))
	for i := range m.Items {
		dst = m.Items[i].AppendTo(dst)
	}
	return dst
}

// Decode reads the message from src.
func (m *ListReply) Decode(src []byte) error {
	const minInfo = 60 // bytes
	f := protocol.FieldsOf(src)
	*m = ListReply{More: f.U8() != 0}
	for range protocol.Room(&m.Items, f.Count(MaxPage, minInfo)) {
		m.Items = append(m.Items, readInfo(&f))
	}
	return f.Done("CRON_LIST reply")
}

// Pause pauses or resumes a schedule.
//
//	name str | paused u8
type Pause struct {
	Name   string
	Paused bool
}

// AppendTo appends the message to dst.
func (m *Pause) AppendTo(dst []byte) []byte {
	return append(protocol.AppendStr(dst, m.Name), bit.Of[uint8](m.Paused))
}

// Decode reads the message from src.
func (m *Pause) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Pause{Name: f.Str(), Paused: f.U8() != 0}
	return f.Done("CRON_PAUSE")
}

// Delete removes a schedule.
//
//	name str
type Delete struct{ Name string }

// AppendTo appends the message to dst.
func (m *Delete) AppendTo(dst []byte) []byte { return protocol.AppendStr(dst, m.Name) }

// Decode reads the message from src.
func (m *Delete) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Delete{Name: f.Str()}
	return f.Done("CRON_DELETE")
}

// Record is the body of a CRON record: a schedule was created, changed, paused, resumed or removed.
//
//	removed u8 | paused u8 | after u64 | spec cronspec
type Record struct {
	Removed bool // then Spec has only a name
	Paused  bool
	After   uint64 // occurrences up to this time never fire; ns since 1970
	Spec    Spec
}

// AppendTo appends the message to dst.
func (m *Record) AppendTo(dst []byte) []byte {
	return m.Spec.AppendTo(AppendU64s(append(dst, bit.Of[uint8](m.Removed), bit.Of[uint8](m.Paused)), m.After))
}

// ReadRecord reads a Record that is part of another message.
func ReadRecord(f *protocol.Fields) Record {
	return Record{Removed: f.U8() != 0, Paused: f.U8() != 0, After: f.U64(), Spec: ReadSpec(f)}
}

// Decode reads the message from src.
func (m *Record) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = ReadRecord(&f)
	return f.Done("CRON record")
}

// FireRecord is the body of a CRON_FIRE record: an occurrence is to be published, or occurrences were skipped.
//
//	name str | time u64 | skipped u64 | ticket u64 | partition u32
type FireRecord struct {
	Name      string
	Time      uint64 // the occurrence; without a ticket, the last one that was skipped
	Skipped   uint64
	Ticket    uint64 // 0 = nothing is published
	Partition uint32
}

// AppendTo appends the message to dst.
func (m *FireRecord) AppendTo(dst []byte) []byte {
	return binary.BigEndian.AppendUint32(AppendU64s(protocol.AppendStr(dst, m.Name), m.Time, m.Skipped, m.Ticket), m.Partition)
}

// ReadFireRecord reads a FireRecord that is part of another message.
func ReadFireRecord(f *protocol.Fields) FireRecord {
	return FireRecord{Name: f.Str(), Time: f.U64(), Skipped: f.U64(), Ticket: f.U64(), Partition: f.U32()}
}

// Decode reads the message from src.
func (m *FireRecord) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = ReadFireRecord(&f)
	return f.Done("CRON_FIRE record")
}

// AppendU64s appends big-endian numbers.
func AppendU64s(dst []byte, list ...uint64) []byte {
	for _, n := range list {
		dst = binary.BigEndian.AppendUint64(dst, n)
	}
	return dst
}
