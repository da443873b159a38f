//go:build compat

package compat

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/testenv/system"
)

// readCommittedWithRelease reads a topic with aborted and open transactions with a released command, which uses the
// release's Go client.
func readCommittedWithRelease(t *testing.T, old string) {
	dir := t.TempDir()
	broker, err := startServer(system.Binary(t), dir)
	require.NoError(t, err)
	defer func() { require.NoError(t, broker.stop()) }()
	c, err := client.Open(t.Context(), broker.Client, client.User("admin", adminPassword), client.RequestTimeout(patience))
	require.NoError(t, err)
	defer func() { require.NoError(t, c.Close()) }()
	_, err = c.EnsureTopic(t.Context(), "t", client.TopicPartitions(1))
	require.NoError(t, err)
	begin := func(id string) *client.Transaction {
		p, err := c.NewTransactionalProducer(t.Context(), id, client.TransactionTimeout(time.Hour))
		require.NoError(t, err)
		tx, err := p.Begin(t.Context())
		require.NoError(t, err)
		_, err = tx.Send(t.Context(), client.Message{Topic: "t", Value: []byte(id)})
		require.NoError(t, err)
		return tx
	}
	consume := func(flags string) string {
		got, err := run(old, dir, adminEnv(broker.Client), "", strings.Fields("consume t --from start "+flags)...)
		require.NoError(t, err)
		require.Zero(t, got.exit, "%s: %s", flags, got.stderr)
		return strings.Join(strings.Fields(got.stdout), " ")
	}
	readers := []string{"", "--group g", "--queue q"}

	require.NoError(t, begin("aborted-first").Abort(t.Context()))
	require.NoError(t, begin("one").Commit(t.Context()))
	require.NoError(t, begin("aborted-between").Abort(t.Context()))
	require.NoError(t, begin("two").Commit(t.Context()))
	open := begin("open")
	require.NoError(t, begin("three").Commit(t.Context()))
	for _, reader := range readers {
		require.Equal(t, "one two", consume("-n 2 "+reader), reader)
	}
	require.Equal(t, "one two", consume("--to end"), "the end is the stable offset")

	require.NoError(t, open.Abort(t.Context()))
	require.NoError(t, begin("aborted-last").Abort(t.Context()))
	for _, reader := range readers[1:] {
		require.Equal(t, "three", consume("-n 1 "+reader), reader)
	}
	require.Equal(t, "one two three", consume("--to end"))
}
