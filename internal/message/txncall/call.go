package txncall

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/protocol"
)

// Call is an authorized request on its way to its coordinator, which another node may lead.
//
//	opcode u16 | id str | user str | args str
type Call struct {
	Opcode protocol.Opcode
	ID     string
	User   string
	Args   []byte
}

// AppendTo appends the call to dst.
func (m *Call) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint16(dst, uint16(m.Opcode))
	dst = protocol.AppendStr(dst, m.ID)
	dst = protocol.AppendStr(dst, m.User)
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(m.Args)))
	return append(dst, m.Args...)
}

// Decode reads the call from src, which Args then aliases.
func (m *Call) Decode(src []byte) error {
	f := protocol.FieldsOf(src)
	*m = Call{Opcode: protocol.Opcode(f.U16()), ID: f.Str(), User: f.Str(), Args: f.Take(int(f.U16()))}
	return f.Done("request to a transaction coordinator")
}
