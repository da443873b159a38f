// Package binding keeps a late request from removing or skipping data that is newer than the request.
//
// The sender first describes the request in a BIND. The broker records what it would affect in a Scope, and returns that
// with a handle. The request then follows with that handle, on the same connection and within Lifetime. A context carries
// the Scope: in the broker to the place of the change, and in a client from a confirmation to the request.
//
// BIND also numbers the attempts of every change, so that a repeat keeps the earlier attempts from taking effect later.
package binding

import (
	"strings"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/operation"
	"github.com/millrace-mq/millrace/protocol/rpc"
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
	protocol.OpScheduleCancelMany: {},
	protocol.OpScheduleCancelJob:  {},
	protocol.OpSchemaDelete:       {Version: Schema},
	protocol.OpCronDelete:         {Version: Schedule},
	protocol.OpSubscriptionCreate: {Version: Queue},
	protocol.OpSubscriptionDelete: {Version: Queue},
	protocol.OpSubscriptionPurge:  {Version: Queue, Ends: true},
	protocol.OpSubscriptionRewind: {Version: Queue, Ends: true},
	protocol.OpRewindWithdraw:     {Version: Queue, Ends: true},
	protocol.OpBacklogFilter:      {Version: Queue, Ends: true},
	protocol.OpMessageDead:        {Version: Queue},
	protocol.OpMessagePurge:       {Version: Queue},
	protocol.OpMessageCancel:      {Version: Queue},
	protocol.OpCommit:             {}, // a member does not bind its commits, because their owner epoch does that
	protocol.OpSeek:               {Ends: true},
	protocol.OpGroupDelete:        {Version: Group},
	protocol.OpOffsetDelete:       {Version: Group},
}

// Destructive reports whether a request can remove or skip data, and so must be bound to a scope. A preview cannot.
// SUBSCRIPTION_CREATE counts only if it may alter an existing queue.
func Destructive(op protocol.Opcode, flags uint16, args []byte) bool {
	if op == protocol.OpSubscriptionCreate {
		return flags&protocol.SubscriptionAlter != 0
	}
	_, listed := Rules[op]
	return listed && rpc.HasEffect(op, flags, args)
}

// HarmfulIfLate reports whether a request that arrives late can remove data, or undo a newer change.
func HarmfulIfLate(op protocol.Opcode, flags uint16, args []byte) bool {
	switch op {
	case protocol.OpUserPut, protocol.OpUserDelete, protocol.OpTokenPut,
		protocol.OpUserDefine, protocol.OpScramPut, protocol.OpRuleChange,
		protocol.OpSchemaPut, protocol.OpCronPut, protocol.OpCronDeclare, protocol.OpCronPause,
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

// Request limits a request that removes or skips data to what exists now; it has the key of that request, and needs its
// rights.
//
// The zero value binds nothing, but is still refused with ErrResumed.
//
//wire:message name=Bind
type Request struct {
	Opcode protocol.Opcode `wire:"name=requestOpcode"` // 0 sets no limit
	Flags  uint16          `wire:"name=requestFlags"`  // of that request
	Args   string          // its payload

	// Scope is from the reply for an earlier attempt; empty for the first. With the feature attempts, @REQUEST.NUMBER
	// may follow: a random hexadecimal ID of any change, and a decimal number from 0. A higher number keeps the lower
	// ones of that ID from taking effect.
	Scope string

	Attempt Attempt `wire:"-"` // needs protocol.FeatureAttempts; it follows the scope in its string
}

// AppendTo appends the message to dst. The attempt has no field of its own on the wire, and follows the scope in its
// string, after an @.
func (m *Request) AppendTo(dst []byte) []byte {
	joined := *m
	if m.Attempt.Request != 0 {
		joined.Scope += "@" + formatAttempt(m.Attempt)
	}
	return joined.appendTo(dst)
}

// Decode reads the message from src, and splits any attempt off the end of the scope's string.
func (m *Request) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	m.decode(&f)
	scope, attempt, numbered := strings.Cut(m.Scope, "@")
	m.Scope = scope
	err := f.Done("BIND")
	if err == nil && numbered {
		m.Attempt, err = ParseAttempt(attempt)
	}
	return err
}

// Name returns the name of the queue, schedule or group in a request's arguments. That is their first string, after any
// partition number, except in SUBSCRIPTION_CREATE.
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

// Missing returns the partitions whose end offsets must still be added to the scope s: those that the request affects,
// and for which s has none. A request that names no partition affects all. A scope that a user has confirmed gets no
// further ends, since they would cover messages that the user was not asked about.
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

// Reply is what the request may affect.
//
//wire:message name=BindReply,label=BIND reply
type Reply struct {
	Handle uint32 `wire:"name=binding"` // the handle to send the request with: once, on this connection, within 10 s; otherwise it gets UNKNOWN_HANDLE
	Scope  string // opaque; valid on every node
}
