package client_test

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestPutUserWarnsOfANonASCIIPassword(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		for password, warns := range map[string]bool{"plain": false, "caf\u00e9": true} {
			var log strings.Builder
			c := b.Client(client.Logger(slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))))
			_, err := c.PutUser(t.Context(), "ann", access.UserChange{Password: &password})
			require.ErrorIs(t, err, protocol.Unsupported, "this broker has no users")
			require.Equal(t, warns, strings.Contains(log.String(), "non-ASCII"), password)
			require.NotContains(t, log.String(), password)
		}
	})
}
