package client_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestCompactionIsAwaitedAcrossARestart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		rate := int64(1) // a byte a second, in the first life
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.CompactRate, rate = rate, 0 }})
		c := open(t, b.Addr())
		ctx := within(t)
		_, err := c.CreateTopic(ctx, "t", protocol.TopicSettings{{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)},
			{ID: protocol.SettingSegmentBytes, Value: 64 << 10}}, false)
		require.NoError(t, err)
		p := producer(t, c)
		for i := range 400 {
			_, err := p.Send(ctx, client.Message{Topic: "t", Key: fmt.Append(nil, i%5), Value: make([]byte, 500)})
			require.NoError(t, err)
		}
		started, err := c.CompactTopic(ctx, "t", protocol.AllPartitions)
		require.NoError(t, err)
		require.Len(t, started, 1)
		require.Zero(t, started[0].Runs)
		looks := 0
		done, err := c.AwaitCompaction(ctx, "t", started, func(items []protocol.CleanupItem) {
			if looks++; looks == 2 { // it will not end in this life
				require.Zero(t, items[0].Runs)
				b.Restart(true)
			}
		})
		require.NoError(t, err)
		require.Equal(t, uint32(1), done[0].Runs)
		require.Positive(t, done[0].Records)
		require.Positive(t, done[0].Freed)
		require.Zero(t, done[0].Dirty)
		require.Zero(t, started[0].Runs, "what was given is the caller's")
		count, last := uint64(0), map[string]uint64{}
		for rec, err := range c.Read(ctx, "t", client.From(protocol.Start), client.Until(protocol.End)) {
			require.NoError(t, err, "a gap is no damage")
			count++
			last[string(rec.Key)] = rec.Offset
		}
		require.Equal(t, 400-done[0].Records, count)
		for i := range uint64(5) {
			require.Equal(t, 395+i, last[fmt.Sprint(i)])
		}
	})
}

func TestTrimCanBePreviewed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		ctx := within(t)
		p := producer(t, c)
		for range 3 {
			_, err := p.Send(ctx, client.Message{Topic: "t", Value: []byte("v")})
			require.NoError(t, err)
		}
		for _, preview := range []bool{true, false} {
			items, err := c.TrimTopic(ctx, "t", 0, protocol.End, preview)
			require.NoError(t, err)
			require.Equal(t, uint64(3), items[0].Start)
			require.Equal(t, uint64(3), items[0].Records)
		}
		items, err := c.TrimTopic(ctx, "t", 0, protocol.End, true)
		require.NoError(t, err)
		require.Zero(t, items[0].Records, "it was done")
		_, err = c.TrimTopic(ctx, "t", 0, protocol.At(9), false)
		require.ErrorIs(t, err, protocol.OffsetOutOfRange)
		_, err = c.CompactTopic(ctx, "t", 0)
		require.ErrorIs(t, err, protocol.BadRequest)
	})
}
