package group

import (
	"context"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// This file tells the broker what became of records that the handler of Work cannot handle. Work calls its functions
// between calls of the handler, with no lock held.

// noteHoldUp is called each time that the record at offset has failed alone or could not be read, with the number of
// such attempts. When it no longer holds up the claim, cause is nil. There is no such last call if the member gives up
// or loses the claim first. It must not block.
func (m *Member) noteHoldUp(c *claim, offset uint64, attempts int, cause error) {}

// storeDeadLetter returns nil once a dead letter of r is durable. Only then does the claim's offset pass r. After an
// error, r holds up the claim, and the handler gets it again. ctx is that of the handler.
func (m *Member) storeDeadLetter(ctx context.Context, c *claim, r *wire.Record, attempts int, cause error) error {
	return &protocol.Error{Code: protocol.Unsupported, Detail: "the broker keeps no dead letters of groups"}
}
