package server_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// Guarantee: this limit holds, and does not block the work that frees it.
func TestInMemoryRetentionMakesRoom(t *testing.T) {
	const size = 8 << 20
	testenv.Run(t, func(t *testing.T) {
		disk, err := vfs.Volatile(size)
		require.NoError(t, err)
		c := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = disk }}).Client()
		settings, err := client.TopicSettings(client.TopicRetentionBytes(1 << 20))
		require.NoError(t, err)
		_, err = c.CreateTopic(t.Context(), "t", settings, false)
		require.NoError(t, err)
		p, err := c.NewProducer(client.DeliveryTimeout(time.Minute))
		require.NoError(t, err)
		value := make([]byte, 100_000)
		for range 3 * size / len(value) {
			_, err := p.Send(t.Context(), client.Message{Topic: "t", Value: value})
			require.NoError(t, err)
		}
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestInMemoryTopicsLeaveTheReserve(t *testing.T) {
	const size = 4 << 20
	testenv.Run(t, func(t *testing.T) {
		disk, err := vfs.Volatile(size)
		require.NoError(t, err)
		c := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = disk }}).Client()
		p, err := c.NewProducer()
		require.NoError(t, err)
		_, err = p.Send(t.Context(), client.Message{Topic: "t", Value: make([]byte, 1_000_000)})
		require.NoError(t, err)
		for n := 0; err == nil; n++ {
			_, err = c.CreateTopic(t.Context(), fmt.Sprint("empty", n), nil, false)
		}
		require.ErrorIs(t, err, protocol.NoSpace)
		free, _, err := disk.Space()
		require.NoError(t, err)
		require.Greater(t, free, uint64(size/8))

		_, err = c.AlterTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 20}})
		require.ErrorIs(t, err, protocol.NoSpace)
		left, _, err := disk.Space()
		require.NoError(t, err)
		require.Equal(t, free, left, "the refused partitions are removed")
		_, err = p.Send(t.Context(), client.Message{Topic: "t", Value: make([]byte, 100_000)})
		require.ErrorContains(t, err, "NO_SPACE")
		_, err = c.AlterTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingRetentionBytes, Value: 1 << 30}})
		require.NoError(t, err, "settings can be changed when the memory is full")

		_, err = c.TrimTopic(t.Context(), "t", 0, protocol.End, false)
		require.NoError(t, err)
		_, err = c.CreateTopic(t.Context(), "later", nil, false)
		require.NoError(t, err)
	})
}
