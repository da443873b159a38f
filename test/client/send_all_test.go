package client_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestSendAllWaitsOnlyForItsMessagesAndKeepsTheirOrder(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		_, err := c.EnsureTopic(t.Context(), "full", client.TopicMaxBacklog(1))
		require.NoError(t, err)
		_, err = c.CreateSubscription(t.Context(), "full", protocol.SubscriptionSpec{Name: "idle"}, false)
		require.NoError(t, err)
		p := producer(t, c)
		_, err = p.Send(t.Context(), client.Message{Topic: "full"})
		require.NoError(t, err)
		testenv.Sleep(time.Second)
		require.NoError(t, p.Async(client.Message{Topic: "full"}, func(client.Ack, error) {}))

		list := slices.Repeat([]client.Message{{Topic: "t", Key: []byte("k"), Value: make([]byte, 1000)}}, 1000)
		acks, err := p.SendAll(t.Context(), list...)
		require.NoError(t, err)
		require.Len(t, acks, len(list))
		for i, ack := range acks {
			require.EqualValues(t, i, ack.Offset)
		}
		waiting, _ := p.Buffered()
		require.NotZero(t, waiting, "the other message is still refused")
		require.Error(t, c.Close())
	})
}

func TestSendAllSaysWhichMessagesFailed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		_, err := c.EnsureTopic(t.Context(), "t")
		require.NoError(t, err)
		p := producer(t, c, client.NoTopicCreation())
		acks, err := p.SendAll(t.Context(),
			message("a"), client.Message{Topic: "missing"}, message("b"), client.Message{Topic: "b a d"}, message("c"))
		var failed *client.SendAllError
		require.ErrorAs(t, err, &failed)
		require.ErrorContains(t, err, "3 of 5 messages failed, first messages[1]")
		for i, want := range []error{nil, protocol.UnknownTopic, nil, protocol.BadName, protocol.BadName} {
			require.ErrorIs(t, failed.Errs[i], want, "messages[%d]", i)
		}
		require.EqualValues(t, 1, acks[2].Offset)
		require.EqualValues(t, 2, recordsIn(t, c, "t"))
	})
}

func TestSendAllHasAnUnknownOutcomeWhenItsContextEnds(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		_, c := dial(t, listenScript(t))
		p := producer(t, c)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := p.SendAll(ctx, message("a"))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, err, protocol.UnknownOutcome)

		_, err = p.SendAll(ctx, message("b"))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NotErrorIs(t, err, protocol.UnknownOutcome)
	})
}
