package clienttest_test

import (
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
)

func TestMemoryServesTables(t *testing.T) {
	m, c := startMemory(t, clienttest.MemoryOptions{Partitions: 2})
	put := func(partition uint32, key string, value []byte) {
		p, err := c.NewProducer()
		require.NoError(t, err)
		_, err = p.Send(t.Context(),
			client.Message{Topic: "t", Partition: client.Partition(partition), Key: []byte(key), Value: value})
		require.NoError(t, err)
		require.NoError(t, p.Close(t.Context()))
	}
	put(1, "a", []byte("1"))
	put(0, "a", []byte("2"))
	_, err := c.Table(t.Context(), "t")
	require.ErrorContains(t, err, "not compacted")
	compact := func() {
		_, err := c.EnsureTopic(t.Context(), "t",
			client.TopicPartitions(2), client.TopicCleanup(protocol.CleanupCompact))
		require.NoError(t, err)
	}
	compact()
	table, err := client.Codec[int]{}.Table(t.Context(), c, "t")
	require.NoError(t, err)
	defer table.Close()
	require.Equal(t, map[string]int{"a": 2}, maps.Collect(table.All()))
	await := func(want map[string]int) {
		holds := func() bool { return maps.Equal(want, maps.Collect(table.All())) }
		require.Eventually(t, holds, time.Minute, time.Millisecond)
	}

	m.DropConnections()
	put(0, "a", nil)
	put(1, "b", []byte("3"))
	await(map[string]int{"b": 3})

	require.NoError(t, c.DeleteTopic(t.Context(), "t"))
	compact()
	put(1, "c", []byte("4"))
	await(map[string]int{"c": 4})
}
