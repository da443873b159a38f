//go:build !skiplong

package group

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

func TestOnlyRepeatedLostConnectionsDelayAPartitionThatIsBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &Member{peer: wire.NewPeer(t.Context(), wire.Config{BackoffLow: 20 * time.Millisecond, BackoffHigh: 2 * time.Second})}
		defer m.peer.Close()
		behind, current, unsubscribed := &claim{sub: 1, behind: true}, &claim{sub: 2}, &claim{behind: true}
		m.order = []*claim{behind, current, unsubscribed}
		waits := func(c *claim) bool { return c.retryAt > m.now() }

		time.Sleep(time.Minute) // the subscriptions are old
		m.noteLostConnection()
		require.False(t, waits(behind), "a single reconnect")
		m.noteLostConnection()
		require.True(t, waits(behind))
		require.False(t, waits(current))
		require.False(t, waits(unsubscribed))

		unsubscribed.backoff = m.peer.NewBackoff()
		m.backOff(unsubscribed)
		require.True(t, waits(unsubscribed), "a refused subscription waits at once")
	})
}

func TestAPartitionIsBehindUntilADeliveryReachesItsEnd(t *testing.T) {
	m := idler(0)
	c := m.order[0]
	c.sub, m.bySub[1] = 1, c
	m.handleData(&wire.Piece{Sub: 1, Data: []byte{0}, Last: true})
	require.True(t, c.behind)
	m.handleData(&wire.Piece{Sub: 1, Data: []byte{0}, Last: true, Flags: protocol.DeliverEnd})
	require.False(t, c.behind)
}
