package faultnet_test

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// within returns a context that ends when the test has waited too long.
func within(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	t.Cleanup(cancel)
	return ctx
}

// open connects a client that is closed with the test.
func (tr transport) open(t testing.TB, addr string, opts ...client.Option) *client.Client {
	t.Helper()
	c, err := client.Open(within(t), addr, slices.Concat([]client.Option{client.Dialer(tr.connect), client.WaitForBroker(patience)}, tr.options, opts)...)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, c.Close()) })
	return c
}

// connections counts those that the broker has.
func connections(b *brokertest.Broker) int {
	s := protocol.Stats{Items: b.Server.Stats()}
	return int(s.Get("connections"))
}
