package server_test

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/wiretest"
)

func TestAFilterPassesFramesWithAnUnknownCodec(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		handle := p.open("t", 0).Handle
		p.publish(handle, protocol.LevelDurable, "without headers")
		p.write(run(protocol.LevelDurable, handle, 2, wiretest.Frame(protocol.Prelude{Layout: protocol.LayoutOpaque, Codec: 5}, "", []byte("encoded"), 3)))
		_, refused := p.ack(handle)
		require.Nil(t, refused)

		info, err := b.Client().CreateSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "q", Match: "type=a"}, false)
		require.NoError(t, err)
		require.Equal(t, protocol.QueueCounts{Accepted: 4, Ready: 3}, info.Counts)
	})
}

func TestAFilterExaminesAHugeFrameInSeveralSteps(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const messages = 70_000
		b := testenv.Start(t)
		p := connect(t, b)
		wanted, err := protocol.Headers(nil).Append("type", []byte("a"))
		require.NoError(t, err)
		var frame protocol.Batch
		for range messages / 2 {
			require.NoError(t, errors.Join(frame.Add(nil, nil, nil), frame.Add(nil, nil, wanted)))
		}
		handle := p.open("t", 0).Handle
		p.write(run(protocol.LevelDurable, handle, 1, frame.Seal()))
		_, refused := p.ack(handle)
		require.Nil(t, refused)

		c := b.Client()
		_, err = c.CreateSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "q", Match: "type=a"}, false)
		require.NoError(t, err)
		synctest.Wait()
		info, err := c.DescribeSubscription(t.Context(), "t", "q")
		require.NoError(t, err)
		require.Equal(t, protocol.QueueCounts{Accepted: messages, Ready: messages / 2}, info.Counts)
	})
}
