// Package access defines the messages for authentication, users, tokens and access rules.
package access

import (
	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/protocol"
)

// AUTH mechanisms other than that of package scram.
const MechanismToken = "TOKEN" // one message, the token; use it only on a connection that cannot be intercepted

// Auth is one authentication step. The first selects the mechanism, and later ones repeat it.
//
//	mechanism str | data str
type Auth struct {
	Mechanism string
	Data      string
}

// AppendTo appends the message to dst.
func (m *Auth) AppendTo(dst []byte) []byte {
	return protocol.AppendStr(protocol.AppendStr(dst, m.Mechanism), m.Data)
}

// Decode reads the message from src.
func (m *Auth) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = Auth{Mechanism: c.Str(), Data: c.Str()}
	return c.Done("AUTH")
}

// AuthReply is the result of one step. With Done, the connection is authenticated as User.
//
//	done u8 | data str | user str | roles u8
type AuthReply struct {
	Done  bool
	Data  string // for the mechanism
	User  string // with Done
	Roles Roles
}

// AppendTo appends the message to dst.
func (m *AuthReply) AppendTo(dst []byte) []byte {
	dst = protocol.AppendStr(protocol.AppendStr(append(dst, bit.Of[uint8](m.Done)), m.Data), m.User)
	return append(dst, uint8(m.Roles))
}

// Decode reads the message from src.
func (m *AuthReply) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = AuthReply{Done: c.U8() != 0, Data: c.Str(), User: c.Str(), Roles: Roles(c.U8())}
	return c.Done("AUTH reply")
}
