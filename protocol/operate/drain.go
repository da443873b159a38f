package operate

import (
	"encoding/binary"
	"fmt"

	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/protocol"
)

// DrainState is the progress of a broker's drain.
type DrainState uint8

// The states.
const (
	DrainNone   DrainState = iota // clients are served
	DrainAsked                    // in drain.grace: clients are served, but readiness is denied
	DrainLeaves                   // clients are asked to leave
)

var drainStates = [...]string{"serving", "grace", "draining"}

// String names the state.
func (s DrainState) String() string {
	if int(s) < len(drainStates) {
		return drainStates[s]
	}
	return fmt.Sprintf("state(%d)", uint8(s))
}

// Drain requests the drain state, or starts a drain and shutdown. The requesting connection gets no GOAWAY and is
// closed last, so that it can keep polling.
//
//	begin u8
type Drain struct{ Begin bool }

// AppendTo appends the message to dst.
func (m *Drain) AppendTo(dst []byte) []byte { return append(dst, bit.Of[uint8](m.Begin)) }

// Decode reads the message from src.
func (m *Drain) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	m.Begin = c.U8() != 0
	return c.Done("DRAIN")
}

// DrainReply is the progress of a drain.
//
//	state u8 | connections u32 | unanswered u32 | consumers u32 | memberships u32 | leftMillis u64
type DrainReply struct {
	State       DrainState
	Connections uint32 // excluding those that only watch the drain
	Unanswered  uint32 // runs and settles
	Consumers   uint32 // of queues, which may be processing messages
	Memberships uint32 // of groups
	LeftMillis  uint64 // with DrainLeaves: until the remaining connections are closed
}

// AppendTo appends the message to dst.
func (m *DrainReply) AppendTo(dst []byte) []byte {
	dst = append(dst, uint8(m.State))
	for _, n := range []uint32{m.Connections, m.Unanswered, m.Consumers, m.Memberships} {
		dst = binary.BigEndian.AppendUint32(dst, n)
	}
	return binary.BigEndian.AppendUint64(dst, m.LeftMillis)
}

// Decode reads the message from src.
func (m *DrainReply) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = DrainReply{State: DrainState(c.U8()), Connections: c.U32(), Unanswered: c.U32(), Consumers: c.U32(), Memberships: c.U32(), LeftMillis: c.U64()}
	return c.Done("DRAIN reply")
}
