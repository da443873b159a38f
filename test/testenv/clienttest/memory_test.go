package clienttest_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// startMemory starts a Memory, which listens on TCP only, and a client of it.
func startMemory(t *testing.T, o clienttest.MemoryOptions) (*clienttest.Memory, *client.Client) {
	t.Helper()
	system.Test(t)
	m, err := clienttest.StartMemory(o)
	require.NoError(t, err)
	t.Cleanup(m.Close)
	c, err := client.Open(t.Context(), m.Addr())
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	return m, c
}

// publish sends the values 0 to n-1 to topic t, each in its own frame.
func publish(t *testing.T, c *client.Client, n int, opts ...client.ProducerOption) {
	t.Helper()
	p, err := c.NewProducer(opts...)
	require.NoError(t, err)
	for i := range n {
		_, err := p.Send(t.Context(), client.Message{Topic: "t", Value: fmt.Append(nil, i)})
		require.NoError(t, err)
	}
	require.NoError(t, p.Close(t.Context()))
}

func partitions(n uint64) protocol.TopicSettings {
	return protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: n}}
}

func TestMemoryManagesTopics(t *testing.T) {
	_, c := startMemory(t, clienttest.MemoryOptions{})
	ctx := t.Context()
	info, err := c.CreateTopic(ctx, "t", partitions(3), false)
	require.NoError(t, err)
	require.Len(t, info.Partitions, 3)
	_, err = c.CreateTopic(ctx, "t", partitions(3), false)
	require.ErrorIs(t, err, protocol.Exists)
	info, err = c.AlterTopic(ctx, "t", partitions(5))
	require.NoError(t, err)
	require.Len(t, info.Partitions, 5)

	p, err := c.NewProducer()
	require.NoError(t, err)
	_, err = p.Send(ctx, client.Message{Topic: "t", Partition: client.Partition(4)})
	require.NoError(t, err)
	_, err = p.Send(ctx, client.Message{Topic: "t", Partition: client.Partition(5)})
	require.ErrorIs(t, err, protocol.UnknownPartition)
	offsets, err := c.Offsets(ctx, "t", protocol.At(1), 4, 0, 9)
	require.NoError(t, err)
	require.EqualValues(t, 1, offsets[0].Offset)
	require.Equal(t, protocol.OffsetOutOfRange, offsets[1].Status)
	require.Equal(t, protocol.UnknownPartition, offsets[2].Status)

	require.NoError(t, c.DeleteTopic(ctx, "t"))
	_, err = c.DescribeTopic(ctx, "t")
	require.ErrorIs(t, err, protocol.UnknownTopic)
	_, err = c.AlterTopic(ctx, "t", partitions(5))
	require.ErrorIs(t, err, protocol.UnknownTopic)
	_, err = c.Offsets(ctx, "t", protocol.End, 0)
	require.ErrorIs(t, err, protocol.UnknownTopic)
	_, err = c.DescribeGroup(ctx, "g")
	require.ErrorIs(t, err, protocol.Unsupported)
}

func TestMemoryListsTopicsInPages(t *testing.T) {
	_, c := startMemory(t, clienttest.MemoryOptions{})
	var want, got []string
	for i := range 150 {
		want = append(want, fmt.Sprintf("t%03d", i))
		_, err := c.CreateTopic(t.Context(), want[i], nil, false)
		require.NoError(t, err)
	}
	for topic, err := range c.Topics(t.Context()) {
		require.NoError(t, err)
		got = append(got, topic.Name)
	}
	require.Equal(t, want, got)
	stats, err := c.Stats(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, 150, stats.Get("topics"))
}

func TestMemoryServesRanges(t *testing.T) {
	_, c := startMemory(t, clienttest.MemoryOptions{})
	publish(t, c, 5, client.ProducerName("n"))
	read := func(from, until protocol.Position) (values string, err error) {
		for rec, err := range c.Read(t.Context(), "t", client.From(from), client.Until(until)) {
			if err != nil {
				return values, err
			}
			values += string(rec.Value)
		}
		return values, nil
	}
	for want, r := range map[string][2]protocol.Position{
		"01234": {protocol.Start, protocol.End},
		"12":    {protocol.At(1), protocol.At(3)},
		"34":    {protocol.Last(2), protocol.End},
	} {
		got, err := read(r[0], r[1])
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	_, err := read(protocol.At(6), protocol.End)
	require.ErrorIs(t, err, protocol.OffsetOutOfRange)
	_, err = read(protocol.Start, protocol.At(6))
	require.ErrorIs(t, err, protocol.OffsetOutOfRange)
}

func TestMemoryCountsWhatItDiscards(t *testing.T) {
	m, c := startMemory(t, clienttest.MemoryOptions{Discard: true})
	publish(t, c, 3, client.Durable(protocol.LevelNone))
	_, err := c.Ping(t.Context()) // answered after the unacknowledged messages
	require.NoError(t, err)
	require.EqualValues(t, 3, m.Records("t"))
	for range c.Read(t.Context(), "t", client.Until(protocol.End)) {
		require.Fail(t, "a discarded record was delivered")
	}
}

func TestMemoryRedeliversAfterANackAndALostConnection(t *testing.T) {
	m, c := startMemory(t, clienttest.MemoryOptions{})
	publish(t, c, 3)
	require.Zero(t, m.Acked("t", 0, "q"))
	q, err := c.Queue("t", "q")
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	attempts := map[uint64]int{}
	for d, err := range q.Deliveries(ctx) {
		require.NoError(t, err)
		attempts[d.Offset] = d.Attempt
		switch {
		case d.Offset == 0 && d.Attempt == 1:
			require.NoError(t, d.Extend(ctx, 0))
			require.NoError(t, d.Nack(ctx, "again"))
		case d.Offset == 0 && d.Attempt == 2:
			m.DropConnections()
		default:
			require.NoError(t, d.Ack(ctx))
		}
		if m.Acked("t", 0, "q") == 3 {
			break
		}
	}
	require.Equal(t, map[uint64]int{0: 3, 1: 1, 2: 1}, attempts)
}

func TestMemoryRedeliversASnoozedMessageWithoutUsingAnAttempt(t *testing.T) {
	_, c := startMemory(t, clienttest.MemoryOptions{})
	publish(t, c, 1)
	q, err := c.Queue("t", "q")
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	snoozed := false
	for d, err := range q.Deliveries(ctx) {
		require.NoError(t, err)
		require.Equal(t, 1, d.Attempt)
		if snoozed {
			break
		}
		require.NoError(t, d.Snooze(ctx, time.Millisecond, "later"))
		snoozed = true
	}
}
