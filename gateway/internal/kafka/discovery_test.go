package kafka

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestDiscoveredGatewaysKeepTheirIDsAndAreProbedWhileListed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var members atomic.Pointer[[]string]
		var probesOfNew atomic.Int64
		members.Store(&[]string{"mq-2:9092", "no port"})
		g, err := newGateways(Config{
			Advertise: "mq-3:9092",
			Discover:  func() []string { return *members.Load() },
			DialGateway: func(_ context.Context, addr string) (net.Conn, error) {
				if addr == "mq-10:9092" {
					probesOfNew.Add(1)
				}
				return nil, net.ErrClosed
			},
		}, slog.New(slog.DiscardHandler))
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		g.watch(ctx, &running)
		defer running.Wait()
		defer cancel()
		idsWith := func(addrs ...string) map[string]int32 {
			members.Store(&addrs)
			time.Sleep(3 * probeInterval)
			ids := map[string]int32{}
			for _, listed := range g.all() {
				ids[listed.addr] = listed.id
			}
			return ids
		}

		require.Len(t, g.all(), 2)
		two := idsWith("mq-2:9092", "mq-3:9092")
		three := idsWith("mq-2:9092", "mq-3:9092", "mq-10:9092") // it sorts first
		require.Len(t, three, 3)
		require.Subset(t, three, two)
		require.NotZero(t, probesOfNew.Load())

		require.Equal(t, two, idsWith("mq-2:9092"))
		probesOfNew.Store(0)
		time.Sleep(3 * probeInterval)
		require.Zero(t, probesOfNew.Load())
	})
}
