package txn

import "github.com/millrace-mq/millrace/protocol"

// Call is an authorized request on its way to its coordinator, which another node may lead.
//
//wire:message unlisted,label=request to a transaction coordinator
type Call struct {
	Opcode protocol.Opcode
	ID     string
	User   string
	Args   []byte `wire:"alias"`
}
