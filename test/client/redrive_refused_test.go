package client_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// halfRefused makes n dead letters with one key. The schema of their topic refuses the first and every second one.
func halfRefused(t *testing.T, n int) *client.Client {
	t.Helper()
	c := open(t, testenv.Start(t).Addr())
	p := producer(t, c)
	for i := range n {
		require.NoError(t, p.Async(client.Message{Topic: "t", Key: []byte("k"), Value: fmt.Append(nil, i%2)}, nil))
	}
	require.NoError(t, p.Flush(t.Context()))
	bury(t, c, n)
	_, _, err := c.SetSchema(t.Context(), "t", []byte(`{"const":1}`), client.SchemaEnforce)
	require.NoError(t, err)
	return c
}

func TestRedriveMovesTheLettersAfterRefusedOnes(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := halfRefused(t, 3000)
		stats, err := c.Redrive(t.Context(), "t.dlq", client.RedriveOptions{Limit: 5})
		require.ErrorIs(t, err, protocol.SchemaViolation)
		require.EqualValues(t, 5, stats.Redriven)

		stats, err = c.Redrive(t.Context(), "t.dlq", client.RedriveOptions{})
		require.EqualValues(t, 1495, stats.Redriven)
		require.EqualValues(t, 1500, stats.Failed)
		require.ErrorContains(t, err, "1490 more dead letters of t.dlq failed")
		requireReady(t, c, 1500)
	})
}

func TestRedriveReportsLettersThatItDidNotTry(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := halfRefused(t, 4)
		_, err := c.AlterSubscription(t.Context(), "t.dlq", protocol.SubscriptionSpec{Name: client.DeadLetterSubscription,
			Settings: protocol.SubscriptionSettings{{ID: protocol.SettingMaxInFlight, Value: 1}}})
		require.NoError(t, err)
		q, err := c.Queue("t.dlq", client.DeadLetterSubscription, client.Prefetch(1))
		require.NoError(t, err)
		for _, err := range q.Deliveries(t.Context()) { // holds the only lease
			require.NoError(t, err)
			_, err = c.Redrive(t.Context(), "t.dlq", client.RedriveOptions{})
			require.ErrorContains(t, err, "did not try 2 selected dead letters")
			break
		}
	})
}
