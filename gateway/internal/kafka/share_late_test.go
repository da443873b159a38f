package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestShareFetchReturnsNoRecordWhoseLockHasEnded(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var network testenv.LateAnswers
		e := &env{t: t, broker: testenv.Start(t)}
		e.native = e.broker.Client()
		e.addGateways(1, func(_ int, c *Config) {
			c.Broker = upstream.New(upstream.Config{Addr: e.broker.Addr(), Dial: network.Dialer(e.broker.Dial)})
		})
		k := e.withJobs(2, client.Visibility(time.Second)).taker()
		require.Equal(t, "0-0#1", k.take(1))
		require.NoError(t, k.settle(ackOf(0, 0, ackAccept)))

		network.Hold(1500 * time.Millisecond)
		require.Empty(t, k.take(1))
		testenv.Sleep(time.Second)
		require.Equal(t, "1-1#2", k.take(1))
	})
}
