package client_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestClaimFencesInEveryPartitionBeforeAnythingIsSent(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		ctx := within(t)
		first, second := open(t, b.Addr()), open(t, b.Addr())
		_, err := first.CreateTopic(ctx, "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}}, false)
		require.NoError(t, err)
		older := producer(t, first, client.ProducerName("billing"))
		used, err := older.Claim(ctx, "t")
		require.NoError(t, err)
		require.False(t, used)
		_, err = older.Send(ctx, client.Message{Topic: "t", Partition: client.Partition(1), Value: []byte("a")})
		require.NoError(t, err)
		used, err = older.Claim(ctx, "t")
		require.NoError(t, err, "it has the name already")
		require.False(t, used)
		newer := producer(t, second, client.ProducerName("billing"))
		used, err = newer.Claim(ctx, "t")
		require.NoError(t, err)
		require.True(t, used)
		_, err = older.Send(ctx, client.Message{Topic: "t", Partition: client.Partition(2), Value: []byte("b")})
		require.ErrorIs(t, err, protocol.Fenced, "where it has sent nothing, too")
		_, err = older.Claim(ctx, "t")
		require.ErrorIs(t, err, protocol.Fenced)
		b.Restart(false)
		_, err = newer.Send(ctx, client.Message{Topic: "t", Partition: client.Partition(2), Value: []byte("c")})
		require.NoError(t, err)
		require.Equal(t, []string{"a", "c"}, valuesOf(t, second, "t"))

		_, err = newer.Claim(ctx, "none")
		require.ErrorIs(t, err, protocol.UnknownTopic)
		require.NoError(t, newer.Close(ctx))
		_, err = newer.Claim(ctx, "t")
		require.ErrorIs(t, err, client.ErrClosed)
		_, err = producer(t, second).Claim(ctx, "t")
		require.ErrorIs(t, err, protocol.BadRequest)
	})
}
