package client_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol"
)

// Package txncoord tests transactional producers against real brokers.

func TestOlderBrokerHasNoTransactionalProducers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		s.Hello.Features = protocol.FeatureProducer | protocol.FeatureTransactions
		opened := make(chan *client.Client)
		go func() { opened <- open(t, s.Addr()) }()
		s.Greet()
		c := <-opened
		_, err := c.NewTransactionalProducer(t.Context(), "x")
		require.ErrorIs(t, err, protocol.Unsupported)
		require.ErrorContains(t, err, "upgrade it")
		require.ErrorContains(t, c.AbortTransaction(t.Context(), "x"), "upgrade it")
	})
}
