// Package cronwire has the requests, replies and control records of recurring schedules. It is separate from
// package cron so that clients do not link the time zone database.
package cronwire

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"

	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
)

// Limits. Each is a row of protocol.Limits.
const (
	MaxSchedules  = 250_000  // of one topic
	MaxMessage    = 16 << 10 // bytes of key, headers and value
	MaxExpression = 512      // bytes of the expression, and of the zone
	MaxTimes      = 100      // upcoming times in a reply, for each schedule
)

// MaxPage bounds the schedules of one reply.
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

// Spec defines a recurring schedule of the topic in the key.
//
// It must have passed Check before it is encoded.
//
//wire:message name=CronSpec,nested,label=CRON_PUT
type Spec struct {
	Name       string        // unique in the topic; follows the rules of topic names
	Expression string        // five cron fields, a shorthand such as @daily, or @every and a duration
	Zone       string        // IANA name; empty = UTC
	Missed     Missed        // missed occurrences that are published: 0 the latest, 1 all, 2 none
	Lane       protocol.Lane `wire:"means=lane"`
	HasKey     bool
	Key        string `wire:"name=messageKey"`
	Headers    string // encoded as in a record
	HasValue   bool   // the message has a value, and is not a tombstone
	Value      string
}

// ReadSpec reads a Spec that is part of a larger structure.
func ReadSpec(f *protocol.Fields) (m Spec) {
	m.decode(f)
	return m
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

// Info is a recurring schedule and its state.
//
//wire:message name=CronInfo,label=description of a schedule
type Info struct {
	Spec      Spec
	Hidden    bool // key, headers and value are left out, because the user may not read the topic
	Paused    bool
	Partition uint32   // of the next occurrence
	Last      uint64   `wire:"means=time"` // the last occurrence that fired; 0 = none
	Fired     uint64   // occurrences
	Skipped   uint64   // missed occurrences that were not published
	Pending   uint64   `wire:"means=time"` // an occurrence that fired and is not yet known to be published; 0 = none
	Problem   string   // why the schedule does not publish; empty = no problem
	Next      []uint64 `wire:"name=times,max=MaxTimes,item=next,means=time"` // upcoming occurrences; none while paused

	Revision uint64 `wire:"-"` // 0 = none; see protocol.CronRevision
}

// Hide removes the message.
func (m *Info) Hide() {
	s := &m.Spec
	m.Hidden, s.HasKey, s.Key, s.Headers, s.HasValue, s.Value = true, false, "", "", false, ""
}

// PutReply is what CRON_PUT did.
//
//wire:message name=CronPutReply,label=CRON_PUT reply
type PutReply struct {
	Created bool
	Changed bool // the schedule did not have this definition already
	Info    Info
}

// List asks for one recurring schedule of the topic in the key, or for a page of them.
//
//wire:message name=CronList,label=CRON_LIST
type List struct {
	Name  string // empty = a page
	After string // the page begins after this name
	Times uint32 // upcoming occurrences of each schedule
}

// ListReply is one page, in the order of names.
//
//wire:message name=CronListReply,label=CRON_LIST reply
type ListReply struct {
	More  bool   // another page follows
	Items []Info `wire:"max=MaxPage,item=info"`
}

// Pause pauses or resumes a recurring schedule.
//
//wire:message name=CronPause,label=CRON_PAUSE
type Pause struct {
	Name   string
	Paused bool // pause it, instead of resuming it
}

// Delete removes a recurring schedule.
//
//wire:message name=CronDelete,label=CRON_DELETE
type Delete struct{ Name string }

// Record is the body of a CRON control record: a schedule was created, changed, paused, resumed or removed.
//
//wire:message name=CronRecord,nested,label=CRON record
type Record struct {
	Removed bool // then spec has only a name
	Paused  bool
	After   uint64 `wire:"means=time"` // occurrences up to this time never fire, ns since 1970

	// Spec is the definition. A zero byte and a revision in decimal may follow its expression; with an empty expression,
	// that revision has removed the schedule. If the expression ends with a space, a first header x-cron-owner names the
	// owner.
	Spec Spec
}

// ReadRecord reads a Record that is part of a larger structure.
func ReadRecord(f *protocol.Fields) (m Record) {
	m.decode(f)
	return m
}

// FireRecord is the body of a CRON_FIRE control record: an occurrence is to be published, or occurrences were skipped.
//
//wire:message name=CronFireRecord,nested,label=CRON_FIRE record
type FireRecord struct {
	Name      string
	Time      uint64 `wire:"means=time"` // the occurrence; without a ticket, the last one that was skipped
	Skipped   uint64 // missed occurrences that are not published
	Ticket    uint64 // of the message: bit 63 is set, and it rises within a topic; 0 = no message
	Partition uint32 // that receives the message
}

// ReadFireRecord reads a FireRecord that is part of a larger structure.
func ReadFireRecord(f *protocol.Fields) (m FireRecord) {
	m.decode(f)
	return m
}

// AppendU64s appends big-endian numbers.
func AppendU64s(dst []byte, list ...uint64) []byte {
	for _, n := range list {
		dst = binary.BigEndian.AppendUint64(dst, n)
	}
	return dst
}
