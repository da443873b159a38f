package client_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// TestArchiveIsReadBeforeTheLog publishes, compacts, lets retention take, follows, and
// restarts the broker under the loop.
func TestArchiveIsReadBeforeTheLog(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var clock atomic.Int64
		clock.Store(time.Date(2026, 11, 20, 12, 0, 0, 0, time.UTC).UnixNano())
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.Now = func() int64 { return clock.Add(1000) } }})
		c := open(t, b.Addr())
		ctx := within(t)
		_, err := c.CreateTopic(ctx, "t", protocol.TopicSettings{{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupDelete | protocol.CleanupCompact)},
			{ID: protocol.SettingSegmentBytes, Value: 64 << 10}, {ID: protocol.SettingRetentionBytes, Value: 20 << 10}, {ID: protocol.SettingArchive, Value: 1},
			{ID: protocol.SettingRetention, Value: 0}}, false)
		require.NoError(t, err)
		p := producer(t, c)
		sent := map[uint64]string{}
		send := func(n int) {
			for range n {
				v := fmt.Sprintf("%d %0500d", len(sent), 7)
				at, err := p.Send(ctx, client.Message{Topic: "t", Key: fmt.Append(nil, len(sent)%50), Value: []byte(v)})
				require.NoError(t, err)
				sent[at.Offset] = v
			}
		}
		dayOf := map[string]uint64{}
		for day := 20; day < 24; day++ {
			clock.Store(time.Date(2026, 11, day, 12, 0, 0, 0, time.UTC).UnixNano())
			dayOf[fmt.Sprintf("2026-11-%d", day)] = uint64(len(sent))
			send(200)
			started, err := c.CompactTopic(ctx, "t", protocol.AllPartitions)
			require.NoError(t, err)
			_, err = c.AwaitCompaction(ctx, "t", started, nil)
			require.NoError(t, err)
			for range 3 {
				b.Broker.Tend(ctx)
			}
		}
		info, err := c.DescribeTopic(ctx, "t")
		require.NoError(t, err)
		require.Positive(t, info.Archived)
		require.Positive(t, info.ArchivedBytes)
		require.Positive(t, info.Partitions[0].Start)

		for _, from := range []protocol.Position{protocol.Start, protocol.At(1), protocol.At(333), protocol.Last(500),
			{Kind: protocol.PositionTime, Value: uint64(time.Date(2026, 11, 21, 0, 0, 0, 0, time.UTC).UnixNano())}} {
			offsets, err := c.OffsetsWithDeleted(ctx, "t", from)
			require.NoError(t, err)
			require.Zero(t, offsets[0].Start)
			next := offsets[0].Offset
			if from.Kind == protocol.PositionTime {
				require.Equal(t, dayOf["2026-11-21"], next)
			}
			for rec, err := range c.Read(ctx, "t", client.From(from), client.Until(protocol.End), client.IncludeDeleted()) {
				require.NoError(t, err)
				require.Equal(t, next, rec.Offset, "from %v", from)
				require.Equal(t, sent[next], string(rec.Value))
				next++
			}
			require.Equal(t, uint64(len(sent)), next, "from %v", from)
		}
		left := 0
		for _, err := range c.Read(ctx, "t", client.Until(protocol.End)) {
			require.NoError(t, err)
			left++
		}
		require.Less(t, left, len(sent)/2, "without the option it is as ever")

		followed(t, b, c, sent, send)
	})
}

// followed reads all, and on at the end; the broker is started anew meanwhile.
func followed(t *testing.T, b *brokertest.Broker, c *client.Client, sent map[uint64]string, send func(int)) {
	t.Helper()
	follow, cancel := context.WithCancel(within(t))
	defer cancel()
	next := uint64(0)
	for rec, err := range c.Read(follow, "t", client.IncludeDeleted()) {
		if err != nil {
			require.ErrorIs(t, err, context.Canceled)
			break
		}
		require.Equal(t, next, rec.Offset)
		require.Equal(t, sent[next], string(rec.Value))
		next++
		switch next {
		case 100:
			b.Restart(true)
		case 800: // the end: what comes now is followed
			send(50)
		case 850:
			cancel()
		}
	}
	require.Equal(t, uint64(850), next)
}

func TestArchiveThatWouldKeepNothingIsRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		settings := protocol.TopicSettings{{ID: protocol.SettingArchive, Value: 1}, {ID: protocol.SettingRetention, Value: 2000}, {ID: protocol.SettingArchiveRetention, Value: 2000}}
		_, err := c.CreateTopic(within(t), "t", settings, false)
		var e *protocol.Error
		require.ErrorAs(t, err, &e)
		require.Equal(t, "archive_retention", e.Setting)
		require.Equal(t, [2]uint64{2000, 2000}, [2]uint64{e.Actual, e.Limit})
		settings[2].Value = 2001
		_, err = c.CreateTopic(within(t), "t", settings, false)
		require.NoError(t, err)
		_, err = c.AlterTopic(within(t), "t", protocol.TopicSettings{{ID: protocol.SettingRetention, Value: 5000}})
		require.ErrorAs(t, err, &e)
		_, err = c.AlterTopic(within(t), "t", protocol.TopicSettings{{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)}, {ID: protocol.SettingArchiveRetention, Value: 1000}})
		require.NoError(t, err, "compaction takes young ones, too")
	})
}
