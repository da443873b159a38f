package server_test

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestHistoryIsRequestedByAFlag(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		p.create("t", protocol.Setting{ID: protocol.SettingSegmentBytes, Value: 64 << 10}, protocol.Setting{ID: protocol.SettingArchive, Value: 1},
			protocol.Setting{ID: protocol.SettingRetentionBytes, Value: 64 << 10})
		o := p.open("t", 0)
		for range 60 {
			p.publish(o.Handle, protocol.LevelTopic, strings.Repeat("x", 5000))
		}
		for range 3 {
			b.Broker.Tend(context.Background())
		}
		info := p.info("t")
		start := info.Partitions[0].Start
		require.Positive(t, start)
		require.Positive(t, info.Archived)

		offsets := func(flags uint16, at protocol.Position) protocol.PartitionOffsets {
			var reply protocol.OffsetsReply
			q := protocol.Offsets{Items: []protocol.OffsetsItem{{Partition: 0, Position: at}}}
			require.NoError(t, reply.Decode(p.must(p.call(protocol.OpOffsets, flags, 0, "t", &q))))
			return reply.Items[0]
		}
		require.Equal(t, [2]uint64{start, start}, [2]uint64{offsets(0, protocol.Start).Start, offsets(0, protocol.Start).Offset})
		all := offsets(protocol.OffsetsHistory, protocol.Start)
		require.Equal(t, [2]uint64{0, 0}, [2]uint64{all.Start, all.Offset})
		require.Equal(t, uint64(3), offsets(protocol.OffsetsHistory, protocol.At(3)).Offset)
		require.Equal(t, protocol.OffsetOutOfRange, offsets(0, protocol.At(3)).Status)
		require.Equal(t, protocol.Unsupported, p.refused(p.call(protocol.OpOffsets, 1<<15, 0, "t", &protocol.Offsets{})).Code)

		r := p.subscribe(o.Handle, 1, protocol.Subscribe{Flags: protocol.SubscribeHistory, From: protocol.Start, HasTo: true, To: protocol.End, Credit: 1 << 30})
		require.Equal(t, [2]uint64{0, 60}, [2]uint64{r.Start, r.Stop})
		next := uint64(0)
		for next < 60 {
			d := p.deliver()
			require.NotZero(t, d.flags&protocol.DeliverGaps)
			list := d.records(next)
			require.NotEmpty(t, list)
			next += uint64(len(list))
		}
		e := p.refused(p.call(protocol.OpSubscribe, 0, o.Handle, "", &protocol.Subscribe{Subscription: 2, From: protocol.At(3), Credit: 1}))
		require.Equal(t, [3]uint64{uint64(protocol.OffsetOutOfRange), start, 60}, [3]uint64{uint64(e.Code), e.From, e.To})
		group := &protocol.GroupSubscribe{Group: "g", Subscribe: protocol.Subscribe{Subscription: 3, Flags: protocol.SubscribeHistory, Credit: 1}}
		require.Equal(t, protocol.Unsupported, p.refused(p.call(protocol.OpGroupSubscribe, 0, o.Handle, "", group)).Code, "groups commit in the log")
	})
}
