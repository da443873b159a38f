package group

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client/internal/wire"
)

func TestOnlyRepeatedLostConnectionsDelayAPartitionThatIsBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &Member{peer: wire.NewPeer(t.Context(), wire.Config{BackoffLow: 20 * time.Millisecond, BackoffHigh: 2 * time.Second})}
		defer m.peer.Close()
		behind, current, unsubscribed := &claim{sub: 1, behind: true}, &claim{sub: 2}, &claim{behind: true}
		m.order = []*claim{behind, current, unsubscribed}
		waits := func(c *claim) bool { return c.retryAt > m.now() }

		m.noteLostConnection()
		require.False(t, waits(behind), "a single reconnect")
		m.noteLostConnection()
		require.True(t, waits(behind))
		require.False(t, waits(current))
		require.False(t, waits(unsubscribed))
	})
}
