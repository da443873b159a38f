package sqs_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
)

func TestMessagesBehindATransactionCountAsNotVisible(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		q := e.create("orders", nil)
		p := must(c.NewTransactionalProducer(t.Context(), "billing"))
		must(must(p.Begin(t.Context())).Send(t.Context(), client.Message{Topic: "orders"}))
		e.send(q, "behind")
		require.Equal(t, "0 2 0", e.counts(q))
	})
}
