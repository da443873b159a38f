//go:build !skiplong

package server

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/server/service"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/operation"
)

// TestDispatchServesOrRefusesEveryOpcode compares dispatch with the one table of opcodes.
func TestDispatchServesOrRefusesEveryOpcode(t *testing.T) {
	for _, row := range protocol.Opcodes {
		t.Run(row.Name, func(t *testing.T) {
			require.Equal(t, operation.Of(row.Opcode).Handler == operation.Connection, handlers[row.Opcode] != nil, "handler in the server")
			require.Equal(t, operation.Of(row.Opcode).Handler.InService(), service.Serves(row.Opcode), "handler in the service")
			c := &conn{server: &Server{}}
			_, err := c.dispatch(&request{opcode: row.Opcode})
			if row.Right != protocol.RightNone {
				require.ErrorIs(t, err, protocol.Unauthenticated, "denied before HELLO")
			}
			if row.Since == 0 {
				c.established.Store(true)
				_, err = c.dispatch(&request{opcode: row.Opcode})
				require.ErrorIs(t, err, protocol.Unsupported)
			}
		})
	}
	for op := range handlers {
		require.NotNil(t, op.Spec(), "a handler without a row")
	}
}
