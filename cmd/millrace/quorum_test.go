package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestIdleWithoutAQuorumIsNotASuccess(t *testing.T) {
	for mode, request := range map[string]string{"--queue": "POOL_SUBSCRIBE", "-g": "GROUP_JOIN"} {
		t.Run(mode, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				must(t, b, "1\n", "produce", "t", "-", "-q")
				b.Fail(request, 1000, protocol.NoQuorum)
				got := talk(b, "", "consume", "t", mode, "w", "--idle", "3s")
				require.Equal(t, cli.ExitTimeout, got.code, got.stderr)
				require.Contains(t, got.stderr, "messages may be waiting")

				b.Fail(request, 1, protocol.NoQuorum)
				require.Equal(t, "1\n", must(t, b, "", "consume", "t", mode, "w", "--idle", "8s"), "the quorum came back")
			})
		})
	}
}
