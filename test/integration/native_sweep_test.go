package integration

import (
	"context"
	"fmt"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestABusyLinkClosesItsUnusedHandles(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) { o.Handles = 3 }})
		all := native.NewSessions[int](native.Options{Handles: 100, Subscriptions: 10})
		defer all.Close()
		s := all.Enter(0, func() native.Dial {
			return func(ctx context.Context) (net.Conn, error) { return b.Dial(ctx, "", "") }
		})
		var batch protocol.Batch
		require.NoError(t, batch.Add(nil, nil, nil))
		frame := batch.Seal()
		for i := range 10 {
			topic := fmt.Sprint(i % 5)
			_, err := s.Inspect(t.Context(), topic, true)
			require.NoError(t, err)
			_, err = s.Produce(t.Context(), topic, 0, protocol.LevelDurable, 0, frame)
			require.NoError(t, err)
			all.Sweep()
		}
	})
}
