package kafkawire

import (
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// This file defines GROUP_CALL and GROUP_INSPECT, with which the Kafka gateway reaches a group's coordinator.
// They serve classic groups, in which a member computes the assignment, and commits that carry metadata.
//
// A GroupCall and a GroupReply are JSON and may exceed a control frame, so both travel as txn.Part. The response to the last
// part of a request is the first part of the reply. A part with the total 0 asks for the reply from its position on.

// The limits.
const (
	MaxRequest  = 4 << 20 // bytes of an encoded GroupCall
	MaxOffsets  = 512     // offsets in one GroupCall
	MaxMetadata = 32767   // bytes of a commit's metadata: the longest string of Kafka's protocol
)

// SettingClassic is the Setting of the error that refuses a GROUP_JOIN because the group is a classic one.
const SettingClassic = "group_assignor"

// Verb is what a GroupCall asks for.
type Verb string

// The verbs. GROUP_INSPECT carries Describe and List, and GROUP_CALL the others. Both carry Offsets.
const (
	Join      Verb = "join"
	AwaitJoin Verb = "await_join" // after Join was answered with Pending
	MayJoin   Verb = "may_join"   // whether the native members would make way for a Join
	Sync      Verb = "sync"       // repeated while it is answered with Pending
	Heartbeat Verb = "heartbeat"
	Remove    Verb = "remove" // a classic or a native member
	Commit    Verb = "commit" // as a classic member, or without Member under the offsets' owner epochs
	Hold      Verb = "hold"   // Commit of a classic member, in a producer's transaction
	Offsets   Verb = "offsets"
	Describe  Verb = "describe"
	List      Verb = "list" // without a key: GROUP_LIST for a user with the ACL Describe on the cluster
)

// GroupCall is a request about the group in the key.
type GroupCall struct {
	User string `json:"-"` // who sent it; set by the broker
	Verb Verb   `json:"verb"`

	Stable bool   `json:"stable,omitempty"` // of Offsets: one that an open transaction holds gets protocol.UnstableOffset
	Brief  bool   `json:"brief,omitempty"`  // of Describe: without the members
	After  []byte `json:"after,omitempty"`  // of List
	More   bool   `json:"more,omitempty"`   // of Remove: another follows, and only the last waits until all are durable

	Caller
	Joining     *Joining                    `json:"joining,omitempty"`
	Assignments map[uint64]MemberAssignment `json:"shares,omitempty"` // of the leader's Sync, by member
	Offsets     []Offset                    `json:"offsets,omitempty"`

	Transaction *Transaction  `json:"transaction,omitempty"` // of Hold
	Sharing     *ShareRequest `json:"sharing,omitempty"`
}

// Transaction names a producer's transaction.
type Transaction struct {
	ID         []byte `json:"id"` // the transactional ID, which need not be UTF-8
	ProducerID uint64 `json:"producer_id"`
	Epoch      uint16 `json:"epoch"`
}

// SetUser records who sent the request. It also copies the user into the member's data and the assignments, which a
// group keeps, so that their memory counts against that user.
func (q *GroupCall) SetUser(user string) {
	q.User = user
	if q.Joining != nil {
		q.Joining.User = user
	}
	for id, assigned := range q.Assignments {
		assigned.User = user
		q.Assignments[id] = assigned
	}
}

// Caller names a member and the generation that it knows.
type Caller struct {
	Member     uint64 `json:"member,omitempty"`
	Instance   string `json:"instance,omitempty"`
	Generation int32  `json:"generation,omitempty"`
}

// Joining is what a member brings to a Join.
type Joining struct {
	User      string        `json:"-"` // for whom the member counts; set by the broker
	Type      string        `json:"type"`
	Protocols []Protocol    `json:"protocols"` // the preferred one first
	Topics    []string      `json:"topics,omitempty"`
	Client    string        `json:"client,omitempty"`
	Host      string        `json:"host,omitempty"`
	Session   time.Duration `json:"session"`
	Rebalance time.Duration `json:"rebalance"`
	Known     bool          `json:"known,omitempty"`    // it takes itself for a member, and is refused if it is none
	Restarts  bool          `json:"restarts,omitempty"` // it replaces the member that has its instance name
}

// Protocol is an assignor and the member's input for it.
type Protocol struct {
	Name     string `json:"name"`
	Metadata []byte `json:"metadata,omitempty"`
}

// MemberAssignment is what the leader assigned to a member.
type MemberAssignment struct {
	User       string             `json:"-"` // for whom its memory counts; set by the broker
	Assignment []byte             `json:"assignment,omitempty"`
	Partitions map[string][]int32 `json:"partitions,omitempty"` // as far as the gateway can read Assignment; only displayed
}

// Offset is a group's position in a partition, or the result of committing it.
type Offset struct {
	Topic     string        `json:"topic,omitempty"`
	Partition uint32        `json:"partition,omitempty"`
	Epoch     uint32        `json:"epoch,omitempty"`
	Offset    uint64        `json:"offset,omitempty"` // protocol.NoStop = none
	Metadata  []byte        `json:"metadata,omitempty"`
	Code      protocol.Code `json:"code,omitempty"`
}

// Outcome is a result that belongs to the group protocol. Other failures are the status of the response.
type Outcome string

// The outcomes.
const (
	OK             Outcome = ""
	Pending        Outcome = "pending" // ask again
	Rebalancing    Outcome = "rebalancing"
	UnknownMember  Outcome = "unknown_member"
	OldGeneration  Outcome = "old_generation"
	FencedInstance Outcome = "fenced_instance"
	Inconsistent   Outcome = "inconsistent" // no protocol in common with the other members
	Full           Outcome = "full"
	Native         Outcome = "native"        // the broker assigns this group's partitions
	NativeAbsent   Outcome = "native_absent" // the same, but only for members that are disconnected
)

// GroupState is the state of a classic group, under Kafka's name.
type GroupState string

// The states.
const (
	Empty      GroupState = "Empty"
	Preparing  GroupState = "PreparingRebalance"  // members are joining
	Completing GroupState = "CompletingRebalance" // the leader is assigning
	Stable     GroupState = "Stable"
)

// GroupReply is the answer to a GroupCall.
type GroupReply struct {
	HasConsumers bool `json:"has_consumers,omitempty"` // of Describe: a member uses Kafka's consumer protocol
	Partial      bool `json:"partial,omitempty"`       // likewise: a native member has topics that the user may not describe

	Outcome    Outcome    `json:"outcome,omitempty"`
	State      GroupState `json:"state,omitempty"` // of Describe; Empty unless the group has classic members
	Type       string     `json:"type,omitempty"`
	Protocol   string     `json:"protocol,omitempty"`
	Generation int32      `json:"generation,omitempty"`
	Leader     uint64     `json:"leader,omitempty"`
	Members    []Member   `json:"members,omitempty"`    // for the leader, and of Describe
	Assignment []byte     `json:"assignment,omitempty"` // of Sync
	Offsets    []Offset   `json:"offsets,omitempty"`    // in the order of the request

	Page []byte `json:"page,omitempty"` // of List: an encoded protocol.GroupListReply, because names need not be UTF-8

	Sharing ShareReply `json:"sharing,omitzero"`
}

// Member describes a member. A native one has no Client, Metadata or Assignment.
type Member struct {
	ID         uint64   `json:"id"`
	Instance   string   `json:"instance,omitempty"`
	Client     string   `json:"client,omitempty"`
	Host       string   `json:"host,omitempty"`
	Topics     []string `json:"topics,omitempty"`
	Metadata   []byte   `json:"metadata,omitempty"`
	Assignment []byte   `json:"assignment,omitempty"`

	Consumer Consumer `json:"consumer,omitzero"`
	Named    []string `json:"named,omitempty"` // with a pattern: those of Topics that it also names
	Owned    []Offset `json:"owned,omitempty"` // of Find: its partitions and their owner epochs
}
