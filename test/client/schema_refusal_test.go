package client_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
)

// The acknowledgements of the runs behind the refused one lift the limit on runs before the last of them arrives.
func TestSchemaRefusalWithManyRunsInFlightEndsItsPause(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, c := dial(t, listenScript(t))
		const inFlight = 12
		p, err := c.NewProducer(client.Unnumbered(), client.MaxInFlight(inFlight), client.BatchBytes(1<<10), client.DeliveryTimeout(time.Second))
		require.NoError(t, err)
		results := make(chan error, inFlight+1)
		for range inFlight + 1 {
			require.NoError(t, p.Async(client.Message{Topic: "t", Value: make([]byte, 100<<10)}, func(_ client.Ack, err error) { results <- err }))
		}
		conn.Open(1)
		var runs []clienttest.Run
		for range inFlight {
			runs = append(runs, conn.Run())
		}
		conn.RefuseRun(runs[0], &protocol.Error{Code: protocol.SchemaViolation, To: 1})
		for i, r := range runs[1:] {
			conn.Ack(r, uint64(i))
		}
		conn.Ack(conn.Run(), inFlight)
		require.ErrorIs(t, <-results, protocol.SchemaViolation)
		for range inFlight {
			require.NoError(t, <-results)
		}
	})
}
