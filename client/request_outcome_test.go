package client_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol"
)

func TestRequestKeepsAnUnknownOutcomeWhenItsRetryIsRefused(t *testing.T) {
	for name, lose := range map[string]bool{"lost connection": true, "reported by the broker": false} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				s := listenScript(t)
				conn, c := dial(t, s)
				set := ask(func() (bool, error) {
					_, changed, err := c.SetSchema(t.Context(), "t", []byte("true"), client.SchemaEnforce)
					return changed, err
				})
				first := conn.Request(protocol.OpSchemaPut)
				if lose {
					conn.Drop()
					conn = s.Greet()
				} else {
					conn.Refuse(first, &protocol.Error{Code: protocol.UnknownOutcome})
				}
				conn.Refuse(conn.Request(protocol.OpSchemaPut), &protocol.Error{Code: protocol.Denied})
				_, err := set()
				require.ErrorIs(t, err, protocol.Denied)
				require.ErrorIs(t, err, protocol.UnknownOutcome)
			})
		})
	}
}
