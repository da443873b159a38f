// Package preflight defines PREFLIGHT, with which a gateway learns whether its user may make a request, and how far
// the cluster is upgraded. The broker runs the request's own authorization, so the gateway needs no copy of the rules,
// and a refusal is audited. Brokers up to release 0.3.0 answer UNSUPPORTED.
package preflight

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// Request describes the request to check, whose key is the key of PREFLIGHT. The zero value checks nothing.
//
//	requestOpcode u16 | requestFlags u16 | args str
type Request struct {
	Opcode protocol.Opcode
	Flags  uint16
	Args   string
}

// Of describes a request. Its args may be nil, and must encode to less than 64 KiB.
func Of(op protocol.Opcode, flags uint16, args interface{ AppendTo([]byte) []byte }) *Request {
	m := &Request{Opcode: op, Flags: flags}
	if args != nil {
		m.Args = string(args.AppendTo(nil))
	}
	return m
}

// AppendTo appends the message to dst.
func (m *Request) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint16(dst, uint16(m.Opcode))
	dst = binary.BigEndian.AppendUint16(dst, m.Flags)
	return protocol.AppendStr(dst, m.Args)
}

// Decode reads the message from src.
func (m *Request) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Request{Opcode: protocol.Opcode(f.U16()), Flags: f.U16(), Args: f.Str()}
	return f.Done("PREFLIGHT")
}

// Level is a metadata level, as package meta defines it.
type Level uint32

// Reply is the response to a PREFLIGHT that the user's rights allow.
//
//	level u32 | topicRights u16 | groupRights u16 | clusterRights u16 | obstacle str
type Reply struct {
	Level Level // the lowest among the nodes

	// The user's rights on the topic and the group that the key names, and on the cluster. With access.KafkaACL, they
	// also have the bits of Kafka's operations.
	TopicRights, GroupRights, ClusterRights access.Rights

	Obstacle string // why the newest features are refused, and what to do; empty if they are not
}

// AppendTo appends the message to dst.
func (m *Reply) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(dst, uint32(m.Level))
	dst = binary.BigEndian.AppendUint16(dst, uint16(m.TopicRights))
	dst = binary.BigEndian.AppendUint16(dst, uint16(m.GroupRights))
	dst = binary.BigEndian.AppendUint16(dst, uint16(m.ClusterRights))
	return protocol.AppendStr(dst, m.Obstacle)
}

// Decode reads the message from src.
func (m *Reply) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Reply{Level(f.U32()), access.Rights(f.U16()), access.Rights(f.U16()), access.Rights(f.U16()), f.Str()}
	return f.Done("PREFLIGHT reply")
}
