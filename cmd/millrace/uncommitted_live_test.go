package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestCommandsExplainUncommittedMessagesAndDoNotCountThem(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "t", "first")
		must(t, b, "", "queues", "create", "t", "q")
		p, err := b.Client().NewTransactionalProducer(t.Context(), "billing")
		require.NoError(t, err)
		begin := func(key string) *client.Transaction {
			tx, err := p.Begin(t.Context())
			require.NoError(t, err)
			_, err = tx.Send(t.Context(), client.Message{Topic: "t", Key: []byte(key)})
			require.NoError(t, err)
			return tx
		}
		require.NoError(t, begin("aborted").Abort(t.Context()))
		must(t, b, "", "produce", "t", "second")
		begin("open")
		must(t, b, "", "produce", "t", "behind", "--id", "behind")
		testenv.Sleep(time.Second)

		const held = "waits for the transaction that begins at offset 3, which is still open"
		for why, args := range map[string][]string{
			"the transaction of message t/0@1 was aborted":               {"trace", "t/0@1"},
			"message t/0@3 " + held:                                      {"trace", "t/0@3"},
			"the search ended at t/0@3, whose transaction is still open": {"trace", "t", "--key", "open"},
			"its transaction was aborted":                                {"jobs", "status", "q", "t/0@1"},
		} {
			got := talk(b, "", args...)
			require.Equal(t, cli.ExitNotFound, got.code)
			require.Contains(t, got.stderr, why)
		}
		require.NotContains(t, must(t, b, "", "jobs", "status", "q", "t", "--id", "behind"), held, "it has not failed")
		require.Equal(t, "first\nsecond\n", must(t, b, "", "consume", "t", "--from", "-2"))
	})
}
