// Package operate defines the operator's messages: connections, drain, configuration and log.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
package operate

import (
	"encoding/binary"
	"fmt"

	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/protocol"
)

// MaxConns is the maximum number of connections in a page.
const MaxConns = 100

// ConnState is the state of a connection.
type ConnState uint8

// The states.
const (
	ConnGreeting ConnState = iota // HELLO, or AUTH where required, is not complete
	ConnServing
	ConnStalled // the client is not reading
	ConnClosing // the broker no longer reads from it
)

var connStates = [...]string{"greeting", "serving", "stalled", "closing"}

// String names the state.
func (s ConnState) String() string {
	if int(s) < len(connStates) {
		return connStates[s]
	}
	return fmt.Sprintf("state(%d)", uint8(s))
}

// ConnsList requests a page of connections, sorted by number.
//
//	after u64
type ConnsList struct{ After uint64 }

// AppendTo appends the message to dst.
func (m *ConnsList) AppendTo(dst []byte) []byte { return binary.BigEndian.AppendUint64(dst, m.After) }

// Decode reads the message from src.
func (m *ConnsList) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	m.After = c.U64()
	return c.Done("CONNS")
}

// Conn is one connection as the broker sees it.
//
//	id u64 | peer str | client str | user str | state u8 | legacy u8 | ageMillis u64 | idleMillis u64 |
//	opcode u16 | bytesIn u64 | bytesOut u64 | handles u32 | subscriptions u32 | consumers u32 |
//	memberships u32 | pending u64 | unanswered u32
type Conn struct {
	ID            uint64 // counts from 1 since the broker started
	Peer          string // address and port
	Client        string // name and version from HELLO; may be empty
	User          string // empty if authentication is off or not complete
	State         ConnState
	Legacy        bool            // it uses the legacy protocol
	AgeMillis     uint64          // since it was accepted
	IdleMillis    uint64          // since the last bytes arrived
	Opcode        protocol.Opcode // of the last request; 0 = none. Runs are not requests
	BytesIn       uint64          // received, as counted by the kernel; 0 if unavailable
	BytesOut      uint64          // sent and acknowledged by the peer's kernel; 0 if unavailable
	Handles       uint32          // open partitions
	Subscriptions uint32          // of both kinds
	Consumers     uint32          // of queues, including unsubscribed ones that are still settling
	Memberships   uint32          // of groups
	Pending       uint64          // bytes of responses not yet written, plus unsent bytes in the kernel
	Unanswered    uint32          // runs and settles
}

// AppendTo appends the message to dst.
func (m *Conn) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(dst, m.ID)
	dst = protocol.AppendStr(protocol.AppendStr(protocol.AppendStr(dst, m.Peer), m.Client), m.User)
	dst = append(dst, uint8(m.State), bit.Of[uint8](m.Legacy))
	dst = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(dst, m.AgeMillis), m.IdleMillis)
	dst = binary.BigEndian.AppendUint16(dst, uint16(m.Opcode))
	dst = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(dst, m.BytesIn), m.BytesOut)
	for _, n := range []uint32{m.Handles, m.Subscriptions, m.Consumers, m.Memberships} {
		dst = binary.BigEndian.AppendUint32(dst, n)
	}
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(dst, m.Pending), m.Unanswered)
}

// Decode reads the message from src.
func (m *Conn) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = connOf(&c)
	return c.Done("connection")
}

func connOf(c *protocol.Fields) Conn {
	return Conn{ID: c.U64(), Peer: c.Str(), Client: c.Str(), User: c.Str(), State: ConnState(c.U8()), Legacy: c.U8() != 0,
		AgeMillis: c.U64(), IdleMillis: c.U64(), Opcode: protocol.Opcode(c.U16()), BytesIn: c.U64(), BytesOut: c.U64(),
		Handles: c.U32(), Subscriptions: c.U32(), Consumers: c.U32(), Memberships: c.U32(), Pending: c.U64(), Unanswered: c.U32()}
}

// minConn is the least size of a connection, in bytes.
const minConn = 8 + 3*2 + 2 + 2*8 + 2 + 2*8 + 4*4 + 8 + 4

// ConnsReply is one page of connections. More is set if another follows.
//
//	more u8 | count u32 | count × ( conn )
type ConnsReply struct {
	More  bool
	Items []Conn
}

// AppendTo appends the message to dst.
func (m *ConnsReply) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(append(dst, bit.Of[uint8](m.More)), uint32(len(m.Items)))
	for i := range m.Items {
		dst = m.Items[i].AppendTo(dst)
	}
	return dst
}

// Decode reads the message from src.
func (m *ConnsReply) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = ConnsReply{More: c.U8() != 0}
	for range protocol.Room(&m.Items, c.Count(MaxConns, minConn)) {
		m.Items = append(m.Items, connOf(&c))
	}
	return c.Done("CONNS reply")
}

// Kill closes a connection.
//
//	id u64
type Kill struct{ ID uint64 }

// AppendTo appends the message to dst.
func (m *Kill) AppendTo(dst []byte) []byte { return binary.BigEndian.AppendUint64(dst, m.ID) }

// Decode reads the message from src.
func (m *Kill) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	m.ID = c.U64()
	return c.Done("KILL")
}
