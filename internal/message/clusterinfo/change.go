package clusterinfo

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/protocol"
)

// Action is what a Change does.
type Action uint8

// The actions.
const (
	Move         Action = 1 // the partition's replica on Node goes to To; if they are equal, it is copied afresh
	CancelMove   Action = 2 // the partition keeps the replicas that it had
	Remove       Action = 3 // the replicas of Node go to other nodes, and then it stops being a member
	Shrink       Action = 4 // Remove, even if fewer copies remain
	CancelRemove Action = 5 // Node stays, with the replicas that it still has
)

// Change is the payload of CLUSTER_CHANGE, whose key is the topic of a move, and otherwise empty. The reply comes when
// the change is recorded; CLUSTER_STATUS shows its progress. Repeating it is safe.
//
//	action u8 | partition u32 | node str | to str
type Change struct {
	Action    Action
	Partition uint32
	Node, To  string // as in Transfer
}

// AppendTo appends the message to dst.
func (m *Change) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(append(dst, byte(m.Action)), m.Partition)
	return protocol.AppendStr(protocol.AppendStr(dst, m.Node), m.To)
}

// Decode reads the message from src.
func (m *Change) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = Change{Action: Action(c.U8()), Partition: c.U32(), Node: c.Str(), To: c.Str()}
	return c.Done("CLUSTER_CHANGE")
}

// ChangeReply is the reply to CLUSTER_CHANGE.
//
//	node str | changed u8
type ChangeReply struct {
	Node    string // id of the node that is removed, or that gets the replica; empty after CancelMove
	Changed bool   // false if it was already done or in progress
}

// AppendTo appends the message to dst.
func (m *ChangeReply) AppendTo(dst []byte) []byte {
	dst = protocol.AppendStr(dst, m.Node)
	if m.Changed {
		return append(dst, 1)
	}
	return append(dst, 0)
}

// Decode reads the message from src.
func (m *ChangeReply) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = ChangeReply{Node: c.Str(), Changed: c.U8() != 0}
	return c.Done("CLUSTER_CHANGE reply")
}
