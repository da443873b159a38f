package client_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

// A channel that outlives its bubble crashes the process when the next bubble uses it.
func TestQueueAcksWorkInSuccessiveSynctestBubbles(t *testing.T) {
	for range 3 {
		testenv.Run(t, func(t *testing.T) {
			c := testenv.Start(t).Client()
			p, err := c.NewProducer()
			require.NoError(t, err)
			_, err = p.Send(t.Context(), client.Message{Topic: "t", Value: []byte("job")})
			require.NoError(t, err)
			q, err := c.Queue("t", "w")
			require.NoError(t, err)
			for d, err := range q.Deliveries(t.Context()) {
				require.NoError(t, err)
				require.NoError(t, d.Ack(t.Context()))
				break
			}
		})
	}
}
