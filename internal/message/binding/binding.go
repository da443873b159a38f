// Package binding keeps a late request from removing or skipping data that is newer than the request.
//
// The sender first describes the request in a BIND. The broker records what it would affect in a Scope, and returns that
// with a handle. The request then follows with that handle, on the same connection and within Lifetime. A context carries
// the Scope: in the broker to the place of the change, and in a client from a confirmation to the request.
//
// BIND also numbers the attempts of every change, so that a repeat keeps the earlier attempts from taking effect later.
package binding

import (
	"encoding/binary"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/message/outcomes"
	"github.com/millrace-mq/millrace/internal/protocol/operation"
	"github.com/millrace-mq/millrace/protocol"
)

// Lifetime is how long a handle is valid. A sender that still waits binds its request again, to the same Scope.
const Lifetime = 10 * time.Second

// Versioned says what the Version of a Scope identifies.
type Versioned uint8

// The values of Versioned.
const (
	Nothing  Versioned = iota
	Queue              // its generation
	Schema             // its latest version
	Schedule           // the log index of its last change
	Group              // a hash of its committed offsets
)

// Rule says what an operation is bound to, besides the ID of the topic in its key.
type Rule struct {
	Version Versioned
	Ends    bool
}

// Rules lists the operations that can remove or skip data.
var Rules = map[protocol.Opcode]Rule{
	protocol.OpTopicDelete:        {},
	protocol.OpTopicAlter:         {},
	protocol.OpTopicRedefine:      {},
	protocol.OpTopicCompact:       {},
	protocol.OpTopicTrim:          {Ends: true},
	protocol.OpScheduleCancel:     {}, // a topic never reuses a ticket
	protocol.OpSchemaDelete:       {Version: Schema},
	protocol.OpCronDelete:         {Version: Schedule},
	protocol.OpSubscriptionCreate: {Version: Queue},
	protocol.OpSubscriptionDelete: {Version: Queue},
	protocol.OpSubscriptionPurge:  {Version: Queue, Ends: true},
	protocol.OpMessageDead:        {Version: Queue},
	protocol.OpMessagePurge:       {Version: Queue},
	protocol.OpMessageCancel:      {Version: Queue},
	protocol.OpCommit:             {}, // a member does not bind its commits, because their owner epoch does that
	protocol.OpSeek:               {Ends: true},
	protocol.OpGroupDelete:        {Version: Group},
	protocol.OpOffsetDelete:       {Version: Group},
}

// Destructive reports whether a request can remove or skip data.
func Destructive(op protocol.Opcode, flags uint16, args []byte) bool {
	if op == protocol.OpSubscriptionCreate {
		return flags&protocol.SubscriptionAlter != 0
	}
	_, listed := Rules[op]
	return listed && outcomes.Changes(op, flags, args)
}

// HarmfulIfLate reports whether a request that arrives late can remove data, or undo a newer change.
func HarmfulIfLate(op protocol.Opcode, flags uint16, args []byte) bool {
	switch op {
	case protocol.OpUserPut, protocol.OpUserDelete, protocol.OpTokenPut, protocol.OpACLPut, protocol.OpACLDelete,
		protocol.OpUserDefine, protocol.OpScramPut, protocol.OpACLEdit,
		protocol.OpSchemaPut, protocol.OpCronPut, protocol.OpCronPause,
		protocol.OpSubscriptionPause, protocol.OpSubscriptionResume, protocol.OpSubscriptionLabel:
		return true
	}
	return Destructive(op, flags, args)
}

// ErrResumed refuses a harmful request that may have waited in the socket of a suspended process.
var ErrResumed = &protocol.Error{Code: protocol.Throttled, Hint: "repeat it in a few seconds",
	Detail: "the server has just resumed from a pause, and refuses a request that removes or replaces data because it may be out of date"}

// ErrLeaderResumed is ErrResumed for senders that retry only while they look for a leader: other nodes, and Kafka's
// admin clients.
var ErrLeaderResumed = &protocol.Error{Code: protocol.NotLeader, Detail: ErrResumed.Detail, Hint: ErrResumed.Hint}

// Request describes the request to bind, whose key is the key of BIND. The zero value binds nothing, but is still
// refused with ErrResumed.
//
//	requestOpcode u16 | requestFlags u16 | args str | scope str
//
// The attempt, if there is one, follows the scope in its string, after "@".
type Request struct {
	Opcode protocol.Opcode
	Flags  uint16
	Args   string
	Scope  string // from an earlier reply; empty = what exists now

	Attempt Attempt // needs protocol.FeatureAttempts
}

// AppendTo appends the message to dst.
func (m *Request) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint16(dst, uint16(m.Opcode))
	dst = binary.BigEndian.AppendUint16(dst, m.Flags)
	scope := m.Scope
	if m.Attempt.Request != 0 {
		scope += "@" + formatAttempt(m.Attempt)
	}
	return protocol.AppendStr(protocol.AppendStr(dst, m.Args), scope)
}

// Decode reads the message from src.
func (m *Request) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Request{Opcode: protocol.Opcode(f.U16()), Flags: f.U16(), Args: f.Str()}
	scope, attempt, numbered := strings.Cut(f.Str(), "@")
	m.Scope = scope
	err := f.Done("BIND")
	if err == nil && numbered {
		m.Attempt, err = ParseAttempt(attempt)
	}
	return err
}

// Name returns the queue, schedule or group in a request's arguments.
func Name(op protocol.Opcode, args []byte) string {
	var spec protocol.SubscriptionSpec
	if op == protocol.OpSubscriptionCreate && spec.Decode(args) == nil {
		return spec.Name
	}
	f := protocol.FieldsOf(args)
	if startsWithPartition(op) {
		f.U32()
	}
	return f.Str()
}

func startsWithPartition(op protocol.Opcode) bool {
	route := operation.Of(op).Route
	return route == operation.OnePartition || route == operation.EachPartition
}

// Missing returns the partitions whose ends the request needs and s may still be given.
func (m *Request) Missing(s *Scope) (partitions []uint32) {
	named := map[uint32]bool{}
	var seek protocol.Seek
	if f := protocol.FieldsOf([]byte(m.Args)); startsWithPartition(m.Opcode) {
		named[f.U32()] = true
	} else if seek.Decode([]byte(m.Args)) == nil {
		for _, it := range seek.Items {
			named[it.Partition] = true
		}
	}
	all := len(named) == 0 || named[protocol.AllPartitions]
	for n, end := range s.Ends {
		if !end.Known && !s.Confirmed && (all || named[uint32(n)]) {
			partitions = append(partitions, uint32(n))
		}
	}
	return partitions
}

// Reply is the response to BIND.
//
//	binding u32 | scope str
type Reply struct {
	Handle uint32
	Scope  string
}

// AppendTo appends the message to dst.
func (m *Reply) AppendTo(dst []byte) []byte {
	return protocol.AppendStr(binary.BigEndian.AppendUint32(dst, m.Handle), m.Scope)
}

// Decode reads the message from src.
func (m *Reply) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Reply{f.U32(), f.Str()}
	return f.Done("BIND reply")
}
