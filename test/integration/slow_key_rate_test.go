package integration

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

func TestADailyKeyRateSpacesTheJobsOfAKey(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		q := ensuredQueue(s.T, s.cl, "t", "q", client.KeyRate(1000, 24*time.Hour), client.Prefetch(1))
		for range 5 {
			s.send(client.Message{Key: []byte("k"), Value: []byte("x")})
		}
		// One is delivered at once, and then one every 86.4 s.
		ctx, cancel := context.WithTimeout(s.Context(), 200*time.Second)
		defer cancel()
		delivered := 0
		for d, err := range q.Deliveries(ctx) {
			if err == nil {
				delivered++
				require.NoError(s, d.Ack(ctx))
			}
		}
		require.Equal(s, 3, delivered)
	})
}

func TestAHeldUpgradeRefusesAKeyRateBelowOneAMinute(t *testing.T) {
	onChunkSite(t, 1, "0.10.0", func(s *chunkSite) {
		ensuredQueue(s.T, s.cl, "t", "old", client.KeyRate(1, time.Minute))
		daily := protocol.SubscriptionSettings{{ID: protocol.SettingKeyRate, Value: 1000}}
		_, err := s.cl.AlterSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: "old", Settings: daily})
		require.ErrorIs(s, err, protocol.Unsupported)
		_, err = s.cl.DeclareSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: "old", Settings: daily})
		require.ErrorIs(s, err, protocol.Unsupported)
		_, err = s.cl.CreateSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: "new", Settings: daily}, false)
		require.ErrorIs(s, err, protocol.Unsupported)
	})
}
