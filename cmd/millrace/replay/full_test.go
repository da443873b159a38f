package replay

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// fullTarget starts a broker whose topic from has n messages of size bytes, and whose topic to is over its max_backlog.
func fullTarget(t *testing.T, n, size int) (*brokertest.Broker, *client.Queue) {
	b := testenv.Start(t)
	cl := open(t, b)
	send(t, cl, slices.Repeat([]client.Message{{Topic: "from", Value: make([]byte, size)}}, n)...)
	made(t, cl, "to")
	send(t, cl, slices.Repeat([]client.Message{{Topic: "to"}}, 10)...)
	_, err := cl.CreateSubscription(t.Context(), "to", protocol.SubscriptionSpec{Name: "slow", From: protocol.Start}, false)
	require.NoError(t, err)
	_, err = cl.AlterTopic(t.Context(), "to", protocol.TopicSettings{{ID: protocol.SettingMaxBacklog, Value: 1}})
	require.NoError(t, err)
	q, err := cl.Queue("to", "slow")
	require.NoError(t, err)
	return b, q
}

func TestAReplayWaitsWhileAFullTargetMakesProgress(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, q := fullTarget(t, 3, 1)
		require.Equal(t, cli.ExitTimeout, talk(t.Context(), b, "from", "--into", "to").code, "nothing consumes the target")
		done := make(chan error)
		go func() {
			done <- q.Work(t.Context(), 1, func(context.Context, *client.Delivery) error { time.Sleep(3 * time.Second); return nil })
		}()
		t.Cleanup(func() { require.NoError(t, <-done) })
		require.EqualValues(t, 3, must(t, b, "from", "--into", "to").Records)
	})
}

func TestAnInterruptEndsAReplayIntoAFullTarget(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, _ := fullTarget(t, 80, 512<<10) // more than the producer's buffer
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		done := make(chan outcome)
		go func() { done <- talk(ctx, b, "from", "--into", "to") }()
		select {
		case got := <-done:
			require.Contains(t, got.stderr, "repeat the command")
		case <-time.After(time.Minute):
			t.Fatal("the replay is still running")
		}
	})
}
