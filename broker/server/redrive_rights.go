package server

import (
	"github.com/millrace-mq/millrace/internal/message/settingrules"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// mayRedrive refuses messages for one queue only, unless the user may take dead letters, as every redrive does. The
// right to write is not enough, because it would let any publisher hide messages from the topic's other readers.
func (c *conn) mayRedrive() *protocol.Error {
	const letters = settingrules.DeadLetterQueue
	if c.gate == nil || c.gate.View().Allows(access.ResourceGroup, letters, protocol.RightRead) {
		return nil
	}
	if c.refreshRights() {
		return c.mayRedrive()
	}
	return protocol.AsError(c.gate.Denied("PRODUCE to one queue", protocol.RightRead, access.ResourceGroup, letters))
}
