package client_test

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol"
)

func TestEachWayToGiveAFilterWarnsOnceOfAForeignWildcard(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var log bytes.Buffer
		c := testenv.Start(t).Client(client.Logger(slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))))
		requireOneWarning := func(_ protocol.SubscriptionInfo, err error) {
			t.Helper()
			require.NoError(t, err)
			require.Equal(t, 1, strings.Count(log.String(), "you probably mean type=order.*"), log.String())
			log.Reset()
		}
		spec := protocol.SubscriptionSpec{Name: "q", Match: "type=order.>"}
		requireOneWarning(c.CreateSubscription(t.Context(), "t", spec, false))
		requireOneWarning(c.AlterSubscription(t.Context(), "t", spec))
		q, err := c.Queue("t", "q", client.Match(spec.Match))
		require.NoError(t, err)
		requireOneWarning(q.Ensure(t.Context()))
	})
}
