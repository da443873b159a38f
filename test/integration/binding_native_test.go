package integration

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// The gateway sends its requests through package native.
func TestLatePurgeOfAGatewayIsUnknownAndKeepsNewerMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		s := &bindingScene{T: t, admin: b.Client()}
		s.createTopic()
		nc := &heldConn{must(b.Dial(t.Context(), "", "")), protocol.OpSubscriptionPurge, make(chan struct{}), make(chan struct{})}
		c := must(native.Connect(t.Context(), nc, "gateway"))
		defer c.Close()
		ctx, giveUp := context.WithCancel(t.Context())
		go func() {
			<-nc.held
			giveUp()
		}()
		_, err := c.Ask(ctx, nc.op, protocol.PurgeDelayed, "t", &protocol.SubscriptionPurge{Partition: protocol.AllPartitions, Name: "q"})
		s.publish(2)
		close(nc.release)
		require.ErrorIs(t, err, protocol.UnknownOutcome)
		now := s.state()
		require.EqualValues(t, 4, now.Ready)
		require.Equal(t, 1, now.Delayed)
	})
}
