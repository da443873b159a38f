package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestVerifyIncludesTheTransactionCoordinators(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		verify := func() string {
			c.Settle()
			got := startOnMemnet(t.Context(), c.Nodes[0].Addr, nil, "cluster", "verify", "-o", "json").wait()
			require.Zero(t, got.code, got.stderr)
			return got.stdout
		}
		require.NotContains(t, verify(), txn.Topic)
		_, err := c.Client().NewTransactionalProducer(t.Context(), "billing")
		require.NoError(t, err)
		require.Contains(t, verify(), txn.Topic)
	})
}
